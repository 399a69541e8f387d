//! The error of a process that serves.

use std::path::PathBuf;

use dynkv_admin::AdminError;
use dynkv_admin::members::spec::MemberError;
use dynkv_client::net::certs::CertsError;
use dynkv_client::net::{IdentityError, NameError};
use dynkv_client::{ClusterFileError, ConnectError};
use dynkv_node::StartError;

/// Why nodes or a gateway cannot run, and what to do next.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// An option or a setting is wrong.
    #[error("{0}")]
    Usage(String),
    /// A setting of a member is wrong.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// No certificate can have this name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The certificate authority cannot be used.
    #[error(transparent)]
    Certs(#[from] CertsError),
    /// The certificate in this file cannot be used.
    #[error("the node's certificate {}: {}", .0.display(), .1)]
    NodeCertificate(PathBuf, #[source] IdentityError),
    /// The cluster file cannot be used or written.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// Another file cannot be used, or a request has failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// A node does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// No node was reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The system, the cluster or the state of a node does not allow it.
    #[error("{0}")]
    Refused(String),
}
