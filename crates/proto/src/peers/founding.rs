//! Messages that found a cluster at most once.
//!
//! docs/internals/protocols/founding.md explains the protocol.

use dynkv_ring::{FoundingId, Member, PartitionCount};

use crate::{
    Blob, Digest, Level, NodeInfo, Round,
    array::{array, message},
};

array! {
    /// One of the first members of a cluster, and where it is.
    exhaustive pub FirstMember {
        /// The member.
        member: Member,
        /// Its address, `host:port`.
        address: String,
    }
}

message! {
    /// Founds a cluster. The node that receives it asks all others that must take part.
    ///
    /// Repeating the request is safe: it completes the founding, or is refused because the cluster
    /// is founded.
    exhaustive CREATE, Create => CreateReply {
        /// The number of partitions, fixed for ever.
        partitions: PartitionCount,
        /// The number of replicas of each partition.
        replicas: u8,
        /// The first members.
        members: Vec<FirstMember>,
        /// Other nodes that must not belong to a founding, `host:port`: the seeds of the operator's
        /// cluster file.
        seeds: Vec<String>,
    }
}

message! {
    /// The cluster is founded.
    exhaustive CREATE_REPLY, CreateReply {
        /// The new founding.
        founding: FoundingId,
        /// The digest of the first history.
        view: Digest,
    }
}

message! {
    /// Asks a node to promise that it takes part in no lower attempt to found the cluster. A node
    /// that belongs to a founding refuses, and so does one that cannot reach its seeds.
    exhaustive FOUNDING_PREPARE, FoundingPrepare => FoundingPrepareReply {
        /// The number of the attempt.
        attempt: Round,
    }
}

message! {
    /// What a node has promised, and which other nodes must take part.
    exhaustive FOUNDING_PREPARE_REPLY, FoundingPrepareReply {
        /// The highest attempt that the node has promised: the caller's, or a higher one.
        promised: Round,
        /// The node, with its disk.
        node: NodeInfo,
        /// The highest level that the node knows.
        level: Level,
        /// The node's seeds, and the participants of the attempt that it has accepted last.
        participants: Vec<NodeInfo>,
    }
}

message! {
    /// All participants have promised the attempt: asks a node to accept its result.
    exhaustive FOUNDING_ACCEPT, FoundingAccept => FoundingAcceptReply {
        /// The number of the attempt.
        attempt: Round,
        /// All participants, with the disks that have promised.
        participants: Vec<NodeInfo>,
        /// The first history (`dynkv_ring::History::to_bytes`).
        history: Blob,
    }
}

message! {
    /// Whether a node has accepted.
    exhaustive FOUNDING_ACCEPT_REPLY, FoundingAcceptReply {
        /// The highest attempt that the node has promised. It has accepted if this is the caller's.
        promised: Round,
    }
}

message! {
    /// A founded node tells another one of the founding.
    exhaustive FOUNDING_TELL, FoundingTell => FoundingTellReply {
        /// The sender's history (`dynkv_ring::History::to_bytes`).
        history: Blob,
        /// The addresses of the nodes.
        nodes: Vec<NodeInfo>,
    }
}

message! {
    /// The node belongs to the founding.
    exhaustive FOUNDING_TELL_REPLY, FoundingTellReply {
        /// Unused.
        reserved: u8,
    }
}
