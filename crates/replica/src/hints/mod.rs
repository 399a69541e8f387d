//! Hints: states kept for unreachable home replicas (paper, section 4.6), in a key space of their
//! own.
//!
//! Invariant: a hint is removed only after its target has acknowledged, from disk, exactly the
//! state that the hint still holds. Two interleavings would lose a write otherwise. The target
//! acknowledges from memory and loses power after the hint is removed. Or a later write is merged
//! into the hint between its delivery and the acknowledgement. Hence delivery asks for a durable
//! write, and `Hints::remove_delivered` compares the states within the store's transaction.
//!
//! `layout` defines the stored bytes. `repair::hints` delivers hints, and `replica::write_copy`
//! reads and writes them for requests.

pub mod check;
pub mod layout;
mod queue;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use self::{layout::Hint, store::Hints};
pub use self::{
    queue::{Moment, QueueRange, QueuedHint},
    store::{HintChange, HintError},
};
