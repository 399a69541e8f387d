//! Which disks hold each partition now, and whether some of them are enough.
//!
//! The ring says only where partitions should be. `docs/internals/protocols/verdicts.md` has the
//! rules.

mod basis;
mod former;
mod messages;
#[cfg(test)]
mod tests;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};

use dynkv_quorum::Hosts;
use dynkv_ring::{History, Membership, NodeId, PartitionId};

pub use self::{
    basis::{Basis, QuorumRule},
    former::FormerQuorums,
    messages::{Holding, HoldingReply},
    verdicts::Answer,
};
use crate::{
    Buckets, Configuration, Digest, Fate, Holder, Recoveries, most_replicas, quorum_hosts,
};

/// Some nodes, by the node that stands for their host in a quorum.
type ByHost = BTreeMap<NodeId, Vec<NodeId>>;

/// The disks that hold each partition, by the replies of some members to [`Holding`].
///
/// Every verdict about copies comes from this value: whether some nodes
/// [have all writes](Holdings::has_all_writes), [can serve](Holdings::serves), or
/// [may be lost](Holdings::survives).
#[derive(Clone, Debug)]
pub struct Holdings {
    membership: Membership,
    buckets: Buckets,
    recoveries: Recoveries,
    hosts: Hosts<NodeId>,
    former: FormerQuorums,
    /// The quorums of the nodes that have other ones than this history.
    other_rules: Vec<QuorumRule>,
    /// The replies that count: those of nodes that know the same members, and serve or were
    /// restored.
    replies: BTreeMap<NodeId, HoldingReply>,
    /// The nodes that have answered, but whose disks are not admitted or must not be used.
    unusable: BTreeSet<NodeId>,
    /// The nodes that have answered, but know other members.
    disagreeing: BTreeSet<NodeId>,
    /// See [`Holdings::missed_disks`].
    missed_disks: Vec<Holder>,
    /// By partition; `None` if no reply tells its replicas.
    placements: Vec<Option<Placement>>,
}

/// The latest known replicas of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// The replicas, in the order of preference.
    pub holders: Vec<Holder>,
    /// Those that have answered, and have said themselves that their disks hold the partition.
    pub confirmed: Vec<NodeId>,
    /// Those that are sealed, because the partition is about to get its next replicas.
    pub sealed: Vec<NodeId>,
    /// Whether the holders are those that the ring wants.
    pub is_planned: bool,
    /// Whether it is certain that the partition had no later replicas when the nodes were asked.
    pub is_current: bool,
    /// `None` if no reply names the partition, so that the holders are those of the ring.
    epoch: Option<u64>,
}

impl Placement {
    /// The nodes of the holders.
    pub fn homes(&self) -> Vec<NodeId> {
        self.holders.iter().map(|holder| holder.node).collect()
    }
}

impl Holdings {
    /// Combines the `replies` of nodes. `membership` must be the fold of `history`.
    pub fn new(
        history: &History,
        membership: Membership,
        mut replies: BTreeMap<NodeId, HoldingReply>,
    ) -> Holdings {
        let view = Digest(u128::from_be_bytes(history.digest()));
        let unusable = replies.iter().filter(|(_, reply)| !reply.has_usable_disk());
        let unusable = unusable.map(|(node, _)| *node).collect();
        replies.retain(|node, reply| reply.has_usable_disk() && membership.member(node).is_some());
        let buckets = Buckets::fold(&membership);
        let basis = Basis::of(history, &buckets);
        let disagreeing = replies.iter().filter(|(_, reply)| !reply.has_members_of(view, &basis));
        let disagreeing: BTreeSet<NodeId> = disagreeing.map(|(node, _)| *node).collect();
        replies.retain(|node, _| !disagreeing.contains(node));
        let others = replies.values().filter_map(|reply| reply.basis.as_ref());
        let others = others.filter(|other| other.quorums != basis.quorums);
        let other_rules = QuorumRule::distinct(others.flat_map(|other| other.rules.clone()));
        let mut told: BTreeMap<u32, Vec<(NodeId, Configuration)>> = BTreeMap::new();
        for (node, reply) in &replies {
            for configuration in reply.configurations() {
                told.entry(configuration.partition).or_default().push((*node, configuration));
            }
        }
        let are_all_placed = !replies.is_empty() && replies.values().all(|reply| reply.is_placed);
        let tell_all = replies.len() == membership.members().len();
        let mut holdings = Holdings {
            buckets,
            other_rules,
            recoveries: Recoveries::fold(history),
            hosts: quorum_hosts(&membership),
            former: FormerQuorums::fold(history, &membership),
            membership,
            replies,
            unusable,
            disagreeing,
            missed_disks: Vec::new(),
            placements: Vec::new(),
        };
        let place = |partition: PartitionId| {
            let told = told.get(&partition.0).map_or(&[][..], Vec::as_slice);
            let mut placement = holdings.place(partition, told);
            placement.is_current |= tell_all || are_all_placed && placement.is_planned;
            (are_all_placed || !told.is_empty()).then_some(placement)
        };
        holdings.placements = holdings.membership.partitions().ids().map(place).collect();
        let members = holdings.membership.members().map(|state| &state.member.id);
        holdings.missed_disks = members.filter_map(|node| holdings.missed_disk(node)).collect();
        holdings
    }

