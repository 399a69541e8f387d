//! The error of reports and changes.

use std::io;
use std::path::PathBuf;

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
    pub fn of(what: impl Into<String>) -> impl FnOnce(Error) -> AdminError {
        move |source| AdminError::Request(what.into(), source)
    }

    /// For `map_err`: names the file that could not be used. `action` is a verb.
    pub fn file(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> AdminError {
        let path = path.into();
        move |source| {
            let path = path.display();
            AdminError::Invalid(match source.kind() {
                // The content is at fault, and the error says what to do.
                io::ErrorKind::InvalidData => format!("cannot {action} {path}: {source}"),
                _ => {
                    format!("cannot {action} {path} ({source}): check the path and its permissions")
                }
            })
        }
    }
}
