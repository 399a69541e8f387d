//! The listing of many partitions with one request to each node.
//!
//! See `docs/internals/protocols/listing.md`.

use crate::{Blob, Digest, List, ListedKey, PartitionSet, array::message};

message! {
    /// Lists a page of the live keys in many partitions. Any member coordinates it.
    LIST_MANY, ListMany => ListManyReply {
        /// The page. Its partition is the first one. Unless the page is `ordered`, its `after`
        /// applies only to this partition.
        list: List,
        /// The first partition that is not listed.
        end: u32,
        /// Whether the keys are sorted by their bytes alone, and not by partition first.
        ordered: bool,
        /// Lists only this key and greater ones.
        from: Blob,
        /// Lists only keys that are less than this one.
        before: Option<Blob>,
        /// Whether all home replicas are asked, as for a [`ListAll`](crate::ListAll).
        all_replicas: bool,
    }
}

impl ListMany {
    /// The most records that one page covers.
    pub const LIMIT_MAX: u32 = 1000;

    /// Lists the partitions from that of `list` up to `end`, one after the other.
    pub fn new(list: List, end: u32) -> ListMany {
        let from = Blob::default();
        ListMany { list, end, ordered: false, from, before: None, all_replicas: false }
    }

    /// The group of the keys of a partition. A page is sorted by group, and then by key.
    pub fn group(&self, partition: u32) -> u32 {
        if self.ordered { 0 } else { partition }
    }
}

message! {
    /// A page of the keys of many partitions.
    LIST_MANY_REPLY, ListManyReply {
        /// The live keys, sorted by [group](ListMany::group) and key.
        keys: Vec<Blob>,
        /// The group and the key at which the page ends. `None` if it is the last one.
        through: Option<(u32, Blob)>,
        /// The partitions of which keys may be missing, because too few replicas have answered.
        incomplete: PartitionSet,
        /// The digest of the responder's membership history.
        view: Digest,
    }
}

impl ListManyReply {
    /// Creates a reply from its fields.
    pub fn new(
        keys: Vec<Blob>,
        through: Option<(u32, Blob)>,
        incomplete: PartitionSet,
        view: Digest,
    ) -> ListManyReply {
        ListManyReply { keys, through, incomplete, view }
    }
}

message! {
    /// Lists a page of the keys that a replica holds in some partitions.
    REPLICA_LIST_MANY, ReplicaListMany => ReplicaListManyReply {
        /// The client's request, with the limit for this replica.
        page: ListMany,
        /// The partitions.
        partitions: PartitionSet,
    }
}

impl ReplicaListMany {
    /// Creates a request from its fields.
    pub fn new(page: ListMany, partitions: PartitionSet) -> ReplicaListMany {
        ReplicaListMany { page, partitions }
    }
}

message! {
    /// A page of keys of many partitions, with the digests of their states.
    REPLICA_LIST_MANY_REPLY, ReplicaListManyReply {
        /// All keys of the replica up to `through`, including deleted ones.
        keys: Vec<ListedKey>,
        /// The [group](ListMany::group) and the key at which the page ends. `None` if the replica
        /// has no further keys.
        through: Option<(u32, Blob)>,
        /// For each requested partition in ascending order, the epoch at which the replica has read
        /// it, as in a [`Stamp`](crate::Stamp).
        epochs: Vec<u64>,
    }
}

impl ReplicaListManyReply {
    /// Creates a reply from its fields.
    pub fn new(
        keys: Vec<ListedKey>,
        through: Option<(u32, Blob)>,
        epochs: Vec<u64>,
    ) -> ReplicaListManyReply {
        ReplicaListManyReply { keys, through, epochs }
    }
}