    /// The missing disk of `node`, if by all replies it may still have acknowledged writes alone.
    fn missed_disk(&self, node: &NodeId) -> Option<Holder> {
        let noted = self.replies.values().flat_map(|reply| &reply.former_disks);
        let noted = noted.filter(|(disk, _)| disk.node == *node);
        let passed = noted.clone().map(|(_, passed)| *passed).max()?.max(self.passed(node));
        let counting = self.former.after(passed)?;
        let was_alone = counting.replicas == 1 || counting.counts_nodes;
        let missing = noted.map(|(disk, _)| disk).find(|it| self.fate(it) == Fate::Missing);
        missing.filter(|_| was_alone && passed < self.former.stages_before_disk(node)).cloned()
    }

    /// The most stages that any reply has seen a member pass with its present disk.
    fn passed(&self, node: &NodeId) -> u32 {
        let passed = self.replies.values().filter_map(|reply| {
            let laggard = reply.laggards.as_ref()?.iter().find(|(id, _)| id == node);
            Some(laggard.map_or(u32::MAX, |(_, passed)| *passed))
        });
        passed.max().unwrap_or(0)
    }

    /// The disks that members have lost before they had caught up with a growth. Each may have
    /// writes that its member has acknowledged alone. It is missed until it returns, or until an
    /// operator gives it up.
    pub fn missed_disks(&self) -> &[Holder] {
        &self.missed_disks
    }

    /// The latest of the configurations that nodes have `told`, or else that of the ring.
    fn place(&self, partition: PartitionId, told: &[(NodeId, Configuration)]) -> Placement {
        let planned = self.membership.ring().homes(partition).iter();
        let planned = Vec::from_iter(planned.filter_map(|it| Holder::of(&self.membership, it)));
        let latest = told.iter().map(|(_, told)| told).max_by_key(|told| told.epoch);
        let holders = latest.map_or(&planned, |latest| &latest.members).clone();
        let epoch = latest.map(|latest| latest.epoch);
        let is_planned =
            holders.len() == planned.len() && planned.iter().all(|it| holders.contains(it));
        let (mut confirmed, mut sealed) = (Vec::new(), Vec::new());
        for holder in holders.iter().filter(|holder| self.fate(holder) == Fate::Present) {
            let Some(reply) = self.replies.get(&holder.node) else { continue };
            let own = told.iter().find(|(node, _)| *node == holder.node).map(|(_, own)| own);
            if own.map_or(reply.is_placed && is_planned, |own| own.members.contains(holder)) {
                confirmed.push(holder.node);
                if reply.sealed.contains(partition.0) && own.map(|own| own.epoch) == epoch {
                    sealed.push(holder.node);
                }
            }
        }
        // The next configuration needs the seals of more than half of the replicas.
        let is_current = (confirmed.len() - sealed.len()) * 2 >= holders.len();
        Placement { holders, confirmed, sealed, is_planned, is_current, epoch }
    }

