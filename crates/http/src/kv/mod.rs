//! Requests about keys and buckets.

pub(crate) mod batch;
pub(crate) mod buckets;
pub(crate) mod empty;
pub(crate) mod lines;
pub(crate) mod list;
pub(crate) mod read;
pub(crate) mod write;
