//! The part of a command that concerns one key, and a key as Redis sees it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynkv_client::proto::COUNTER_FIELD;

/// The expiry of a key that has none.
pub(crate) const NEVER: u64 = u64::MAX;

pub(crate) type Fields = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Data {
    #[default]
    Absent,
    Value(Value),
    /// At least one field.
    Map(Fields),
}

/// A string, with the labels that other interfaces may have given it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) bytes: Bytes,
    pub(crate) content_type: String,
    pub(crate) meta: BTreeMap<String, String>,
}

impl Data {
    /// The bytes of a value, or the digits of a counter.
    pub(crate) fn string(&self) -> Option<&Bytes> {
        match self {
            Data::Value(value) => Some(&value.bytes),
            Data::Map(fields) if fields.len() == 1 => fields.get(COUNTER_FIELD.as_bytes()),
            _ => None,
        }
    }

    /// The size that counts against the bucket's `value_bytes_max`.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Data::Absent => 0,
            Data::Value(value) => value.bytes.len(),
            Data::Map(fields) => fields.values().map(Bytes::len).sum(),
        }
    }

    pub(crate) fn exists(&self) -> bool {
        !matches!(self, Data::Absent)
    }
}

/// The lifetime that a command names. Times are milliseconds, and may have passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Life {
    OfBucket,
    Kept,
    Unlimited,
    For(i64),
    Until(i64),
}

/// The options NX, XX, GT and LT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Only {
    pub(crate) nx: bool,
    pub(crate) xx: bool,
    pub(crate) gt: bool,
    pub(crate) lt: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read(Read),
    Set {
        value: Bytes,
        life: Life,
        only: Only,
        returns_old: bool,
    },
    GetDelete,
    GetExpire(Life),
    Increment(i64),
    Delete,
    /// A delete without a condition, for `FLUSHDB`.
    Discard,
    Expire(Life, Only),
    SetFields(Vec<(Bytes, Bytes)>),
    DeleteFields(Vec<Bytes>),
    IncrementField(Bytes, i64),
    Script(Box<Script>),
    /// The first half of `RENAME`. It shares its write with no other operation.
    Become {
        data: Data,
        life: Life,
        /// Whether it is a map whose life no client has set.
        is_default: bool,
        origin: Box<Origin>,
    },
    /// The second half. Its reply is 0 if the key has changed or has gone since it was copied.
    DeleteCopied {
        writes: u128,
        expires_ms: u64,
    },
    /// Removes the fields of the copy with these `writes`. Its reply is 0 if the key has changed.
    TakeBack(u128),
}

/// One call of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Script {
    pub(crate) bytecode: Bytes,
    /// It may use only the first one.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) arguments: Vec<Bytes>,
}

/// The key that a `RENAME` copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) name: Bytes,
    /// Its `writes` when it was read.
    pub(crate) writes: u128,
    /// The copy that the command has made before.
    pub(crate) copied: Copied,
}

/// The effect of a `RENAME` on its new key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Copied {
    #[default]
    Nothing,
    /// It has created a map with one life, which has these [writes](crate::found::Found::writes).
    Created(u128),
    /// It has replaced other data, or only a delete could remove the copy.
    ForGood,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    Get,
    /// For `MGET`, to which a hash is no error.
    GetIfString,
    Exists,
    Type,
    Ttl {
        unit_ms: u64,
    },
    Field(Bytes),
    Fields(Vec<Bytes>),
    HasField(Bytes),
    FieldCount,
    Names,
    Values,
    All,
    /// `HSCAN` with its pattern.
    Matching(Bytes),
}

impl Operation {
    pub(crate) fn writes(&self) -> bool {
        !matches!(self, Operation::Read(_))
    }

    /// Whether it replaces the key, whatever that holds.
    pub(crate) fn overwrites(&self) -> bool {
        match self {
            Operation::Set { life, only, returns_old, .. } => {
                *life != Life::Kept && *only == Only::default() && !returns_old
            }
            other => matches!(other, Operation::Become { .. } | Operation::Discard),
        }
    }

    /// Whether its reply tells the data of the key.
    pub(crate) fn shows_data(&self) -> bool {
        use Operation::{GetDelete, GetExpire, Increment, IncrementField, Read, Set};
        matches!(self, Read(_) | GetDelete | GetExpire(_) | Increment(_) | IncrementField(..))
            || matches!(self, Set { returns_old: true, .. })
    }

    /// Whether its reply tells more of that data than its existence, type or lifetime.
    pub(crate) fn shows_content(&self) -> bool {
        let is_about_key =
            matches!(self, Operation::Read(Read::Exists | Read::Type | Read::Ttl { .. }));
        self.shows_data() && !is_about_key
    }

    /// Whether it may run although no home replica has confirmed that the key is absent.
    pub(crate) fn only_adds(&self) -> bool {
        use Operation::{Discard, SetFields};
        matches!(self, SetFields(_)) || self.overwrites() && *self != Discard
    }

    /// Whether it removes what the read before it has found.
    pub(crate) fn deletes(&self) -> bool {
        use Operation::{Delete, DeleteFields, Discard, GetDelete};
        matches!(self, Delete | DeleteFields(_) | Discard | GetDelete)
    }

    /// `Some` if it usually writes only to a key that exists, or with `false`, that is absent.
    pub(crate) fn writes_if_exists(&self) -> Option<bool> {
        use Operation::{Delete, DeleteFields, Expire, GetDelete, GetExpire, Set};
        match self {
            Set { only, .. } => (only.nx || only.xx).then_some(only.xx),
            Delete | DeleteFields(_) | Expire(..) | GetDelete | GetExpire(_) => Some(true),
            _ => None,
        }
    }

    /// The approximate bytes that it adds; 0 if it only removes or prolongs.
    pub(crate) fn added_bytes(&self) -> usize {
        match self {
            Operation::Set { value, .. } => 1 + value.len(),
            Operation::SetFields(pairs) => pairs.iter().map(|(_, value)| 1 + value.len()).sum(),
            Operation::Become { data, .. } => 1 + data.bytes(),
            Operation::Script(script) => 1 + script.arguments.iter().map(Bytes::len).sum::<usize>(),
            Operation::Increment(_) | Operation::IncrementField(..) => size_of::<i64>(),
            _ => 0,
        }
    }

    /// Whether the operations of one job write nothing that depends on what they have read.
    pub(crate) fn are_blind(job: &[Operation]) -> bool {
        use Operation::{Delete, DeleteFields, Discard, Expire, GetExpire, Set, SetFields};
        let is_blind_write = |operation: &Operation| match operation {
            Set { only, returns_old, .. } => *only == Only::default() && !returns_old,
            Delete | Discard | Expire(..) | SetFields(_) | DeleteFields(_) => true,
            // Beside other commands, it may show what they replace.
            GetExpire(_) => job.len() == 1,
            _ => false,
        };
        job.iter().all(is_blind_write) || !job.iter().any(Operation::writes)
    }
}

/// A number as Redis reads it: without spaces, a plus sign or leading zeros.
pub(crate) fn integer(word: &[u8]) -> Option<i64> {
    let is_plain = matches!(word, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    str::from_utf8(word).ok().filter(|_| is_plain)?.parse().ok()
}

pub(crate) const NO_INTEGER: &str = "value is not an integer or out of range";
