//! Small values in many messages: positions in trees, and stamps.

use std::fmt;

use dynkv_partition::Marks;
use dynkv_state::bytes16;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

bytes16! {
    /// The position of a key in the Merkle tree of its partition.
    ///
    /// It consists of the first 8 bytes of the key's ring position, and the xxh3-64 hash of the
    /// length of the bucket's name (one byte), the name and the key. The ring position alone would
    /// not do: it is an MD5 hash, so an attacker can create two keys with the same one, and a tree
    /// has one digest for each position.
    TreePosition
}

/// The epoch and the marks of a partition under which a message was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp(
    /// The epoch of the partition's configuration. In an answer, the epoch at which the responder
    /// counts as a replica, [`NO_EPOCH`](Stamp::NO_EPOCH), or [`LACKS_DATA`](Stamp::LACKS_DATA).
    pub u64,
    /// The marks of garbage collection.
    pub Marks,
);

impl Stamp {
    /// In an answer: the responder counts only as a fallback, for example because it is sealed.
    pub const NO_EPOCH: u64 = u64::MAX;

    /// In an answer: the responder may lack any write, because it is no replica or has a new disk.
    pub const LACKS_DATA: u64 = u64::MAX - 1;
}
