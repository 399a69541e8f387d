//! The partitions that this node shares with each peer.

use std::{collections::BTreeMap, sync::Arc};

use dynkv_proto::Digest;
use dynkv_replica::partitions::Partitions;
use dynkv_ring::NodeId;
use parking_lot::Mutex;

use crate::{cluster::View, core::Core};

/// The shared partitions of each peer.
pub(super) type Shares = Arc<BTreeMap<NodeId, Vec<u32>>>;

/// The latest shares, with the view and the number of configuration changes they were computed for.
#[derive(Default)]
pub(super) struct SharesCache(Mutex<Option<((Digest, u64), Shares)>>);

impl SharesCache {
    /// The shares under `view`.
    pub(super) fn get(&self, core: &Core, view: &View) -> Shares {
        let version = (view.digest, core.partitions.changes());
        let mut cached = self.0.lock();
        match &*cached {
            Some((before, shares)) if *before == version => shares.clone(),
            _ => {
                let me = core.cluster.me.id;
                let shares = Arc::new(compute_shares(view, &core.partitions, &me));
                *cached = Some((version, shares.clone()));
                shares
            }
        }
    }
}

/// A partition is shared by its members and the nodes that should become members.
fn compute_shares(view: &View, partitions: &Partitions, me: &NodeId) -> BTreeMap<NodeId, Vec<u32>> {
    let mut shares = BTreeMap::<NodeId, Vec<u32>>::new();
    if view.membership.is_founded() {
        for partition in partitions.own() {
            let (members, holds) =
                partitions.look(partition.0, |part| (part.members.clone(), part.rules.holds()));
            let newcomers = view
                .membership
                .ring()
                .homes(partition)
                .iter()
                .filter(|home| !members.homes.contains(home));
            let holders: Vec<NodeId> = members.homes.iter().chain(newcomers).copied().collect();
            if holders.contains(me) && holds {
                for holder in holders.iter().filter(|holder| *holder != me) {
                    shares.entry(*holder).or_default().push(partition.0);
                }
            }
        }
    }
    shares
}
