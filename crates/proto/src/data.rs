//! The messages of [`Feature::Data`](crate::Feature::Data): expiry, conditions and maps.
//!
//! Requests have kinds of their own, because an older node would skip new fields and acknowledge a
//! write that it has half understood.

use dynkv_ring::NodeId;

use crate::{
    Blob, ChangeId, Digest, Element, GcDrop, GcDropReply, Hops, Lifetime, Marks, Put, PutReply,
    TraceStep, VersionHeader, array::message,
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
    }
}

message! {
    /// A [`GetReply`](crate::GetReply) with further fields, which older clients skip.
    exhaustive GET_REPLY, FullGetReply {
        /// A context token. It also covers tombstones and expired values.
        context: Blob,
        /// The visible versions, without their expiry.
        versions: Vec<VersionHeader>,
        /// The number of replicas that answered.
        replicas: u8,
        /// The number of home replicas among them.
        homes: u8,
        /// The digest of the responder's membership history.
        view: Digest,
        /// The node that coordinated the request, if it was forwarded.
        coordinator: Option<NodeId> = None,
        /// The steps of the request, if it asked for them.
        trace: Vec<TraceStep> = Vec::new(),
        /// Whether there is a value, and a delete that its writer had not seen.
        concurrent_delete: bool = false,
        /// If any version expires: the time of the cluster, and the expiry of each version, in
        /// milliseconds since 1970.
        expiry: Option<(u64, Vec<Option<u64>>)> = None,
    }
}

message! {
    /// Changes a map. Every attempt writes the same bytes, at any coordinator.
    ///
    /// Body: [`Replaced`](crate::Replaced), or nothing if all of `covered` is replaced.
    exhaustive CHANGE_MAP, ChangeMap => PutReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The id of the change.
        id: ChangeId,
        /// A context token of the elements to remove; see [`MapRead::covering`](crate::MapRead::covering).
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
    /// The time of the cluster, or the floor of the partition if that is later.
    exhaustive CLOCK_REPLY, ClockReply {
        /// Milliseconds since 1970.
        now_ms: u64,
    }
}

message! {
    /// A [`ClockReply`] with further fields, which older clients skip.
    CLOCK_REPLY, FullClockReply {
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

impl FullClockReply {
    /// The reply of a node that does not know the time.
    pub fn new(now_ms: u64) -> FullClockReply {
        FullClockReply { now_ms, passed_ms: None, is_for_all: false, agreed_ms: None }
    }
}

message! {
    /// Like [`GcMarks`](crate::GcMarks), and asks for the member's clock.
    exhaustive GC_CLOCK, GcClock => GcClockReply {
        /// The partition.
        partition: u32,
    }
}

message! {
    /// The member's marks and clock.
    exhaustive GC_CLOCK_REPLY, GcClockReply {
        /// The marks.
        marks: Marks,
        /// Its own clock: milliseconds since 1970.
        wall_ms: u64,
    }
}

message! {
    /// Like [`GcDrop`], and also removes expired values and the ids of old changes.
    exhaustive GC_DROP_BEFORE, GcDropBefore => GcDropReply {
        /// The round and its keys.
        drop: GcDrop,
        /// A time that has passed on the clocks of all members.
        cutoff_ms: u64,
    }
}
