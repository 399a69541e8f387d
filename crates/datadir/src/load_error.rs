//! The error of a start that cannot use what the store says about the cluster.

use dynkv_store::StorageError;
use thiserror::Error;

/// Why a node cannot load what its store says about the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LoadError {
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The membership history cannot be read.
    #[error(
        "the stored membership history cannot be read: {reason}. Keep the data directory: its records may be intact. Put back a copy of it, or replace this node by one with another id, which copies its data from the other replicas"
    )]
    History {
        /// The decoder's message.
        reason: String,
    },
    /// The node's part in founding its cluster cannot be read.
    #[error(
        "what this node has promised about the founding of its cluster cannot be read: {reason}: restore the data directory"
    )]
    Founding {
        /// The decoder's message.
        reason: String,
    },
    /// An earlier run has found that the disk is an old copy. It would bring back deleted values.
    #[error(
        "the disk {disk:016x} is an old copy: it would bring back deleted values, so it must not be used. Keep it, and start the node with another data directory, which the other replicas fill"
    )]
    OldDisk {
        /// The disk's id.
        disk: u64,
    },
}
