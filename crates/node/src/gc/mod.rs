//! Garbage collection: removes tombstones and old context entries once all members agree that no
//! older version exists. `docs/internals/protocols/garbage-collection.md` has the argument, and the
//! interleavings that break simpler rules. In a large cluster, the members of a round are only the
//! keepers of its partition.
//!
//! `issue` decides when to collect. `candidates` finds keys with garbage, `batch` gathers them, and
//! `pool` joins the small batches of several nodes. `rounds` runs rounds for them through `member`,
//! and `answer` is a member's part in a round. `urgency` lets a pass keep up with the writers, and
//! `overdue` tells operators if it does not. `refusals` lets it wait while a change spreads.
//! `dynkv-replica` stores what a member has promised, agreed to and seen decided, and removes the
//! garbage. `admission` admits new disks.
//!
//! Each part uses only parts in lower rows. `*` stands for the other files.
//!
//! ```text
//! keepers *
//! ```
//!
//! # Invariants
//!
//! *A state is sent with marks that were durable before it was read.* So the marks may be too low,
//! which leads to a refusal, but never too high.
//!
//! *A state is accepted only if its marks are not behind.* The check runs in the transaction that
//! merges the state.
//!
//! *A member agrees to a round in the transaction that promises it, or never.* A node that has
//! promised the round because a receiver had refused its state may have sent old versions under
//! this promise since.

pub(crate) mod answer;
mod batch;
mod candidates;
mod issue;
mod joins;
pub(crate) mod keepers;
mod member;
mod overdue;
mod pool;
mod refusals;
mod rounds;
mod service;
mod urgency;

pub(crate) use self::service::GarbageCollector;
