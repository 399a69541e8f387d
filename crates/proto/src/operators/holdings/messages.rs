//! The question to a node about the disks that hold partitions, and its answer.

use std::collections::BTreeMap;

use dynkv_ring::NodeId;

use super::Basis;
use crate::{Configuration, Digest, Holder, PartitionSet, array::message};

message! {
    /// Asks a node which disks hold some partitions.
    #[derive(Default)]
    HOLDING, Holding => HoldingReply {
        /// `None` for the partitions that the node holds, or that the ring assigns to it.
        partitions: Option<PartitionSet>,
    }
}

impl Holding {
    /// Asks about these partitions.
    pub fn of(partitions: impl IntoIterator<Item = u32>) -> Holding {
        Holding { partitions: Some(partitions.into_iter().collect()) }
    }
}

message! {
    /// What a node knows of its own disk, and of the replicas of some partitions.
    #[derive(Default)]
    HOLDING_REPLY, HoldingReply {
        /// The digest of its history.
        view: Digest,
        /// Whether it serves requests. A node that has just started says so only after it has
        /// checked its disk with its peers.
        is_serving: bool,
        /// Whether its disk replaces a lost one, and the lost copies are not all made again.
        is_refilling: bool,
        /// Whether a restart loses its data.
        is_in_memory: bool,
        /// Whether all partitions are where the ring wants them, as far as it knows.
        is_placed: bool,
        /// The partitions for which it has promised a ballot. As their replica, it is sealed.
        sealed: PartitionSet,
        /// The disks to which `partitions` refers. Their names would not fit into it.
        disks: Vec<Holder>,
        /// Each partition with its epoch, and its replicas as indexes into `disks`.
        partitions: Vec<(u32, u64, Vec<u32>)>,
        /// Whether its disk comes from a restore of the whole cluster, and waits for most hosts.
        is_restored: bool = false,
        /// The members that it has not seen outgrow all [former quorums](crate::FormerQuorums),
        /// each with the number of stages that it has passed. A node does not watch itself. `None`
        /// vouches for no member.
        laggards: Option<Vec<(NodeId, u32)>> = None,
        /// The part of its history on which verdicts rest.
        basis: Option<Basis> = None,
        /// The laggards that it has last seen with another disk: that disk, and the number of
        /// stages that the member had passed with it.
        former_disks: Vec<(Holder, u32)> = Vec::new(),
        /// The members that have [counted singly](crate::FormerQuorums::has_counted_singly), and
        /// that it has seen catch up since. `None` if the node does not watch for that.
        caught_up: Option<Vec<NodeId>> = None,
        /// Whether it has yet to give a majority the writes from before the default `w` rose.
        must_spread: bool = false,
    }
}

impl HoldingReply {
    /// A reply with these configurations, whose other fields have their defaults.
    pub fn new(configurations: impl IntoIterator<Item = Configuration>) -> HoldingReply {
        let (mut reply, mut indexes) = (HoldingReply::default(), BTreeMap::new());
        for Configuration { partition, epoch, members } in configurations {
            let index = |holder: Holder| {
                *indexes.entry((holder.node, holder.disk)).or_insert_with(|| {
                    reply.disks.push(holder);
                    reply.disks.len() as u32 - 1
                })
            };
            reply.partitions.push((partition, epoch, members.into_iter().map(index).collect()));
        }
        reply
    }

    /// Whether the node serves, or has all its data and only waits for other restored hosts.
    pub fn has_usable_disk(&self) -> bool {
        self.is_serving || self.is_restored
    }

    /// Whether the node names a member as [`caught_up`](HoldingReply::caught_up).
    pub fn has_seen_catch_up(&self, member: &NodeId) -> bool {
        self.caught_up.as_ref().is_some_and(|members| members.contains(member))
    }

    /// Whether the node knows the same members, disks and regions as a history with this digest and
    /// this basis.
    pub fn has_members_of(&self, view: Digest, basis: &Basis) -> bool {
        self.view == view || self.basis.as_ref().is_some_and(|own| own.members == basis.members)
    }

    /// The configurations, except for malformed ones.
    pub fn configurations(&self) -> impl Iterator<Item = Configuration> {
        self.partitions.iter().filter_map(|&(partition, epoch, ref indexes)| {
            let members = indexes.iter().map(|index| self.disks.get(*index as usize).cloned());
            let members: Vec<Holder> = members.collect::<Option<_>>()?;
            (!members.is_empty()).then_some(Configuration { partition, epoch, members })
        })
    }
}
