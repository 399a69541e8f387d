//! Messages of reconfiguration: how the replicas of a partition agree on the next ones.
//!
//! docs/internals/protocols/reconfiguration.md explains the protocol. Steps 2 to 5 are
//! single-decree Paxos.

use dynkv_ring::NodeId;

use crate::{
    Digest, Round,
    array::{array, message},
};

array! {
    /// A node with a certain disk. The same node with another disk is another holder.
    exhaustive pub Holder {
        /// The node.
        node: NodeId,
        /// The id of the disk; [`FIRST_DISK`](Holder::FIRST_DISK) for the first disk of the node.
        disk: u64,
    }
}

impl Holder {
    /// Stands for the first disk of a node, whose id was not known when the cluster was founded.
    pub const FIRST_DISK: u64 = 0;
}

array! {
    /// The replicas that serve a partition during one epoch.
    exhaustive pub Configuration {
        /// The partition.
        partition: u32,
        /// The number of this configuration. The next one has the next number.
        epoch: u64,
        /// The replicas, in the order of preference.
        members: Vec<Holder>,
    }
}

array! {
    /// A proposal that a replica has accepted.
    exhaustive pub Accepted {
        /// The ballot of the proposal.
        ballot: Round,
        /// The replicas proposed for the next epoch.
        members: Vec<Holder>,
    }
}

message! {
    /// Asks a replica to promise a ballot. From then on the replica is sealed: it does not count as
    /// a replica at this epoch any more.
    ///
    /// Body: the number of [layouts](dynkv_ring::Layout) in the proposer's history, as a big-endian
    /// `u32`; nothing counts as 0. A replica that knows more layouts refuses.
    exhaustive RECONFIG_PREPARE, ReconfigPrepare => ReconfigPrepareReply {
        /// The partition.
        partition: u32,
        /// The epoch that is to end.
        epoch: u64,
        /// The ballot of the proposal.
        ballot: Round,
        /// The new disks of replicas that have lost their disks, as far as the proposer knows. A
        /// member that does not know one of them refuses. So if a lost disk comes back, enough
        /// members can tell it that it was replaced.
        replaced: Vec<Holder>,
        /// Set if no majority of the replicas' disks is left, so that all members of the cluster
        /// vote. The digest of the proposer's history; a member with another history refuses.
        all_members: Option<Digest>,
    }
}

message! {
    /// Asks a replica to accept the replicas for the next epoch.
    exhaustive RECONFIG_ACCEPT, ReconfigAccept => ReconfigAcceptReply {
        /// The partition.
        partition: u32,
        /// The epoch that is to end.
        epoch: u64,
        /// The ballot of the proposal. Refused if the replica has promised a higher one.
        ballot: Round,
        /// The replicas proposed for the next epoch.
        members: Vec<Holder>,
        /// Whether all members of the cluster vote, not only the replicas of the partition.
        all_members: bool,
    }
}

array! {
    /// A replica's answer to a proposal, which it has recorded on disk.
    exhaustive pub Vote {
        /// The replica's configuration. If its epoch is not that of the request, the vote is no.
        configuration: Configuration,
        /// The highest ballot that it has promised. If it is not that of the request, the vote is
        /// no.
        promised: Round,
        /// The proposal that it has accepted at this epoch. At most one element.
        accepted: Vec<Accepted>,
    }
}

message! {
    /// The answer to [`ReconfigPrepare`].
    exhaustive RECONFIG_PREPARE_REPLY, ReconfigPrepareReply {
        /// The vote.
        vote: Vote,
    }
}

message! {
    /// The answer to [`ReconfigAccept`].
    exhaustive RECONFIG_ACCEPT_REPLY, ReconfigAcceptReply {
        /// The vote.
        vote: Vote,
    }
}

message! {
    /// Asks a future replica to read everything that the sealed replicas hold of a partition. From
    /// then on, the future replica must not drop the partition before it knows the next epoch.
    exhaustive RECONFIG_JOIN, ReconfigJoin => ReconfigJoinReply {
        /// The partition.
        partition: u32,
        /// The epoch that is to end.
        epoch: u64,
        /// The sealed replicas to read.
        sources: Vec<NodeId>,
    }
}

message! {
    /// The future replica has everything on disk.
    exhaustive RECONFIG_JOIN_REPLY, ReconfigJoinReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// Sends configurations to a node, which answers with those for which it knows a later epoch.
    exhaustive RECONFIG_EXCHANGE, ReconfigExchange => ReconfigExchangeReply {
        /// The sender's configurations of some partitions.
        configurations: Vec<Configuration>,
    }
}

message! {
    /// The answer to [`ReconfigExchange`].
    exhaustive RECONFIG_EXCHANGE_REPLY, ReconfigExchangeReply {
        /// The responder's configurations, where their epoch is later than the sender's.
        configurations: Vec<Configuration>,
    }
}

message! {
    /// Asks a node of which partitions it has copied almost everything, so that it can join.
    exhaustive RECONFIG_READY, ReconfigReady => ReconfigReadyReply {
        /// The partitions in question.
        partitions: Vec<u32>,
    }
}

message! {
    /// The answer to [`ReconfigReady`].
    exhaustive RECONFIG_READY_REPLY, ReconfigReadyReply {
        /// The partitions that are ready.
        partitions: Vec<u32>,
        /// The id of the node's disk, if it is admitted.
        disk: Option<u64>,
    }
}
