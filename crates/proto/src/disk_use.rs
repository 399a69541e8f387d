//! Messages about the data that a node keeps because a member is absent.

use dynkv_ring::NodeId;

use crate::array::message;

message! {
    /// Asks a node what it keeps because members are absent. Nodes before 0.1.3 refuse it.
    #[derive(Default)]
    DISK_USE, DiskUse => DiskUseReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The data that a node keeps for absent members. All numbers are zero while none is absent.
    #[derive(Default)]
    DISK_USE_REPLY, DiskUseReply {
        /// The members that the node cannot reach.
        absent: Vec<NodeId>,
        /// The hints for them.
        hints: u64,
        /// The bytes of the states in those hints.
        hint_bytes: u64,
        /// The records of deleted keys. Large stores estimate the number from a sample.
        tombstones: u64,
        /// The hollow versions in records, from the same sample.
        hollow_versions: u64,
        /// The free bytes of the disk; `None` if the store has no limit.
        free_bytes: Option<u64>,
        /// By how many bytes a second the data has grown in the last minutes of the absence.
        /// `None` until the node has measured that.
        growth_bytes_per_s: Option<u64>,
    }
}
