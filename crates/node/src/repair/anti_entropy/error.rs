//! The error of a comparison.

use dynkv_ring::NodeId;
use dynkv_store::StorageError;

use crate::peers::PeerError;

/// Why a comparison of two nodes has failed. Differences found before that are valid.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompareError {
    /// The other node did not answer, or refused: it may be down, have another view, or still build
    /// its trees.
    #[error("node {peer}: {reason}")]
    Peer {
        /// The other node.
        peer: NodeId,
        /// Its refusal, or why it could not be asked.
        reason: String,
    },
    /// The other node's answer is invalid.
    #[error(
        "the answer of node {peer} is invalid: {reason}; check that both nodes run the same version"
    )]
    Answer {
        /// The other node.
        peer: NodeId,
        /// What is wrong with the answer.
        reason: String,
    },
    /// The digest index of this node cannot be read.
    #[error("the digest index: {0}")]
    Storage(#[from] StorageError),
    /// Too much background work is waiting.
    #[error("too much background work is waiting: try again later")]
    Busy,
}

impl CompareError {
    /// The reason, without the name of the other node.
    pub(super) fn reason(&self) -> String {
        match self {
            CompareError::Peer { reason, .. } => reason.clone(),
            other => other.to_string(),
        }
    }

    pub(crate) fn of_peer(peer: NodeId, error: PeerError) -> CompareError {
        match error {
            PeerError::Answer(error) => CompareError::answer(peer, error),
            error => CompareError::Peer { peer, reason: error.to_string() },
        }
    }

    pub(crate) fn answer(peer: NodeId, reason: impl ToString) -> CompareError {
        CompareError::Answer { peer, reason: reason.to_string() }
    }
}
