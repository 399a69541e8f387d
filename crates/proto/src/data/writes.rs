//! The messages of expiry, conditions and maps.

use crate::{
    AttemptTimes, Blob, ChangeId, Digest, Element, Hops, Lifetime, Put, PutReply,
    array::{array, message},
};

message! {
    /// A [`Put`] with a lifetime or a condition. Body: the value.
    exhaustive PUT_WITH, PutWith => PutReply {
        /// The put.
        put: Put,
        /// How long the value lives.
        lifetime: Lifetime,
        /// Write only if the visible values have this [tag](crate::tag_of).
        if_tag: Option<Digest>,
        /// `None` if the write means the same whenever it arrives.
        times: Option<AttemptTimes> = None,
        /// Whether a conditional delete of a map with one life leaves that life open.
        is_take: bool = false,
        /// Whether the write follows the rules of `delete_wins`, whatever its bucket says.
        has_life: bool = false,
    }
}

impl PutWith {
    /// Creates the request that means the same as `put`.
    pub fn new(put: Put) -> PutWith {
        let lifetime = Lifetime::OfBucket;
        PutWith { put, lifetime, if_tag: None, times: None, is_take: false, has_life: false }
    }
}

array! {
    /// The part that an [`EditMap`](crate::EditMap) and a [`Restore`](crate::Restore) share.
    exhaustive pub ChangeMap {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The id of the change.
        id: ChangeId,
        /// A context token of the elements that the change may remove.
        covered: Blob,
        /// The elements to add.
        elements: Vec<Element>,
        /// See [`Put::w`].
        w: Option<u8>,
        /// See [`Put::dw`].
        dw: Option<u8>,
        /// See [`Put::pw`].
        pw: Option<u8>,
        /// The time until the caller's deadline, in milliseconds.
        timeout_ms: u32,
        /// How often the request was forwarded.
        hops: Hops,
    }
}

message! {
    /// Asks for a time that the id of a change may have.
    exhaustive CLOCK, Clock => ClockReply {
        /// The partition of the map.
        partition: u32,
    }
}

message! {
    /// The time of the cluster.
    CLOCK_REPLY, ClockReply {
        /// A time that the id of a change may have, in milliseconds since 1970.
        now_ms: u64,
        /// A time that has certainly passed. `None` if the node does not know the time.
        passed_ms: Option<u64> = None,
        /// Whether `now_ms` suits all partitions.
        is_for_all: bool = false,
        /// `passed_ms`, if it is also close to the latest time that the cluster may have.
        agreed_ms: Option<u64> = None,
    }
}

impl ClockReply {
    /// The reply of a node that does not know the time.
    pub fn new(now_ms: u64) -> ClockReply {
        ClockReply { now_ms, passed_ms: None, is_for_all: false, agreed_ms: None }
    }
}
