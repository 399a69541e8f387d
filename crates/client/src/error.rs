//! The errors of a client and its requests.

use std::fmt;

use dynkv_net::{BindError, CertificateError, Refusal};
use dynkv_proto::{BelowFloor, FailureCode, Outcome, PutId};
use dynkv_ring::NodeId;
use thiserror::Error;

use crate::ClusterFileError;

/// Why a client could not connect to the cluster.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The cluster file or a certificate in it cannot be used.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// No local socket could be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The cluster file contains no seeds.
    #[error(
        "the cluster file of '{cluster}' has no seeds: add the address of a node, for example seeds = [\"127.0.0.1:7401\"]"
    )]
    NoSeeds {
        /// The name of the cluster.
        cluster: String,
    },
    /// No seed answered.
    #[error("{}", unreachable_text(cluster, seeds))]
    Unreachable {
        /// The name of the cluster.
        cluster: String,
        /// All seeds with their errors, in the order of the cluster file.
        seeds: Vec<SeedFailure>,
    },
}

fn unreachable_text(cluster: &str, seeds: &[SeedFailure]) -> String {
    // All nodes refuse a revoked certificate, so it does not matter that some are down.
    let revoked = Refusal::Revoked.to_string();
    if let Some(seed) = seeds.iter().find(|seed| seed.reason.contains(&revoked)) {
        return format!("cluster '{cluster}' refuses this client: {seed}");
    }
    if let Some(seed) = seeds.iter().find(|seed| seed.reason.contains(BelowFloor::CAUSE)) {
        return format!("this client cannot use cluster '{cluster}', because {}", seed.reason);
    }
    let foreign = CertificateError::Foreign.to_string();
    let advice = if seeds.iter().any(|seed| seed.reason.contains(&foreign)) {
        "a node with another CA runs there, so use the cluster file of that CA, or correct the seeds"
    } else {
        "check that the nodes run, and the seeds in the cluster file"
    };
    let seeds = Vec::from_iter(seeds.iter().map(ToString::to_string)).join("; ");
    format!("no node of cluster '{cluster}' answers ({seeds}): {advice}")
}

/// A seed that did not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedFailure {
    /// The address of the seed, as in the cluster file.
    pub seed: String,
    /// Why it did not answer.
    pub reason: String,
}

/// `address: reason`, or only the reason if it contains the address.
impl fmt::Display for SeedFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reason.contains(&self.seed) {
            return f.write_str(&self.reason);
        }
        write!(f, "{}: {}", self.seed, self.reason)
    }
}

/// Why a request failed, and whether it may have taken effect.
///
/// A request has one of three outcomes: done, not done, or unknown. Success means done.
/// [`outcome`](Error::outcome) tells the other two apart:
///
/// - **Not done**: the request has changed nothing and never will. Correct it or try again, as the
///   message says.
/// - **Unknown**: a write may have been carried out, or may still be. Retry it with
///   [`Put::retry_of`](crate::Put::retry_of), or read the key. A read is never unknown.
///
/// ```
/// use dynkv_client::proto::{FailureCode, Outcome};
/// use dynkv_client::{Client, Context};
///
/// # async fn example(client: &Client, context: &Context) {
/// match client.put("carts", "alice", "2 apples").context(context).await {
///     Ok(stored) => println!("written to {} nodes", stored.replicas),
///     Err(error) if error.outcome() == Outcome::Unknown => println!("maybe written: {error}"),
///     Err(error) if error.code() == Some(FailureCode::Context) => println!("read it again: {error}"),
///     Err(error) => println!("not written: {error}"),
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// The request was refused or failed. It has changed nothing and never will.
    #[error("{message}")]
    NotDone {
        /// The reason, for programs.
        code: FailureCode,
        /// The node that refused it; `None` if the request was not sent.
        node: Option<NodeId>,
        /// The reason and what to do next, for people.
        message: String,
    },
    /// The request may have been carried out, or may still be.
    #[error(
        "it is unknown whether this was done ({message}): look at the result before repeating it"
    )]
    Unknown {
        /// The reason, for programs; `None` if the node did not answer.
        code: Option<FailureCode>,
        /// The node that may have carried it out.
        node: Option<NodeId>,
        /// The id of the put or delete, to retry it with [`Put::retry_of`](crate::Put::retry_of).
        /// `None` for other requests.
        put_id: Option<PutId>,
        /// What happened and what to do next, for people.
        message: String,
    },
    /// The client could not connect to any node that can answer. The request was not sent.
    #[error("{message}")]
    Connect {
        /// The nodes, the reasons, and what to do next, for people.
        message: String,
    },
    /// The node did not accept the certificate of this client, or the client that of the node. The
    /// request was not sent.
    #[error("node {node}: {problem}")]
    Certificate {
        /// The node.
        node: NodeId,
        /// Whose certificate was refused, and why.
        problem: Box<dynkv_net::ConnectError>,
    },
    /// All nodes that answered sent a value that does not match its checksum, so none is returned.
    #[error("{message}")]
    Damaged {
        /// The nodes that sent damaged values, in the order in which they were asked.
        nodes: Vec<NodeId>,
        /// The problem and what to do next, for people.
        message: String,
    },
    /// The node runs, but speaks another version of the protocol. The request was not sent.
    #[error("node {node}: {message}")]
    Protocol {
        /// The node.
        node: NodeId,
        /// The problem and what to do next, for people.
        message: String,
    },
}

impl Error {
    /// Whether the request may have taken effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Unknown { .. } => Outcome::Unknown,
            Error::NotDone { .. }
            | Error::Connect { .. }
            | Error::Certificate { .. }
            | Error::Protocol { .. }
            | Error::Damaged { .. } => Outcome::NotDone,
        }
    }

    /// The reason, for programs. `None` if there was no answer, or none that could be used.
    pub fn code(&self) -> Option<FailureCode> {
        match self {
            Error::NotDone { code, .. } => Some(*code),
            Error::Unknown { code, .. } => *code,
            Error::Connect { .. }
            | Error::Certificate { .. }
            | Error::Protocol { .. }
            | Error::Damaged { .. } => None,
        }
    }

    /// The node that the error is about, if it is about one.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Error::NotDone { node, .. } | Error::Unknown { node, .. } => *node,
            Error::Certificate { node, .. } | Error::Protocol { node, .. } => Some(*node),
            Error::Damaged { nodes, .. } => nodes.last().copied(),
            Error::Connect { .. } => None,
        }
    }

    /// An error that the client found itself, before it sent the request.
    pub(crate) fn refused(code: FailureCode, message: impl fmt::Display) -> Error {
        Error::NotDone { code, node: None, message: message.to_string() }
    }

    /// This error as the result of a retry. The outcome stays unknown, because the earlier request
    /// may have been carried out.
    pub(crate) fn after_unknown(self) -> Error {
        let (code, node) = (self.code(), self.node());
        match self {
            unknown @ Error::Unknown { .. } => unknown,
            other => Error::Unknown {
                code,
                node,
                put_id: None,
                message: format!("the retry failed: {other}"),
            },
        }
    }

    /// This error with the id of the put that it belongs to.
    pub(crate) fn with_put_id(mut self, id: PutId) -> Error {
        if let Error::Unknown { put_id, .. } = &mut self {
            *put_id = Some(id);
        }
        self
    }
}
