//! The disk space of a node while garbage collection waits for a member.
//!
//! `free` drops the bytes of expired values without asking other nodes, and `report` tells
//! operators how much must stay. `docs/protocols/expiry.md` has the rules.

mod free;
mod report;

pub(crate) use self::{free::free_expired_values, report::DiskReport};
