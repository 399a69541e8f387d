//! The request that a node writes its files anew.

use crate::array::message;

message! {
    /// Has a node rewrite its files without deleted and overwritten values, or asks how far it has
    /// come.
    #[derive(Default)]
    COMPACT, Compact => CompactReply {
        /// The number from an earlier reply. `None`, or a number from before a restart, requests a
        /// new run.
        number: Option<u64>,
    }
}

message! {
    /// The progress of a run.
    #[derive(Default)]
    COMPACT_REPLY, CompactReply {
        /// The number of the run.
        number: u64,
        /// The bytes of the old files that are deleted.
        done_bytes: u64,
        /// The bytes of all old files. Zero while the run waits for its turn.
        total_bytes: u64,
        /// Whether the run has ended.
        has_ended: bool,
        /// Why old values may be left after its end.
        failure: Option<String>,
        /// The files in which the node has kept the ends of torn journals. They are not rewritten.
        kept_files: Vec<String>,
    }
}
