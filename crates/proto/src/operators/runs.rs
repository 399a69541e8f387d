//! Messages about repairs of replicas and verifications of disks, which operators start.
//!
//! A node runs at most one of each at a time. It remembers the latest one until it restarts.

use dynkv_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    Blob,
    array::{array, message},
};

/// The state of a repair or a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RunState {
    /// It is running.
    #[serde(rename = "r")]
    Running,
    /// It has finished. If its number of errors is not 0, it could not do everything.
    #[serde(rename = "d")]
    Done,
    /// It was stopped before its end.
    #[serde(rename = "s")]
    Stopped,
    /// It ended early because of an error, which is the last one in its list.
    #[serde(rename = "f")]
    Failed,
}

array! {
    /// A repair: the node compares its partitions with the other home replicas and exchanges the
    /// states that differ.
    exhaustive pub RepairRun {
        /// The number of the repair, counted from 1 since the node's start.
        number: u64,
        /// The partition to repair; `None` for all.
        partition: Option<u32>,
        /// Whether the repair is still running.
        state: RunState,
        /// The time since it started, in milliseconds.
        age_ms: u64,
        /// How long it ran, or has been running, in milliseconds.
        took_ms: u64,
        /// The number of finished comparisons, of `comparisons`.
        compared: u64,
        /// The number of all comparisons: one for each partition and each other home replica.
        comparisons: u64,
        /// The number of keys that differed. A key that differed from two nodes counts twice.
        differences: u64,
        /// The number of states received.
        pulled: u64,
        /// The number of states sent.
        pushed: u64,
        /// The total length of these states, in bytes.
        bytes: u64,
        /// The number of errors.
        errors: u64,
        /// The latest errors.
        last_errors: Vec<String>,
    }
}

message! {
    /// Makes a node start a repair.
    exhaustive REPAIR, Repair => RepairReply {
        /// The partition to repair; `None` for all.
        partition: Option<u32>,
    }
}

message! {
    /// The running repair.
    exhaustive REPAIR_REPLY, RepairReply {
        /// Whether this request started it. If not, an earlier repair is still running.
        started: bool,
        /// The running repair.
        run: RepairRun,
    }
}

message! {
    /// Asks for the progress of a node's repair.
    exhaustive REPAIR_STATUS, RepairStatus => RepairStatusReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The progress of a node's repair.
    exhaustive REPAIR_STATUS_REPLY, RepairStatusReply {
        /// The responder.
        node: NodeId,
        /// The current or latest repair; `None` if there was none since the node's start.
        run: Option<RepairRun>,
    }
}

message! {
    /// Stops a node's repair. The comparisons that nodes make by themselves continue.
    exhaustive STOP_REPAIR, StopRepair => StopRepairReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// No repair is running any more.
    exhaustive STOP_REPAIR_REPLY, StopRepairReply {
        /// Whether a repair was running.
        stopped: bool,
        /// The latest repair.
        run: Option<RepairRun>,
    }
}

/// The phases of a verification, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum VerifyPhase {
    /// It reads the records that are in the digest index, and checks the trees.
    #[serde(rename = "r")]
    Records,
    /// It checks whether all records are in the digest index.
    #[serde(rename = "i")]
    Index,
    /// It reads the hints.
    #[serde(rename = "h")]
    Hints,
    /// It waits until damaged records are replaced by intact copies.
    #[serde(rename = "w")]
    Healing,
}

array! {
    /// The name of a key.
    exhaustive pub KeyName {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
    }
}

array! {
    /// A verification: the node reads and checks everything on its disk.
    exhaustive pub VerifyRun {
        /// The number of the verification, counted from 1 since the node's start.
        number: u64,
        /// Whether the verification is still running.
        state: RunState,
        /// The current phase.
        phase: VerifyPhase,
        /// The maximum number of bytes to read per second.
        rate_bytes: u64,
        /// The time since it started, in milliseconds.
        age_ms: u64,
        /// How long it ran, or has been running, in milliseconds.
        took_ms: u64,
        /// The number of finished steps, of `steps_all`.
        steps: u64,
        /// The approximate number of all steps.
        steps_all: u64,
        /// The number of records read.
        records: u64,
        /// The number of hints read.
        hints: u64,
        /// The number of bytes read.
        bytes: u64,
        /// The number of records that were damaged, or missing although they are in the index.
        damaged: u64,
        /// The number of damaged records that have been replaced by intact copies.
        healed: u64,
        /// The number of damaged hints. They are dropped when their target is back. Anti-entropy
        /// then brings the target what it lacks.
        hints_damaged: u64,
        /// The number of trees and index entries that did not match the records. They are
        /// corrected.
        drifts: u64,
        /// The number of errors, for example records that could not be read.
        errors: u64,
        /// The latest errors.
        last_errors: Vec<String>,
        /// The first of the records that are still damaged.
        unhealed: Vec<KeyName>,
    }
}

message! {
    /// Makes a node start to verify its disk.
    exhaustive VERIFY, Verify => VerifyReply {
        /// The maximum number of bytes to read per second; `None` for the node's setting. Also
        /// applies to a verification that is already running.
        rate_bytes: Option<u64>,
    }
}

message! {
    /// The running verification.
    exhaustive VERIFY_REPLY, VerifyReply {
        /// Whether this request started it. If not, it was already running.
        started: bool,
        /// The running verification.
        run: VerifyRun,
    }
}

message! {
    /// Asks for the progress of a node's verification.
    exhaustive VERIFY_STATUS, VerifyStatus => VerifyStatusReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The progress of a node's verification.
    exhaustive VERIFY_STATUS_REPLY, VerifyStatusReply {
        /// The responder.
        node: NodeId,
        /// The current or latest verification; `None` if there was none since the node's start.
        run: Option<VerifyRun>,
    }
}

message! {
    /// Stops a node's verification. The slow checks that nodes make by themselves continue.
    exhaustive STOP_VERIFY, StopVerify => StopVerifyReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// No verification is running any more.
    exhaustive STOP_VERIFY_REPLY, StopVerifyReply {
        /// Whether a verification was running.
        stopped: bool,
        /// The latest verification.
        run: Option<VerifyRun>,
    }
}
