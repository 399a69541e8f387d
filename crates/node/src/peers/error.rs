//! Why a peer gave no answer.

use dynkv_net::CallError;
use dynkv_proto::{DecodeError, Failure, TooOld};
use thiserror::Error;

use crate::cluster::NotServing;

/// Why a peer gave no answer that can be used.
#[derive(Clone, Debug, Error)]
pub(crate) enum PeerError {
    #[error("its address is not known yet")]
    NoAddress,
    #[error("{0}")]
    Unreachable(String),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    Refused(Failure),
    #[error("its answer cannot be read: {0}")]
    Answer(#[from] DecodeError),
    #[error(transparent)]
    TooOld(#[from] TooOld),
    #[error("{0}")]
    NotServing(NotServing),
}

impl PeerError {
    /// Whether the peer certainly did not act on the request.
    pub(crate) fn is_not_done(&self) -> bool {
        match self {
            PeerError::NoAddress
            | PeerError::Unreachable(_)
            | PeerError::TooOld(_)
            | PeerError::NotServing(_) => true,
            PeerError::Call(error) => error.is_not_sent(),
            PeerError::Refused(failure) => failure.outcome == dynkv_proto::Outcome::NotDone,
            PeerError::Answer(_) => false,
        }
    }
}
