//! The steps of a request, for clients that ask for them.

use dynkv_ring::NodeId;

use crate::array::array;

array! {
    /// One step of a traced request.
    exhaustive pub TraceStep {
        /// The time since the request arrived at its coordinator, in microseconds.
        at_us: u64,
        /// The node that did something.
        node: NodeId,
        /// The action, for people: `has the same state`.
        text: String,
    }
}

impl TraceStep {
    /// The maximum number of steps in one answer.
    pub const STEPS_MAX: usize = 256;
}
