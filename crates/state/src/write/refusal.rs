//! Why an operation is not carried out.

use thiserror::Error;

use crate::MapError;

/// Why this attempt has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum Refusal {
    #[error(
        "the key has {siblings} siblings, the limit is {limit}: get it, merge them, and put the result with the context of that get"
    )]
    SiblingLimit { siblings: usize, limit: u32 },
    #[error(
        "the key's {siblings} siblings would have {bytes} bytes together, the limit is {limit}: get it, merge them, and put the result with the context of that get"
    )]
    SiblingBytes { siblings: usize, bytes: usize, limit: usize },
    #[error(
        "the key's context has {entries} entries, the limit is {limit}: get the key again and put with the context of that get"
    )]
    ContextLimit { entries: usize, limit: usize },
    #[error(
        "the key has {limit} marks of repeated puts, which is the limit: get it, and write it with a new put id. Garbage collection removes the marks when all nodes are up"
    )]
    MarkLimit { limit: usize },
    #[error("an earlier attempt of this put was stored, but this replica lacks it: try again")]
    MissingAttempt,
    #[error(
        "the key's expired versions have {bytes} bytes, the limit is {limit}, and too few replicas answer to drop them: try again, or delete the key"
    )]
    ExpiredBytes { bytes: usize, limit: usize },
    #[error(
        "the put id belongs to a write with another value, and this one was not stored: give each write its own id"
    )]
    IdReused,
    #[error("the key has changed since it was read, or exists already: get it again")]
    Condition,
    #[error(
        "the key may have been deleted since the read from which this context comes: get the key again"
    )]
    Forgotten,
    #[error("the key holds a map or a set: change its fields, or delete it before a put")]
    IsMap,
    #[error(transparent)]
    Map(#[from] MapError),
    #[error("the actor's counter is used up: try again")]
    Counter,
    #[error("the write adds data beyond a quota: delete data, or raise the quota")]
    Quota,
    #[error("a stored value fails its checksum")]
    Damaged,
    #[error(
        "the increments that this context has read may have been added up with others since: get the key again"
    )]
    Joined,
}
