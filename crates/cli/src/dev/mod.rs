//! A development cluster: all its nodes in one process, where its user can make them fail.

pub(crate) mod cluster;
mod faults;
pub(crate) mod folder;
mod host;
pub(crate) mod load;
pub(crate) mod regions;
pub(crate) mod state;

pub(crate) use host::stopped;

/// The name of every development cluster.
pub(crate) const CLUSTER: &str = "dev";
