//! Keeps sick replicas out of a move, because requests wait for each step under the seal.
//!
//! A starved replica is up, but takes some 50 ms for each step. So it should neither propose, nor
//! be read by the new replicas.

use std::collections::BTreeSet;

use dynkv_replica::partitions::Members;
use dynkv_ring::NodeId;
use futures_util::future::join_all;

use crate::{
    cluster::View,
    core::Core,
    placement::{are_same, has_its_disk, is_up, next_epoch::Freshness, target},
};

/// Probes the other replicas of the partitions that should move. Without requests for a replica,
/// this node would not notice that it is starved.
pub(super) async fn probe_replicas(core: &Core, view: &View) {
    let mut replicas = BTreeSet::new();
    for partition in core.partitions.own() {
        let members = core.partitions.members(partition);
        if !are_same(&members.holders, &target(view, partition)) {
            replicas.extend(members.homes.iter().copied());
        }
    }
    replicas.retain(|node| *node != core.cluster.me.id && is_well(core, node));
    let probe =
        async |node: NodeId| core.peers.reacts(node).await && core.peers.settles(node).await;
    join_all(replicas.into_iter().map(probe)).await;
}

/// The replicas that this node finds sick. None, unless the others are enough for a move.
pub(super) fn passed_over(core: &Core, view: &View, members: &Members) -> Vec<NodeId> {
    let holders = members.holders.iter().filter(|holder| has_its_disk(view, holder));
    let (well, sick): (Vec<NodeId>, Vec<NodeId>) =
        holders.map(|it| it.node).partition(|node| is_well(core, node));
    if Freshness::of(view, &members.homes).may_choose(&well, 0) { sick } else { Vec::new() }
}

fn is_well(core: &Core, node: &NodeId) -> bool {
    *node == core.cluster.me.id || is_up(core, node) && !core.peers.is_failing(*node)
}
