//! The replica of a node: reads, merges and writes records.
//!
//! All read-merge-write operations run in order on the store's writing thread. Reads run in the
//! calling task.
//!
//! Each part uses only parts in lower rows. `*` stands for the other files.
//!
//! ```text
//! *
//! record
//! ```

mod actor;
mod arrivals;
mod cache;
pub(crate) mod changes;
mod clash;
pub(crate) mod copied;
mod crowded;
mod damaged;
pub(crate) mod expiring;
mod follow;
mod forwards;
pub(crate) mod garbage;
mod get;
mod hanging;
pub(crate) mod hints;
pub(crate) mod list;
mod list_many;
mod merge;
mod metrics;
pub(crate) mod promises;
pub(crate) mod put_ids;
mod recent;
pub(crate) mod record;
pub(crate) mod records;
pub(crate) mod repair;
mod retries;
pub(crate) mod sizes;
mod store;
pub(crate) mod trees;
mod unread;
mod write;
mod write_copy;
mod write_error;

pub(crate) use self::{
    hanging::HANGS_AFTER,
    list::{PAGE_BYTES, Page},
    list_many::{ListPlace, earlier},
    metrics::Metrics,
    store::Replica,
    write::{ToWrite, WrittenVersion},
    write_error::WriteError,
};
