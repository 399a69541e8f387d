//! The nodes that a partition wants as its keepers (`docs/internals/protocols/keepers.md`).

use std::collections::BTreeSet;

use dynkv_proto::majority;
use dynkv_replica::partitions::{Members, Part};
use dynkv_ring::{Membership, NodeId, PartitionId};

use crate::{
    cluster::View,
    core::Core,
    placement::{
        has_its_disk,
        losses::{Fate, with_fate},
    },
};

/// The members, as the rules of a partition see them.
pub(crate) struct Roster<'a>(pub(crate) &'a Membership);

impl dynkv_partition::Roster<NodeId> for Roster<'_> {
    fn members(&self) -> impl Iterator<Item = (NodeId, Option<u64>)> {
        self.0.members().map(|state| (state.member.id, state.disk))
    }

    fn has_departed(&self, node: &NodeId) -> bool {
        self.0.departure(node).is_some()
    }
}

/// The home replicas of a partition on the ring, and then the nodes that may stand in for them.
pub(crate) fn preference_list(view: &View, partition: PartitionId) -> Vec<NodeId> {
    let ring = view.membership.ring();
    if view.are_keepers_limited {
        [ring.homes(partition), &view.membership.fallbacks(partition)].concat()
    } else {
        ring.preference_list(partition)
    }
}

/// The members that a partition with these replicas wants as its keepers.
pub(crate) fn wanted(view: &View, partition: u32, members: &Members) -> BTreeSet<NodeId> {
    if !view.are_keepers_limited {
        return view.membership.members().map(|state| state.member.id).collect();
    }
    let homes = members.homes.iter().filter(|home| view.membership.member(home).is_some());
    homes.copied().chain(preference_list(view, PartitionId(partition))).collect()
}

/// The partitions that have `node` in their preference list.
pub(crate) fn wanting(view: &View, node: NodeId) -> BTreeSet<u32> {
    let partitions = view.membership.partitions().ids();
    partitions.filter(|it| preference_list(view, *it).contains(&node)).map(|it| it.0).collect()
}

/// The nodes whose answer to a roll call this node needs before it agrees to a round.
pub(crate) fn awaited(view: &View, partition: u32, part: &Part) -> BTreeSet<NodeId> {
    if !view.are_keepers_limited || !part.rules.is_replica() {
        return BTreeSet::new();
    }
    part.rules.awaited(&wanted(view, partition, &part.members), &Roster(&view.membership))
}

/// Whether a round at `epoch` asks all keepers, as far as this node can tell (rule 5).
pub(crate) fn are_all_asked(view: &View, partition: u32, epoch: u64, part: &mut Part) -> bool {
    let Part { rules, members, .. } = part;
    let wanted = wanted(view, partition, members);
    has_most_disks(view, members)
        && with_fate(view, members, Fate::Missing).next().is_none()
        && rules.may_agree(epoch, &wanted, &Roster(&view.membership))
}

/// Whether most replicas have their disks, so that their lists name all keepers.
pub(crate) fn has_most_disks(view: &View, members: &Members) -> bool {
    let holders = &members.holders;
    holders.iter().filter(|it| has_its_disk(view, it)).count() >= majority(holders.len())
}

pub(crate) fn has_no_records(core: &Core, partition: u32) -> bool {
    core.partitions.look(partition, |part| part.rules.is_swept())
}
