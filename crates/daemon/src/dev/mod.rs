//! A development cluster: all its nodes in one process, where its user can make them fail.

pub mod cluster;
mod faults;
pub mod folder;
mod host;
pub mod load;
pub mod regions;
pub mod state;

pub use host::stopped;

/// The name of every development cluster.
pub const CLUSTER: &str = "dev";
