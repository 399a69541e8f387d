//! Replies, and their bytes in RESP2 and RESP3.

use std::fmt::{Display, Write};

use bytes::{Bytes, BytesMut};

/// The limit for the replies to one command or one `MULTI`, by their [weight](Reply::weight).
pub(crate) const REPLY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The memory that a word of a request or a reply takes besides its bytes, with all its uses.
pub(crate) const WORD_BYTES: usize = 256;

/// The most bytes around a string: its length, and two line breaks.
const FRAMING_BYTES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(&'static str),
    /// The first word of the error, and the rest.
    Error(&'static str, String),
    Integer(i64),
    Bulk(Bytes),
    Nil,
    Array(Vec<Reply>),
    /// Names and values in turn.
    Map(Vec<Reply>),
    /// A status (`+`) or an error (`-`) in the words of a script.
    Line(char, String),
    /// The connection ends in place of a reply.
    Hangup,
}

pub(crate) const OK: Reply = Reply::Status("OK");
pub(crate) const QUEUED: Reply = Reply::Status("QUEUED");

/// Nothing was changed, and the same command may succeed later.
pub(crate) const TRY_AGAIN: &str = "TRYAGAIN";

/// The command may have been carried out, wholly or in part.
pub(crate) const UNKNOWN: &str = "UNKNOWN";

/// Redis would carry the command out, but the port has no such command, or none for this bucket.
pub(crate) const UNSUPPORTED: &str = "UNSUPPORTED";

/// Redis would carry the command out, but it exceeds a limit of dynkv.
pub(crate) const LIMIT: &str = "LIMIT";

/// An error that Redis gives, too. phpredis turns its first word into `false`, which programs
/// overlook. So the refusals of dynkv have other words.
pub(crate) fn error(text: impl Display) -> Reply {
    Reply::Error("ERR", text.to_string())
}

pub(crate) fn unsupported(text: impl Display) -> Reply {
    Reply::Error(UNSUPPORTED, text.to_string())
}

pub(crate) fn beyond_limit(text: impl Display) -> Reply {
    Reply::Error(LIMIT, text.to_string())
}

pub(crate) fn too_long() -> Reply {
    let mib = REPLY_BYTES_MAX >> 20;
    beyond_limit(format!("the reply exceeds {mib} MiB: ask for less at a time"))
}

pub(crate) fn bulk(bytes: impl Into<Bytes>) -> Reply {
    Reply::Bulk(bytes.into())
}

/// The reply to `TIME`: seconds and microseconds.
pub(crate) fn time(ms: u64) -> Reply {
    Reply::Array([ms / 1000, ms % 1000 * 1000].map(|it| bulk(it.to_string())).into())
}

/// A client's word, for a message.
pub(crate) fn quoted(word: &[u8]) -> String {
    format!("'{}'", word[..word.len().min(64)].escape_ascii())
}

impl From<Option<&Bytes>> for Reply {
    fn from(value: Option<&Bytes>) -> Reply {
        value.cloned().map_or(Reply::Nil, Reply::Bulk)
    }
}

impl From<bool> for Reply {
    fn from(is_so: bool) -> Reply {
        Reply::Integer(is_so.into())
    }
}

impl Reply {
    /// The first word of an error.
    pub(crate) fn code(&self) -> Option<&'static str> {
        if let Reply::Error(code, _) = self { Some(code) } else { None }
    }

    /// Whether the write that has got this reply may have changed something.
    pub(crate) fn may_be_done(&self) -> bool {
        self.code().is_none_or(|code| code == UNKNOWN)
    }

    /// This error, for a command that has done `part` already.
    pub(crate) fn after(self, part: impl Display) -> Reply {
        match self {
            Reply::Error(_, text) => Reply::Error(UNKNOWN, format!("{part}: {text}")),
            other => other,
        }
    }

    /// The memory of its values.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Reply::Bulk(bytes) => WORD_BYTES + bytes.len(),
            Reply::Line(_, text) => WORD_BYTES + text.len(),
            Reply::Array(items) | Reply::Map(items) => items.iter().map(Reply::weight).sum(),
            _ => 0,
        }
    }

    /// Appends its bytes to `out`, and frees each value that it has copied.
    pub(crate) fn encode(self, is_resp3: bool, out: &mut BytesMut) {
        if let Reply::Bulk(bytes) = &self {
            out.reserve(bytes.len() + FRAMING_BYTES);
        }
        let mut line = |kind: char, text: &dyn Display| {
            write!(out, "{kind}{text}\r\n").expect("the buffer grows");
        };
        match &self {
            Reply::Status(text) => line('+', text),
            // A line break would begin another reply.
            Reply::Error(code, text) => {
                line('-', &format_args!("{code} {}", text.replace(char::is_control, " ")));
            }
            Reply::Line(kind, text) => line(*kind, &text.replace(char::is_control, " ")),
            Reply::Hangup => {}
            Reply::Integer(number) => line(':', number),
            Reply::Bulk(bytes) => line('$', &bytes.len()),
            Reply::Nil if is_resp3 => line('_', &""),
            Reply::Nil => line('$', &-1),
            Reply::Map(items) if is_resp3 => line('%', &(items.len() / 2)),
            Reply::Array(items) | Reply::Map(items) => line('*', &items.len()),
        }
        match self {
            Reply::Bulk(bytes) => {
                out.extend_from_slice(&bytes);
                out.extend_from_slice(b"\r\n");
            }
            Reply::Array(items) | Reply::Map(items) => {
                items.into_iter().for_each(|item| item.encode(is_resp3, out));
            }
            _ => {}
        }
    }
}
