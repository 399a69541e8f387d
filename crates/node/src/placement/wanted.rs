//! The nodes that a partition wants as its keepers (`docs/internals/protocols/keepers.md`).

use std::collections::BTreeSet;

use dynkv_proto::majority;
use dynkv_ring::{NodeId, PartitionId};

use crate::{
    cluster::{View, configurations::Members},
    core::Core,
    placement::{
        has_its_disk,
        losses::{Fate, with_fate},
    },
    planted::{self, Bug},
    replica::lists::List,
};

/// The home replicas of a partition on the ring, and then the nodes that may stand in for them.
pub(crate) fn preference_list(view: &View, partition: PartitionId) -> Vec<NodeId> {
    let ring = view.membership.ring();
    match view.are_keepers_limited {
        true => [ring.homes(partition), &view.membership.fallbacks(partition)].concat(),
        false => ring.preference_list(partition),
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
pub(crate) fn awaited(core: &Core, view: &View, partition: u32, list: &List) -> BTreeSet<NodeId> {
    if !view.are_keepers_limited || core.configurations.is_no_replica(partition) {
        return BTreeSet::new();
    }
    let wanted = wanted(view, partition, &core.configurations.members(PartitionId(partition)));
    let unwanted = list.nodes.difference(&wanted).copied();
    let unwanted = unwanted.filter(|node| view.membership.departure(node).is_none());
    unwanted.chain(list.unanswered(&view.membership)).collect()
}

/// Whether a round at `epoch` asks all keepers, as far as this node can tell (rule 5).
pub(crate) fn are_all_asked(core: &Core, view: &View, partition: u32, epoch: u64) -> bool {
    let (configurations, marks) = (&core.configurations, &core.replica.marks);
    let members = configurations.members(PartitionId(partition));
    let is_exact = |list: &List| {
        let listed = list.nodes.iter().filter(|node| view.membership.departure(node).is_none());
        list.is_closed && listed.eq(&wanted(view, partition, &members))
            || planted::is(Bug::KeepersOfRingOnly)
    };
    // The epoch is read last, because a move may end meanwhile.
    marks.roles.is_enrolled(partition)
        && has_most_disks(view, &members)
        && with_fate(view, &members, Fate::Missing).next().is_none()
        && (configurations.is_no_replica(partition) || marks.lists.rely(partition, is_exact))
        && !configurations.is_sealed(partition)
        && ([members.epoch, configurations.members(PartitionId(partition)).epoch] == [epoch; 2]
            || planted::is(Bug::RoundIgnoresEpochs))
}

/// Whether most replicas have their disks, so that their lists name all keepers.
pub(crate) fn has_most_disks(view: &View, members: &Members) -> bool {
    let holders = &members.holders;
    holders.iter().filter(|it| has_its_disk(view, it)).count() >= majority(holders.len())
}

/// Whether this node has neither a record nor a hint of a partition.
pub(crate) fn is_empty(core: &Core, partition: u32) -> bool {
    has_no_records(core, partition) && core.replica.hints.has_none_in(partition)
}

pub(crate) fn has_no_records(core: &Core, partition: u32) -> bool {
    !core.configurations.holds(partition) && core.swept.lock().contains(&partition)
}
