//! The few nodes that stand in for the home replicas of a partition in a large cluster.

use alloc::vec::Vec;

use crate::{Membership, NodeId, PartitionId};

/// The search ends after this many partitions, because a region may have too few hosts.
const WALK_MAX: u32 = 128;

impl Membership {
    /// The greatest number of [fallbacks](Membership::fallbacks) of a partition in one region.
    pub const FALLBACKS: usize = 6;

    /// One node on each of the next six hosts of the ring that have no home replica of `partition`.
    /// Each region has six of its own. The time of a call does not depend on the number of members.
    #[must_use]
    pub fn fallbacks(&self, partition: PartitionId) -> Vec<NodeId> {
        let (ring, regions, count) = (self.ring(), self.regions(), self.partitions().get());
        let host_of = |node: &NodeId| self.member(node).map(|state| state.member.host_id());
        let mut hosts: Vec<_> = ring.homes(partition).iter().map(host_of).collect();
        let rows = (1..count.min(WALK_MAX)).filter(|_| partition.0 < count);
        let most = Self::FALLBACKS * regions.names().len().max(1);
        let mut found = Vec::with_capacity(most);
        for node in rows.flat_map(|step| ring.homes(PartitionId((partition.0 + step) % count))) {
            let (host, region) = (host_of(node), regions.of(node));
            let in_region = found.iter().filter(|(_, other)| *other == region).count();
            if in_region < Self::FALLBACKS && !hosts.contains(&host) {
                hosts.push(host);
                found.push((*node, region));
            }
            if found.len() == most {
                break;
            }
        }
        found.into_iter().map(|(node, _)| node).collect()
    }
}
