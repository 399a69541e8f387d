//! A node of the dynkv key-value store: coordinator, replica and storage.
//!
//! A client's request passes through three parts:
//!
//! - `server` takes it off a connection.
//! - `coordinator` sends it to the replicas of the key and counts their answers, or forwards it to
//!   a node that can.
//! - `dynkv-replica` reads and merges states, and writes new versions.
//!
//! `docs/internals/architecture.md` describes the others.
//!
//! # Layers
//!
//! Each module uses only modules in lower rows. A test of the workspace reads these rows, and those
//! in the `mod.rs` of each folder.
//!
//! ```text
//! node
//! server
//! coordinator watch snapshots space moves
//! repair
//! gc
//! membership
//! transfers
//! placement remote
//! core
//! peers
//! cluster
//! background memory
//! metrics tasks
//! ```
//!
//! Each subsystem is a struct that owns its state and holds the `Core`.
//!
//! # What this crate does not do
//!
//! It starts no runtime, installs no signal handlers and reads no configuration files:
//! `dynkv-daemon` does. Its only inputs are a UDP socket, a [`Storage`](storage::Storage), tokio's
//! time and an [`Env`].

mod background;
mod cluster;
mod coordinator;
mod core;
mod gc;
mod membership;
mod memory;
mod metrics;
mod moves;
mod node;
mod peers;
mod placement;
mod remote;
mod repair;
mod server;
mod snapshots;
mod space;
mod tasks;
mod transfers;
mod watch;

pub use dynkv_datadir::{LoadError, folder::DataDirError};
pub use dynkv_net as net;
pub use dynkv_replica::{env::Env, notify::ChangeListener};
pub use dynkv_store as storage;

pub use self::{
    background::BACKGROUND_SHARE_PERCENT,
    cluster::{NotServing, Unfounded},
    membership::JoinError,
    memory::{MEMORY_BYTES_MIN, available_memory_bytes},
    node::{HINT_BYTES_MAX, Node, NodeConfig, Parts, StartError, StoreEnd, migrate_store},
    repair::anti_entropy::{CompareError, KeyDifference},
};

#[doc(hidden)]
pub use peers::gossip::reencode_gossip;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
