#![doc = include_str!("../README.md")]

mod actor;
mod arrivals;
mod cache;
pub mod changes;
mod clash;
pub mod copied;
mod crowded;
mod damaged;
pub mod env;
pub mod expiring;
mod follow;
mod forwards;
pub mod garbage;
mod get;
mod hanging;
pub mod hints;
pub mod list;
mod list_many;
mod merge;
mod metrics;
pub mod notify;
pub mod partitions;
pub mod promises;
pub mod put_ids;
mod recent;
pub mod record;
pub mod records;
pub mod repair;
mod retries;
pub mod scrub;
pub mod sizes;
mod store;
pub mod trees;
mod unread;
mod write;
mod write_copy;
mod write_error;

pub use self::{
    hanging::HANGS_AFTER,
    list::{PAGE_BYTES, Page},
    list_many::{ListPlace, earlier},
    metrics::Metrics,
    store::Replica,
    write::{ToWrite, WrittenVersion},
    write_error::WriteError,
};
