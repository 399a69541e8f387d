//! Brings the copies of a partition to where they belong.
//!
//! `reconfig` moves partitions after a join or a leave. `admission` lets a new, restored or
//! returned disk serve, and `redundancy` makes the copies of a lost one again.
//!
//! Each part uses only parts in lower rows.
//!
//! ```text
//! reconfig redundancy
//! admission
//! ```

pub(crate) mod admission;
pub(crate) mod reconfig;
pub(crate) mod redundancy;