    fn fate(&self, holder: &Holder) -> Fate {
        holder.fate(&self.membership, &self.recoveries)
    }

    /// The replicas of a partition; `None` if they are unknown.
    pub fn of(&self, partition: PartitionId) -> Option<&Placement> {
        self.placements.get(partition.0 as usize)?.as_ref()
    }

    /// The partitions whose replicas are known.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &Placement)> {
        self.membership.partitions().ids().filter_map(|id| Some((id, self.of(id)?)))
    }

    /// The regions that have yet to copy some of their partitions.
    pub fn regions_without_copy(&self) -> BTreeSet<&str> {
        let moving = self.iter().filter(|(_, it)| !it.is_planned);
        moving
            .flat_map(|(at, it)| crate::regions_without_copy(&self.membership, at, &it.homes()))
            .collect()
    }

    /// The names of the buckets that were set, after the empty name. That stands for all others.
    pub fn buckets(&self) -> Vec<&str> {
        basis::set_buckets(&self.buckets)
    }

    /// The reply of a member, if it serves and knows the same members.
    pub fn reply(&self, node: &NodeId) -> Option<&HoldingReply> {
        self.replies.get(node).filter(|reply| reply.is_serving)
    }

    /// The members whose writes the others may lack: those without a [reply](Holdings::reply),
    /// those that have missed the end of a move, and those that were not seen to catch up with a
    /// higher default of `w`.
    pub fn out_of_touch(&self) -> Vec<NodeId> {
        let has_move_ended = self.iter().all(|(_, placement)| placement.is_planned);
        let is_outdated = |told: Configuration| {
            self.of(PartitionId(told.partition)).is_some_and(|now| now.epoch > Some(told.epoch))
        };
        let lags = |reply: &HoldingReply| has_move_ended && reply.configurations().any(is_outdated);
        let members = self.membership.members().map(|state| state.member.id);
        let is_behind =
            |node: &NodeId| self.former.has_had_minority(self.passed(node), self.default_w());
        members.filter(|node| self.reply(node).is_none_or(lags) || is_behind(node)).collect()
    }

    /// Whether the reply of a member tells which partitions its disk holds.
    pub fn has_report_of(&self, node: &NodeId) -> bool {
        self.replies.contains_key(node)
    }

    /// Each [bucket](Holdings::buckets) with the number of hosts that its writes need.
    pub fn write_quorums(&self) -> Vec<(&str, usize)> {
        let sizes = self.iter().map(|(_, placement)| placement.holders.len());
        let replicas = sizes.max().unwrap_or(most_replicas(&self.membership));
        let needed = |bucket| (bucket, replicas.min(self.buckets.get(bucket).w.into()));
        self.buckets().into_iter().map(needed).collect()
    }

    /// Whether a partition was getting its next replicas while the nodes were asked. The answers
    /// may be more certain a moment later.
    pub fn is_changing(&self) -> bool {
        self.iter().any(|(_, placement)| {
            let lags = |it: &Holder| {
                self.replies.contains_key(&it.node)
                    && self.fate(it) == Fate::Present
                    && !placement.confirmed.contains(&it.node)
            };
            !placement.sealed.is_empty() || placement.holders.iter().any(lags)
        })
    }

    /// Whether the partitions had no further replicas between `earlier` and these holdings. A yes
    /// of both then holds for each moment in between.
    pub fn follows(&self, earlier: &Holdings) -> bool {
        self.placements.iter().zip(&earlier.placements).all(|pair| {
            let (Some(now), Some(before)) = pair else { return false };
            match now.epoch.zip(before.epoch) {
                Some((now, before)) => now <= before.saturating_add(1),
                None => now.holders == before.holders,
            }
        })
    }

    /// How many of `nodes` count towards a quorum.
    pub fn count_hosts(&self, nodes: &[NodeId]) -> usize {
        self.by_host(nodes).len()
    }

    fn by_host<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> ByHost {
        let mut hosts = ByHost::new();
        for node in nodes {
            hosts.entry(self.hosts.of(*node)).or_default().push(*node);
        }
        hosts
    }
}
