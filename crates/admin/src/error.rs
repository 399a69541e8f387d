//! The error of reports and changes.

use dynkv_client::Error;

/// Why there is no report, or why a change has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The request is wrong. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has no such node. Nothing was changed.
    #[error("{0}")]
    NotFound(String),
    /// The state of the cluster does not allow it. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The named request to a node has failed. Its error tells whether it may have taken effect.
    #[error("{0}: {1}")]
    Request(String, #[source] Error),
}

impl AdminError {
    /// For `map_err`: names the request that failed.
    pub(crate) fn of(what: impl Into<String>) -> impl FnOnce(Error) -> AdminError {
        move |source| AdminError::Request(what.into(), source)
    }
}
