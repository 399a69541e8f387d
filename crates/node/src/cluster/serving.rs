//! The reasons for which a node serves no requests.

use dynkv_proto::{Failure, FailureCode, SAVE_STRANDED};
use dynkv_ring::{FoundingId, NodeId};
use thiserror::Error;

/// Why a node cannot connect to another one that has a certificate of another CA.
pub(crate) const OTHER_CA: &str = "its certificate is of another CA than that of this node";

/// How a node has departed that has handed over all its data.
pub(super) const LEFT: &str = "has left";

/// Why a node serves no requests.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NotServing {
    /// The node belongs to no founding yet.
    #[error(transparent)]
    NotFounded(Unfounded),
    /// Another process runs as this node, and was there first.
    #[error(
        "another process runs as node {node} at {address} and was there first, so this one serves no requests: stop one of the two (they have a copied disk, or the same certificate). This one serves again only after a restart"
    )]
    Duplicate {
        /// The node that runs twice.
        node: NodeId,
        /// The address of the other process.
        address: String,
    },
    /// Its disk is new or restored, and not enough other members know of it yet.
    #[error(
        "node {node} has a new or restored disk and waits until most hosts know of it: if that takes longer than seconds, check that it reaches them. After a restore of the whole cluster, more than half of the hosts must run with the same backup"
    )]
    Admitting {
        /// This node.
        node: NodeId,
    },
    /// Its disk is an old copy, or was replaced and has come back.
    #[error(
        "the disk of node {node} is an old copy, or another disk was used meanwhile. The next start keeps its data (set aside, if it could bring back deleted values), and copies the rest from the other replicas"
    )]
    OldDisk {
        /// This node.
        node: NodeId,
    },
    /// An operator has accepted the loss of its disk.
    #[error(
        "an operator has given up this disk of node {node} (`dyn cluster accept-loss`), so its old writes must not return. Stop the node, and start it on the disk that it has used since, or on an empty directory. To save keys from this disk, use `dyn export --from`"
    )]
    GivenUp {
        /// This node.
        node: NodeId,
    },
    /// The cluster has enabled a feature that this version does not know.
    #[error(
        "version {version} of node {node} does not know a feature that cluster {cluster} has enabled, {features}: start it with a version that does (`dyn status` shows those of the other nodes)"
    )]
    Feature {
        /// This node.
        node: NodeId,
        /// The cluster.
        cluster: String,
        /// This node's version.
        version: String,
        /// The unknown features, and the versions that know them.
        features: String,
    },
    /// It is no longer a member.
    #[error(
        "node {node} {how} cluster {cluster}, and its id cannot be used again: stop it.{} To use this machine again, start a node with another id, its own certificate, and another data directory",
        if .how == LEFT { String::new() } else { format!(" Keep its data directory, because acknowledged writes may be stranded there. To save them, {SAVE_STRANDED}.") }
    )]
    Gone {
        /// This node.
        node: NodeId,
        /// The cluster.
        cluster: String,
        /// How it departed.
        how: String,
    },
    /// The cluster was founded without this node, and it has not joined yet.
    #[error(
        "node {node} is not a member of cluster {cluster} (members: {members}): let it join with `dyn cluster plan --join {node}` and `dyn cluster apply`, or start it with --join"
    )]
    NotMember {
        /// This node.
        node: NodeId,
        /// The cluster.
        cluster: String,
        /// Its members.
        members: String,
    },
}

/// What a node waits for that belongs to no founding.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unfounded {
    /// All of its seeds answer, and none belongs to a founding.
    #[error(
        "node {node} waits for its cluster: to found cluster {cluster}, run `dyn cluster create`"
    )]
    New {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: String,
    },
    /// It was started to join an existing cluster, which none of its seeds knows.
    #[error(
        "node {node} waits to join cluster {cluster}, but none of its seeds is a member: start it with --seed HOST:PORT of a member"
    )]
    Joining {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: String,
    },
    /// Some of its seeds do not answer. They may belong to a founding.
    #[error(
        "node {node} looks for cluster {cluster}, and these seeds do not answer: {seeds}. Correct them, or start the nodes there"
    )]
    SilentSeeds {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: String,
        /// The seeds with the reasons.
        seeds: String,
    },
    /// Its seeds answer, but their certificates come from another CA.
    #[error(
        "node {node} looks for cluster {cluster}, but its certificate is of another CA than those of its seeds ({seeds}): issue it with the CA of the cluster (`dyn cert node {node} --ca CA --out {node} --force`)"
    )]
    OtherCa {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: String,
        /// The seeds.
        seeds: String,
    },
    /// It belonged to a founding before its store was lost, and has not reached another member.
    #[error(
        "node {node} belongs to founding {founding} of cluster {cluster} and has lost its store. It waits for the other members{}",
        if .seeds.is_empty() { String::new() } else { format!(", and these seeds do not answer: {seeds}") }
    )]
    Lost {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: String,
        /// Its founding.
        founding: FoundingId,
        /// The silent seeds with the reasons; may be empty.
        seeds: String,
    },
    /// It has accepted a founding that was never committed, as far as it knows.
    #[error(
        "node {node} has accepted a founding of cluster {cluster} that is not complete: repeat `dyn cluster create`"
    )]
    Incomplete {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: String,
    },
    /// It has accepted one founding, and another one was committed. Or it has data, and a restore
    /// separates it from most hosts.
    #[error("{}", conflict(*.node, *.peer, *.founding, *.is_empty))]
    Conflict {
        /// The node.
        node: NodeId,
        /// A node of the other founding.
        peer: NodeId,
        /// The other founding.
        founding: FoundingId,
        /// Whether the node has no records.
        is_empty: bool,
    },
}

fn conflict(node: NodeId, peer: NodeId, founding: FoundingId, is_empty: bool) -> String {
    match is_empty {
        true => format!(
            "node {node} has accepted a founding that cannot be completed, because {peer} belongs to founding {founding}. This node has never stored data: stop it, empty its data directory, and start it again"
        ),
        false => format!(
            "the data of node {node} has another past than that of {peer} and most other hosts: they were not all restored together, from one backup. Delete no data directory. If this node was restored by mistake, start it on its former directory. If it has missed the restore, restore the same backup as on the others. Otherwise start it on an empty directory. A rehearsal on spare machines needs its own addresses in `advertise` and `seeds`"
        ),
    }
}

impl From<NotServing> for Failure {
    fn from(reason: NotServing) -> Failure {
        Failure::not_done(FailureCode::NotServing, reason.to_string())
    }
}

#[cfg(test)]
mod tests {
    use dynkv_proto::Obstacle;

    use super::*;

    #[test]
    fn clients_recognise_an_unadmitted_disk() {
        let text = NotServing::Admitting { node: "n1".parse().unwrap() }.to_string();
        assert_eq!(Obstacle::of(&text), Obstacle::UnadmittedDisk(&text));
    }
}
