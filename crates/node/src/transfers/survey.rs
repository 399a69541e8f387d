//! Finds the partitions that have to move to this node or away from it.

use std::collections::BTreeMap;

use dynkv_proto::TransferState;
use dynkv_replica::partitions::Members;
use dynkv_ring::{NodeId, PartitionId};

use crate::{
    cluster::View,
    core::Core,
    placement::{has_its_disk, is_up, next_epoch::Freshness, target},
    transfers::copied::{CopiedPartitions, sources},
};

/// Groups transfers by their state and peer: operators see one line for each group.
pub(super) type TransferKey = (TransferState, NodeId);

/// The partitions that should move to this node or away from it, at one moment.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) to_receive: u32,
    pub(super) to_give_up: u32,
    pub(super) by: BTreeMap<TransferKey, Partitions>,
}

#[derive(Default)]
pub(super) struct Partitions {
    pub(super) all: Vec<u32>,
    pub(super) read: Vec<u32>,
    /// Unreachable members that these partitions wait for.
    pub(super) missing: Vec<NodeId>,
}

impl Survey {
    fn of(&mut self, state: TransferState, peer: NodeId) -> &mut Partitions {
        self.by.entry((state, peer)).or_default()
    }

    pub(super) fn new(core: &Core, copied: &CopiedPartitions) -> Survey {
        let view = core.cluster.view();
        let mut survey = Survey::default();
        if core.cluster.serving(&view).is_err() {
            return survey;
        }
        let me = core.cluster.me.id;
        for partition in core.partitions.own() {
            let (members, holds) = core
                .partitions
                .look(partition.0, |part| (part.members.clone(), part.rules.holds()));
            let target = target(&view, partition);
            match target.iter().find(|holder| holder.node == me) {
                Some(mine) if !members.holders.contains(mine) => {
                    survey.to_receive += 1;
                    survey.add_receiving(core, copied, &view, partition, &members);
                }
                Some(_) => {}
                None if holds => {
                    survey.to_give_up += 1;
                    let next = target.iter().filter(|holder| !members.holders.contains(holder));
                    match members.homes.contains(&me) {
                        true => next.for_each(|holder| {
                            survey.of(TransferState::Serving, holder.node).all.push(partition.0);
                        }),
                        false => {
                            let missing = members.homes.iter().filter(|home| !is_up(core, home));
                            let missing: Vec<NodeId> = missing.copied().collect();
                            for home in members.homes.iter() {
                                let given = survey.of(TransferState::HandingOver, *home);
                                given.all.push(partition.0);
                                given.missing.extend(&missing);
                            }
                        }
                    }
                }
                None => {}
            }
        }
        survey
    }

    fn add_receiving(
        &mut self,
        core: &Core,
        copied: &CopiedPartitions,
        view: &View,
        partition: PartitionId,
        members: &Members,
    ) {
        if !copied.complete(core, &[partition.0]).is_empty() {
            // The first reachable member proposes the change.
            let left = members.holders.iter().filter(|holder| has_its_disk(view, holder));
            let left: Vec<NodeId> = left.map(|holder| holder.node).collect();
            let freshness = Freshness::of(view, &members.homes);
            let may_choose =
                |up: &[NodeId]| freshness.may_choose(up, members.holders.len() - left.len());
            let all = view.membership.members().map(|state| state.member.id);
            let needed = if may_choose(&left) { left.clone() } else { all.collect() };
            let missing: Vec<NodeId> =
                needed.into_iter().filter(|home| !is_up(core, home)).collect();
            let first =
                members.homes.iter().find(|home| is_up(core, home)).or(members.homes.first());
            let received =
                self.of(TransferState::Received, first.copied().unwrap_or(core.cluster.me.id));
            received.all.push(partition.0);
            let up: Vec<NodeId> = left.iter().copied().filter(|it| !missing.contains(it)).collect();
            if !may_choose(&up) {
                received.missing.extend(missing);
            }
            return;
        }
        for peer in sources(core, view, members) {
            let receiving = self.of(TransferState::Receiving, peer);
            receiving.all.push(partition.0);
            if copied.is_copied(partition, &peer) {
                receiving.read.push(partition.0);
            }
        }
    }
}
