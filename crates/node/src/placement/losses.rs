//! Replicas whose disks were replaced, and the partitions that wait for them.
//!
//! Invariant: while a majority of a partition's disks is missing, the partition keeps its replicas,
//! until enough disks have returned or an operator has given them up. See
//! `docs/protocols/lost-disks.md`.

use dynkv_proto::Holder;
use dynkv_ring::NodeId;

use crate::{
    cluster::{View, configurations::Members},
    core::Core,
    planted::{self, Bug},
};

/// What has become of the disk of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Its node has it, as far as is known.
    Present,
    /// It was replaced, and its node has the store again, under a new id.
    Returned,
    /// Its node has another store. The disk may come back.
    Missing,
    /// An operator has accepted its loss, or has removed its node.
    GivenUp,
}

pub(crate) fn fate(view: &View, replica: &Holder) -> Fate {
    let Some(state) = view.membership.member(&replica.node) else { return Fate::GivenUp };
    let disk =
        if replica.disk == Holder::FIRST_DISK { state.first_disk } else { Some(replica.disk) };
    let continues =
        |now| view.recoveries.former_ids(replica.node, now).any(|was| Some(was) == disk);
    if state.disk == disk {
        Fate::Present
    } else if state.disk.is_some_and(continues) {
        Fate::Returned
    } else if view.recoveries.is_given_up(replica) {
        Fate::GivenUp
    } else {
        Fate::Missing
    }
}

/// The replicas whose disks have this fate.
pub(crate) fn with_fate<'a>(
    view: &'a View,
    members: &'a Members,
    wanted: Fate,
) -> impl Iterator<Item = &'a Holder> {
    members.holders.iter().filter(move |replica| fate(view, replica) == wanted)
}

/// Whether a partition waits: its missing disks may hold the last copies of acknowledged writes.
pub(crate) fn waits(view: &View, members: &Members) -> bool {
    let has_lost_most = |nodes: &[NodeId]| {
        let count =
            |fate| with_fate(view, members, fate).filter(|it| nodes.contains(&it.node)).count();
        count(Fate::Missing) > 0 && count(Fate::Missing) + count(Fate::GivenUp) > nodes.len() / 2
    };
    // A `local` write on the only replica of a region counts like one with `w = 1`.
    let regions = || view.membership.regions().split(&members.homes);
    with_fate(view, members, Fate::Missing).next().is_some()
        && (has_lost_most(&members.homes)
            || regions().iter().any(|it| it.len() > 1 && has_lost_most(it)))
        && !planted::is(Bug::PartitionGivenUpUnasked)
}

/// Tells a client or an operator why a partition [`waits`].
pub(crate) fn why_waiting(view: &View, members: &Members) -> String {
    let nodes: Vec<String> =
        with_fate(view, members, Fate::Missing).map(|replica| replica.node.to_string()).collect();
    format!("the partition waits for the former disks of {}: see `dyn diag`", nodes.join(", "))
}

/// The number of partitions that wait, and the disks for which they do.
pub(crate) fn waiting(core: &Core, view: &View) -> (u32, Vec<Holder>) {
    let (mut partitions, mut awaited) = (0, Vec::new());
    for partition in view.membership.partitions().ids() {
        let members = core.configurations.members(partition);
        if waits(view, &members) {
            partitions += 1;
            awaited.extend(with_fate(view, &members, Fate::Missing).cloned());
        }
    }
    awaited.sort_by_key(|replica| (replica.node, replica.disk));
    awaited.dedup();
    (partitions, awaited)
}

/// A node whose missing disk stops the rounds of all partitions: a disk that has missed a round
/// cannot return. With limited keepers, the new disk holds up the rounds that concern the missing
/// one. The other rounds stop only while a partition waits, which may need an older snapshot.
pub(crate) fn disk_that_may_return(core: &Core, view: &View) -> Option<NodeId> {
    let stops_all = |members: &Members| !view.are_keepers_limited || waits(view, members);
    with_missing_disks(core, view, stops_all).first().copied()
}

/// The nodes whose missing disks are still replicas of a partition that `counts`.
pub(crate) fn with_missing_disks(
    core: &Core,
    view: &View,
    counts: impl Fn(&Members) -> bool,
) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    let was_replaced = view.membership.members().any(|state| state.disk != state.first_disk);
    if was_replaced && !planted::is(Bug::GcWithoutMissingDisk) {
        let all = view.membership.partitions().ids().map(|it| core.configurations.members(it));
        for members in all.filter(|members| counts(members)) {
            nodes.extend(with_fate(view, &members, Fate::Missing).map(|replica| replica.node));
        }
    }
    nodes
}

/// Whether a partition waits for a former disk of this node.
pub(crate) fn is_awaited(core: &Core) -> bool {
    let (_, awaited) = waiting(core, &core.cluster.view());
    awaited.iter().any(|disk| disk.node == core.cluster.me.id)
}
