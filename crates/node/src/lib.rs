//! A node of the dynkv key-value store: coordinator, replica and storage.
//!
//! A client's request passes through four modules:
//!
//! - `server` takes it off a connection.
//! - `coordinator` sends it to the replicas of the key and counts their answers, or forwards it to
//!   a node that can.
//! - `replica` reads and merges states, and writes new versions.
//! - `storage` keeps the records.
//!
//! The others keep the cluster together:
//!
//! - `cluster` holds the node's view and the configurations of partitions, `membership` changes the
//!   view, `gossip` spreads it, and `peers` holds the connections to other nodes.
//! - `hints` delivers writes to home replicas that were out of reach; `anti_entropy` compares
//!   replicas by the Merkle trees of `trees` and repairs what differs; `heal` repairs damaged
//!   records.
//! - `watch` tells clients which keys of a bucket have changed.
//! - `gc` removes tombstones and old context entries; `space` frees the bytes of expired values,
//!   and reports the sizes of buckets.
//! - `keepers` limits the nodes that may hold a partition, and that `gc` has to ask.
//! - `snapshots` copies the store while the node serves; `migration` and `conversion` update an old
//!   one, and `salvage` rebuilds a damaged one. `torn` refills one whose journal was unreadable.
//! - `reconfig` moves partitions to the nodes that should hold them, `transfers` reports on it.
//! - `background` limits the work that no client waits for, `memory` the size of the other parts.
//!
//! # Layers
//!
//! Each module uses only modules in lower rows. A test of the workspace reads these rows.
//!
//! ```text
//! compat
//! node
//! server conversion migration salvage
//! coordinator hints trees heal admission reconfig redundancy snapshots space watch
//! keepers
//! anti_entropy gc membership
//! transfers gossip
//! placement remote
//! core
//! replica peers background torn
//! cluster record memory
//! metrics data_dir partitions
//! storage notify env planted tasks
//! ```
//!
//! Each subsystem is a struct that owns its state and holds the `Core`.
//!
//! # What this crate does not do
//!
//! It starts no runtime, installs no signal handlers and reads no configuration files: `dynkv-cli`
//! does. Its only inputs are a UDP socket, a [`Storage`](storage::Storage), tokio's time and an
//! [`Env`].

mod admission;
mod anti_entropy;
mod background;
mod cluster;
mod compat;
mod conversion;
mod coordinator;
mod core;
mod data_dir;
mod env;
mod gc;
mod gossip;
mod heal;
mod hints;
mod keepers;
mod membership;
mod memory;
mod metrics;
mod migration;
mod node;
mod notify;
mod partitions;
mod peers;
mod placement;
#[doc(hidden)]
pub mod planted;
mod reconfig;
mod record;
mod redundancy;
mod remote;
mod replica;
mod salvage;
mod server;
mod snapshots;
mod space;
pub mod storage;
mod tasks;
mod torn;
mod transfers;
mod trees;
mod watch;

use dynkv_store::durable;

pub use anti_entropy::{CompareError, KeyDifference};
pub use background::BACKGROUND_SHARE_PERCENT;
pub use cluster::{LoadError, NotServing, Unfounded, disk::is_old as disk_is_old};
#[doc(hidden)]
pub use compat::*;
pub use conversion::{ConvertError, convert_store};
pub use data_dir::DataDirError;
#[doc(hidden)]
pub use durable::create_dir_durably;
pub use env::Env;
pub use membership::JoinError;
pub use memory::{MEMORY_BYTES_MIN, available_memory_bytes};
pub use node::{HINT_BYTES_MAX, Node, NodeConfig, Parts, StartError, StoreEnd};
pub use notify::ChangeListener;
pub use snapshots::{
    RestoreError, Restored, restore_absent, restore_elsewhere, restore_generation,
    restore_snapshot, snapshot_node,
};

pub use dynkv_net as net;

#[doc(hidden)]
pub use {
    peers::gossip::reencode_gossip,
    salvage::offline::NodeCopy,
    snapshots::{
        MergedSnapshots, begin_generation, count_snapshot_bytes, note_backup, snapshot_set,
    },
};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
