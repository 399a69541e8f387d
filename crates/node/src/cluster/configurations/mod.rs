//! The configuration of each partition, and this node's promises about the next one.
//!
//! Memory contains the result of all transactions that have run. Other nodes get an answer only
//! when the change is on disk.

mod cell;
mod report;
mod store;
mod voting;

pub(crate) use self::{cell::Members, store::Configurations};
