//! Messages about hints: writes that a node keeps for home replicas that were out of reach.

use dynkv_ring::NodeId;

use crate::{
    Blob,
    array::{array, message},
};

message! {
    /// Asks a node for its hints: totals for each target, and a page of the hints for one target.
    exhaustive HINTS, Hints => HintsReply {
        /// The target whose hints to list; `None` for totals only.
        target: Option<NodeId>,
        /// Lists only hints after this [`sequence`](HintEntry::sequence).
        after: Option<u64>,
        /// The maximum number of hints to list.
        limit: u32,
    }
}

array! {
    /// The hints that a node keeps for one target.
    exhaustive pub HintTotals {
        /// The home replica that the hints are for.
        target: NodeId,
        /// The number of hints.
        hints: u64,
        /// The total length of their states, in bytes.
        bytes: u64,
        /// The age of the oldest hint, in milliseconds, by the holder's clock.
        oldest_ms: u64,
        /// Whether the holder can reach the target.
        reachable: bool,
        /// Why the latest delivery failed; empty if it succeeded.
        last_error: String,
    }
}

array! {
    /// One hint.
    exhaustive pub HintEntry {
        /// Orders the hints of a node by age.
        sequence: u64,
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The length of the state, in bytes.
        bytes: u64,
        /// The age of the hint, in milliseconds, by the holder's clock.
        age_ms: u64,
    }
}

message! {
    /// The hints of a node.
    exhaustive HINTS_REPLY, HintsReply {
        /// The responder.
        node: NodeId,
        /// The totals, sorted by target.
        totals: Vec<HintTotals>,
        /// The requested page of hints, oldest first.
        hints: Vec<HintEntry>,
        /// Whether there are further hints after the last one.
        more: bool,
        /// The maximum size of all hints on this node's disk, in bytes.
        limit_bytes: u64,
        /// The number of hints refused since the node's start because that size was reached.
        refused_full: u64,
    }
}

message! {
    /// Makes a node deliver its hints now, even if the latest attempts have failed.
    exhaustive DRAIN_HINTS, DrainHints => DrainHintsReply {
        /// The target whose hints to deliver; `None` for all.
        target: Option<NodeId>,
    }
}

message! {
    /// The delivery has started. [`Hints`] shows its progress.
    exhaustive DRAIN_HINTS_REPLY, DrainHintsReply {
        /// The number of hints to deliver.
        hints: u64,
    }
}
