//! The partitions that this node has copied, and from which members.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_replica::partitions::Members;
use dynkv_ring::{NodeId, PartitionId};
use dynkv_store::Purpose;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    cluster::View,
    core::Core,
    placement::{
        losses::{Fate, fate},
        target,
    },
};

/// The members from which each partition was copied: this node has everything they held then.
#[derive(Default)]
pub(crate) struct CopiedPartitions(Mutex<BTreeMap<u32, BTreeSet<NodeId>>>);

impl CopiedPartitions {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, BTreeSet<NodeId>>> {
        // Each change is a single insertion or removal: a panic leaves no partial one.
        self.0.lock()
    }

    /// Records that this node has copied `partitions` from `peer`.
    pub(crate) fn insert(&self, peer: NodeId, partitions: impl IntoIterator<Item = u32>) {
        let mut copied = self.lock();
        for partition in partitions {
            copied.entry(partition).or_default().insert(peer);
        }
    }

    /// Whether this node has copied a partition from `peer`.
    pub(crate) fn is_copied(&self, partition: PartitionId, peer: &NodeId) -> bool {
        self.lock().get(&partition.0).is_some_and(|peers| peers.contains(peer))
    }

    /// The `partitions` that this node has copied from every reachable member. At least one copy is
    /// needed, unless all members have lost their disks. Later writes may be missing.
    pub(crate) fn complete(&self, core: &Core, partitions: &[u32]) -> Vec<u32> {
        let view = core.cluster.view();
        // A node that cannot store the latest writes would keep the partitions sealed in vain.
        let storage = &core.replica.storage;
        if core.cluster.serving(&view).is_err()
            || storage.check_space(Purpose::Repair).is_err()
            || storage.problem().is_some_and(|problem| problem.stops_all_writes())
        {
            return Vec::new();
        }
        let copied = self.lock();
        let nothing = BTreeSet::new();
        let is_ready = |partition: &u32| {
            let with = copied.get(partition).unwrap_or(&nothing);
            let members = core.partitions.members(PartitionId(*partition));
            let others: Vec<NodeId> = sources(core, &view, &members).collect();
            let is_read = |home: &NodeId| with.contains(home) || !core.peers.is_reachable(*home);
            // If all members have lost their disks, there is nothing to copy.
            others.iter().all(is_read) && (!with.is_empty() || others.is_empty())
        };
        partitions.iter().copied().filter(is_ready).collect()
    }

    /// Forgets the partitions that the ring does not assign to this node any more.
    pub(crate) fn retain_assigned(&self, core: &Core) {
        let view = core.cluster.view();
        let me = core.cluster.me.id;
        let copied: Vec<u32> = self.lock().keys().copied().collect();
        for partition in copied {
            if !target(&view, PartitionId(partition)).iter().any(|holder| holder.node == me) {
                self.lock().remove(&partition);
            }
        }
    }
}

/// The other members of a partition that have their stores.
pub(crate) fn sources<'a>(
    core: &Core,
    view: &'a View,
    members: &'a Members,
) -> impl Iterator<Item = NodeId> + use<'a> {
    let me = core.cluster.me.id;
    members
        .holders
        .iter()
        .filter(move |holder| holder.node != me)
        .filter(|holder| match fate(view, holder) {
            Fate::Present | Fate::Returned => true,
            Fate::Missing | Fate::GivenUp => false,
        })
        .map(|holder| holder.node)
}
