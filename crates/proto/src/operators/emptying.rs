//! The request by which a complete emptying stops the earlier ones.

use dynkv_vclock::HybridTime;
use serde::{Deserialize, Serialize};

use crate::{Blob, array::message};

message! {
    /// Tells a node of the beginning or the end of an emptying, or asks whether it may go on.
    TRACK_EMPTYING, TrackEmptying => TrackEmptyingReply {
        /// The step that the run has reached.
        step: EmptyingStep,
        /// The bucket.
        bucket: String,
        /// The first bytes of the keys that the run deletes.
        prefix: Blob,
        /// The ticket that this node has given the run, if it has.
        ticket: Option<u64>,
        /// Whether the run is a `FLUSHDB`. It misses keys in hints, so it overtakes only its like.
        is_flush: bool = false,
    }
}

impl TrackEmptying {
    /// A request without a ticket.
    pub fn new(step: EmptyingStep, bucket: impl Into<String>, prefix: Blob) -> TrackEmptying {
        TrackEmptying { step, bucket: bucket.into(), prefix, ticket: None, is_flush: false }
    }
}

/// A step of [`TrackEmptying`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EmptyingStep {
    /// Give the run a ticket.
    Begin,
    /// Tell what has become of the ticket.
    Ask,
    /// The run is complete. It overtakes the earlier runs all of whose keys it has covered.
    End,
}

message! {
    /// The state of an emptying at one node.
    #[derive(Default)]
    TRACK_EMPTYING_REPLY, TrackEmptyingReply {
        /// The ticket of the run. `None` if the node has forgotten the run, or never knew it.
        ticket: Option<u64>,
        /// Whether a run that began later has deleted all of its keys.
        is_overtaken: bool,
        /// At the beginning of a `FLUSHDB`: the node gives all later writes a greater timestamp.
        time: Option<HybridTime> = None,
    }
}
