//! Replicas whose disks were replaced, and the partitions that wait for them.
//!
//! Invariant: while a majority of a partition's disks is missing, the partition keeps its replicas,
//! until enough disks have returned or an operator has given them up. See
//! `docs/internals/protocols/lost-disks.md`.

pub(crate) use dynkv_proto::Fate;
use dynkv_proto::{Holder, waits_for_disks};
use dynkv_replica::partitions::Members;
use dynkv_ring::{NodeId, PartitionId};

use crate::{cluster::View, core::Core};

pub(crate) fn fate(view: &View, replica: &Holder) -> Fate {
    replica.fate(&view.membership, &view.recoveries)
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
    waits_for_disks(view.membership.regions(), &members.holders, |replica| fate(view, replica))
}

/// Tells a client or an operator why a partition [`waits`].
pub(crate) fn why_waiting(view: &View, members: &Members) -> String {
    let nodes: Vec<String> =
        with_fate(view, members, Fate::Missing).map(|replica| replica.node.to_string()).collect();
    format!("the partition waits for the former disks of {}: see `dyn diag`", nodes.join(", "))
}

/// The answer of a node in place of a loss that its configurations may only suggest.
pub(crate) const UNSURE: &str = "it does not know yet which disks hold the partitions now: it learns that within seconds from any other member, so ask again";

/// The lost disks that this node reports to operators.
pub(crate) struct Report {
    /// The number of partitions that wait.
    pub(crate) waiting: u32,
    /// The disks for which they do.
    pub(crate) awaited: Vec<Holder>,
    /// Whether further partitions wait by configurations that may be out of date.
    pub(crate) is_unsure: bool,
}

/// Reports a partition only if its configuration was compared with a peer after the history had the
/// loss. An older configuration may name disks that were replaced and refilled one after the other.
pub(crate) fn report(core: &Core, view: &View) -> Report {
    let compared = core.gossip.compared_view();
    let is_alone = view.membership.members().all(|state| state.member.id == core.cluster.me.id);
    let mut is_unsure = false;
    let (waiting, awaited) = waiting(core, view, |partition, members| {
        let was_compared = compared.as_ref().is_some_and(|view| waits(view, members));
        let is_sure =
            is_alone || was_compared && !core.gossip.knows_later(partition, members.epoch);
        is_unsure |= !is_sure;
        is_sure
    });
    Report { waiting, awaited, is_unsure }
}

/// The number of partitions that wait and that `count`, and the disks for which they wait.
fn waiting(
    core: &Core,
    view: &View,
    mut count: impl FnMut(PartitionId, &Members) -> bool,
) -> (u32, Vec<Holder>) {
    let mut partitions = 0;
    let mut awaited = Vec::new();
    for partition in view.membership.partitions().ids() {
        let members = core.partitions.members(partition);
        if waits(view, &members) && count(partition, &members) {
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
    if was_replaced {
        let all = view.membership.partitions().ids().map(|it| core.partitions.members(it));
        for members in all.filter(|members| counts(members)) {
            nodes.extend(with_fate(view, &members, Fate::Missing).map(|replica| replica.node));
        }
    }
    nodes
}

/// Whether a partition waits for a former disk of this node.
pub(crate) fn is_awaited(core: &Core) -> bool {
    let (_, awaited) = waiting(core, &core.cluster.view(), |_, _| true);
    awaited.iter().any(|disk| disk.node == core.cluster.me.id)
}
