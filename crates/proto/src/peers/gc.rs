//! Messages of garbage collection: rounds, marks, and the admission of new disks.
//!
//! docs/internals/protocols/garbage-collection.md explains the protocol.

use dynkv_ring::NodeId;

use crate::{
    Blob, Digest, Marks, Round,
    array::{array, message},
};

array! {
    /// A key in a round, with the state that all members must hold.
    exhaustive pub GcKey {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The digest of the state.
        digest: Digest,
    }
}

array! {
    /// Phase 1 of a round: asks a member to promise the round and to agree to it.
    exhaustive pub GcPrepare {
        /// The partition.
        partition: u32,
        /// The round.
        round: Round,
        /// The digest of the initiator's membership history. A member with another history refuses.
        view: Digest,
        /// The last round that any member knows to be decided. A member that has not agreed to it
        /// has an old disk, so it must not agree to this round either.
        decided: Round,
        /// The keys of the round. All belong to the partition.
        keys: Vec<GcKey>,
    }
}

array! {
    /// Phase 2 of a round: all members have agreed, so the round is decided.
    exhaustive pub GcDecide {
        /// The partition.
        partition: u32,
        /// The round.
        round: Round,
        /// The digest of the initiator's membership history.
        view: Digest,
    }
}

array! {
    /// Phase 3 of a round: all members have recorded the decision, so the keys can be collected.
    exhaustive pub GcDrop {
        /// The partition.
        partition: u32,
        /// The round.
        round: Round,
        /// The keys for which no member holds another state.
        keys: Vec<GcKey>,
    }
}

message! {
    /// The member has removed what it could.
    exhaustive GC_DROP_REPLY, GcDropReply {
        /// The number of keys of which it removed something.
        dropped: u32,
    }
}

message! {
    /// Asks a member to admit a new disk.
    ///
    /// Body: one byte if the disk is admitted already, and needs neither marks nor the history.
    exhaustive ADMIT, Admit => AdmitReply {
        /// The node that asks, and to which the disk belongs.
        node: NodeId,
        /// The id of the disk. A member refuses unless its history names this disk as the node's.
        disk: u64,
    }
}

array! {
    /// The marks of one partition.
    exhaustive pub PartitionMarks {
        /// The partition.
        partition: u32,
        /// The marks.
        marks: Marks,
    }
}

message! {
    /// The member has recorded the new disk in its history, on its own disk. Or it waits for
    /// admission itself: see `is_newcomer`.
    exhaustive ADMIT_REPLY, AdmitReply {
        /// The marks of all partitions that have any.
        marks: Vec<PartitionMarks>,
        /// The membership history (`dynkv_ring::History::to_bytes`).
        history: Blob,
        /// Whether the member's own disk is not admitted yet. Then it has never promised a round,
        /// and its answer does not count towards the admission.
        is_newcomer: bool = false,
    }
}
