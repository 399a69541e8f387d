//! Values on the command line: literal, from a file or from stdin.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use clap::Args;
use dynkv_client::proto::CONTEXT_BYTES_MAX;
use thiserror::Error;

use crate::text::bytes;

/// The value argument of a command.
#[derive(Debug, Args)]
pub(crate) struct ValueArgument {
    /// The value: the text itself, @FILE, or - for stdin (@@x for text that begins with @; write
    /// -- before text that begins with -)
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Store the argument as it is, also if it is - or begins with @
    #[arg(long)]
    literal: bool,
}

impl ValueArgument {
    /// See [`ValueSource::open`].
    pub(crate) fn open(&self) -> Result<OpenValue, ValueError> {
        match self.literal {
            true => ValueSource::Text(self.value.as_encoded_bytes().into()).open(),
            false => ValueSource::parse(self.value.to_str().ok_or(ValueError::NoText)?)?.open(),
        }
    }
}

/// The source of a value for `put`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ValueSource {
    /// The argument itself; `@@x` stands for `@x`.
    Text(Vec<u8>),
    /// `@FILE`.
    File(PathBuf),
    /// `-`.
    Stdin,
}

/// Why a value cannot be used.
#[derive(Debug, Error)]
pub(crate) enum ValueError {
    #[error(
        "'@' needs a file name: write @FILE for a file's content, or @@ for a value that begins with @"
    )]
    NoFile,
    #[error("the value is not UTF-8: add --literal, or give it as @FILE or - (stdin)")]
    NoText,
    #[error(
        "cannot read {what} ({source}): check the path and its permissions, or add --literal for a value that begins with @"
    )]
    Read { what: String, source: io::Error },
    #[error(
        "{what} is larger than bucket '{bucket}' allows, {} ({limit} bytes): store less, or raise the limit with `dyn bucket set {bucket} value_bytes_max=BYTES`",
        bytes(*.limit)
    )]
    TooLarge { what: String, bucket: String, limit: u64 },
}

impl ValueSource {
    pub(crate) fn parse(text: &str) -> Result<ValueSource, ValueError> {
        match text.strip_prefix('@') {
            _ if text == "-" => Ok(ValueSource::Stdin),
            None => Ok(ValueSource::Text(text.into())),
            Some("") => Err(ValueError::NoFile),
            Some(literal) if literal.starts_with('@') => Ok(ValueSource::Text(literal.into())),
            Some(path) => Ok(ValueSource::File(path.into())),
        }
    }

    /// Opens the source. Done first, so that a wrong path is reported before anything happens.
    pub(crate) fn open(self) -> Result<OpenValue, ValueError> {
        Ok(match self {
            ValueSource::Text(text) => {
                OpenValue { what: "the value".into(), reader: Box::new(io::Cursor::new(text)) }
            }
            ValueSource::Stdin => OpenValue { what: "stdin".into(), reader: Box::new(io::stdin()) },
            ValueSource::File(path) => {
                let what = path.display().to_string();
                match File::open(&path) {
                    Ok(file) => OpenValue { what, reader: Box::new(file) },
                    Err(source) => return Err(ValueError::Read { what, source }),
                }
            }
        })
    }
}

/// The argument of `--context`. The context of a large map is too long for a command line, so
/// `@FILE` stands for the content of a file.
pub(crate) fn context_text(argument: &str) -> Result<String, String> {
    let Some(path) = argument.strip_prefix('@') else { return Ok(argument.into()) };
    // Longer than the text of any context, so the parser refuses a file that is cut off here.
    let limit = 2 * CONTEXT_BYTES_MAX as u64;
    let text = File::open(path).and_then(|file| io::read_to_string(file.take(limit)));
    text.map_err(|error| {
        format!("cannot read {path} ({error}): check the path and its permissions")
    })
}

/// An open source.
pub(crate) struct OpenValue {
    what: String,
    reader: Box<dyn Read>,
}

impl OpenValue {
    /// Reads the whole value. Keeps at most `limit` bytes in memory, and refuses a longer value.
    pub(crate) fn read(self, bucket: &str, limit: u64) -> Result<Vec<u8>, ValueError> {
        let OpenValue { what, reader } = self;
        let mut value = Vec::new();
        match reader.take(limit.saturating_add(1)).read_to_end(&mut value) {
            Err(source) => Err(ValueError::Read { what, source }),
            Ok(read) if read as u64 > limit => {
                Err(ValueError::TooLarge { what, bucket: bucket.to_owned(), limit })
            }
            Ok(_) => Ok(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_character_selects_the_source() {
        let text = |text: &str| ValueSource::Text(text.into());
        for (argument, expected) in [
            ("2 apples", text("2 apples")),
            ("", text("")),
            ("a@b", text("a@b")),
            ("@@handle", text("@handle")),
            ("@@", text("@")),
            ("-", ValueSource::Stdin),
            ("--", text("--")),
            ("@cart.json", ValueSource::File("cart.json".into())),
            ("@-", ValueSource::File("-".into())),
        ] {
            assert_eq!(ValueSource::parse(argument).unwrap(), expected, "{argument}");
        }
        assert!(matches!(ValueSource::parse("@"), Err(ValueError::NoFile)));
    }

    #[test]
    fn limit_is_exact() {
        let read =
            |text: &str, limit| ValueSource::Text(text.into()).open().unwrap().read("b", limit);
        assert_eq!(read("abc", 3).unwrap(), b"abc");
        assert_eq!(read("", 0).unwrap(), b"");
        let error = read("abcd", 3).unwrap_err();
        assert!(
            matches!(error, ValueError::TooLarge { limit: 3, .. })
                && error.to_string().contains("bucket set b")
        );
    }

    #[test]
    fn missing_file_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cart.json");
        let open = || ValueSource::File(path.clone()).open();
        let Err(error) = open() else { panic!("opened a file that is not there") };
        assert!(error.to_string().contains("cart.json"), "{error}");
        std::fs::write(&path, [0xff, 0]).unwrap();
        assert_eq!(open().unwrap().read("b", 2).unwrap(), [0xff, 0]);
    }
}
