//! The error of imports and exports.

use dynkv_admin::AdminError;

/// Why an import or an export has failed, and what to do next.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A source is invalid or refused, or a request has failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// An export lacks keys, or an import has left the limits of a bucket raised.
    #[error("{0}")]
    Incomplete(String),
}
