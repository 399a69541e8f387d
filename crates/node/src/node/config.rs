//! The configuration of a node, and the errors that prevent its start.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use dynkv_datadir::{LoadError, folder::DataDirError};
use dynkv_net::{BindError, Endpoint, Identity};
use dynkv_proto::{BelowFloor, Level, NodeInfo};
use dynkv_replica::env::Env;
use dynkv_store::{Storage, StorageError};
use thiserror::Error;

use crate::background::BACKGROUND_SHARE_PERCENT;

/// The default limit for the bytes of hints that a node keeps.
pub const HINT_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory. Created if it does not exist.
    pub data_dir: PathBuf,
    /// The UDP address to listen on. Port 0 takes any free port.
    pub listen: SocketAddr,
    /// `host:port` under which other nodes reach this one. `None` stands for the address it
    /// listens on.
    pub advertise: Option<String>,
    /// `host:port` of other nodes of the cluster.
    pub seeds: Vec<String>,
    /// The certificate, which names the cluster and the node.
    pub identity: Identity,
    /// The memory that the node may use, in bytes. `None`: the limit of the process's cgroup, or
    /// else the machine's memory. At least [`MEMORY_BYTES_MIN`](crate::MEMORY_BYTES_MIN) counts.
    pub memory_bytes: Option<u64>,
    /// Memory for cached records and blocks, in bytes. `None`: an eighth of the memory, at most
    /// 1 GiB.
    pub cache_bytes: Option<u64>,
    /// Limit for the bytes of hints that this node keeps for others. Beyond it, another node must
    /// keep them.
    pub hint_bytes_max: u64,
    /// The share of background work in this node's time while clients are active, in percent. A
    /// greater share finishes transfers and repairs earlier, and makes requests slower.
    pub background_share: u8,
    /// The highest level of the protocol that this node announces. Tests of upgrades announce
    /// another one than [`Level::LATEST`], so that other nodes take it for another version.
    pub level: Level,
}

impl NodeConfig {
    /// Creates a configuration with defaults for all other settings.
    pub fn new(data_dir: impl Into<PathBuf>, listen: SocketAddr, identity: Identity) -> NodeConfig {
        NodeConfig {
            data_dir: data_dir.into(),
            listen,
            advertise: None,
            seeds: Vec::new(),
            identity,
            memory_bytes: None,
            cache_bytes: None,
            hint_bytes_max: HINT_BYTES_MAX,
            background_share: BACKGROUND_SHARE_PERCENT,
            level: Level::LATEST,
        }
    }
}

/// Why a node does not start. Its data is unchanged.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The certificate belongs to a client.
    #[error("the certificate is of {name}, which is no node: issue one with `dyn cert node`")]
    NotANode {
        /// The name in the certificate.
        name: String,
    },
    /// The node listens on all addresses, and no address for other nodes is configured.
    #[error(
        "listening on {listen} does not say where others reach this node: name the address with --advertise HOST:PORT"
    )]
    NoAddress {
        /// The address to listen on.
        listen: SocketAddr,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The store cannot be opened.
    #[error("the store in {path} cannot be opened: {}", why_not_opened(error))]
    Store {
        /// The store's directory.
        path: PathBuf,
        /// The reason.
        error: StorageError,
    },
    /// The directory needs a [migration](crate::migrate_store), which the operator must confirm.
    #[error(
        "the node does not start on {path}, because {cause}. If the other members have all features already, migrate only this host"
    )]
    Migration {
        /// The data directory.
        path: PathBuf,
        /// The features that its history lacks.
        cause: BelowFloor,
    },
    /// The stored description of the cluster cannot be read.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The node cannot listen on its address.
    #[error(transparent)]
    Bind(#[from] BindError),
}

/// Only a damaged store may be given up, and only if nothing can be lost with it.
fn why_not_opened(error: &StorageError) -> String {
    match error {
        StorageError::Damaged { reason } => format!(
            "it is damaged ({reason}). Keep its directory: it may hold the only copy of some writes. If all other nodes serve without problems (`dyn status`), rename it and start the node again, which then copies its data from them. Writes that only this disk has would be missing"
        ),
        StorageError::Failed { reason } => reason.clone(),
        other => other.to_string(),
    }
}

/// The parts of a node: the real ones, or those of a simulation.
pub struct Parts {
    /// The socket, with the node's identity.
    pub endpoint: Endpoint,
    /// The local store.
    pub storage: Arc<dyn Storage>,
    /// Wall clock and randomness.
    pub env: Env,
    /// What this node tells others about itself.
    pub info: NodeInfo,
    /// `host:port` of other nodes.
    pub seeds: Vec<String>,
    /// Limit for the bytes of hints that this node keeps for others.
    pub hint_bytes_max: u64,
    /// Whether this node starts comparisons with other replicas. A simulation switches them off to
    /// see what all other mechanisms achieve.
    pub anti_entropy: bool,
    /// The level that this node announces: see [`NodeConfig::level`].
    pub level: Level,
}
