//! Requests about keys and buckets.

pub(crate) mod batch;
pub(crate) mod buckets;
pub(crate) mod counter;
pub(crate) mod empty;
pub(crate) mod lifetime;
pub(crate) mod lines;
pub(crate) mod list;
pub(crate) mod map;
pub(crate) mod quorum;
pub(crate) mod read;
pub(crate) mod touch;
pub(crate) mod watch;
pub(crate) mod write;
pub(crate) mod write_request;
