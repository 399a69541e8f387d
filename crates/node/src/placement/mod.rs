//! Which nodes hold a partition, and which should, in the view of this node.

pub(crate) mod exchange;
pub(crate) mod losses;
pub(crate) mod next_epoch;
pub(crate) mod wanted;

use dynkv_proto::Holder;
use dynkv_replica::partitions::Part;
use dynkv_ring::{NodeId, PartitionId};

use crate::{cluster::View, core::Core};

/// The replicas that a partition should have: its nodes on the ring, each with its present disk.
pub(crate) fn target(view: &View, partition: PartitionId) -> Vec<Holder> {
    view.membership.ring().homes(partition).iter().filter_map(|node| holder(view, node)).collect()
}

/// A member of the cluster, with its present disk.
pub(crate) fn holder(view: &View, node: &NodeId) -> Option<Holder> {
    Holder::of(&view.membership, node)
}

/// Whether no partition is [`misplaced`].
pub(crate) fn all_placed(core: &Core) -> bool {
    misplaced(core).is_none()
}

/// A partition that is not served by its target replicas, that is sealed here, or that this node
/// has yet to copy or give up. `None` if there is none.
pub(crate) fn misplaced(core: &Core) -> Option<PartitionId> {
    let view = core.cluster.view();
    let me = core.cluster.me.id;
    view.membership.member(&me)?;
    core.partitions.find_misplaced(view.digest, |partition, Part { rules, members, .. }| {
        !are_same(&members.holders, &target(&view, partition))
            || rules.holds() != members.homes.contains(&me)
            || rules.is_sealed()
    })
}

/// Whether these are the same replicas, in any order.
pub(crate) fn are_same(members: &[Holder], others: &[Holder]) -> bool {
    members.len() == others.len() && others.iter().all(|holder| members.contains(holder))
}

/// Whether a node is a member and can be reached. A departed member is never up, even if no
/// connection to it was attempted.
pub(crate) fn is_up(core: &Core, other: &NodeId) -> bool {
    let is_member = || core.cluster.view().membership.member(other).is_some();
    *other == core.cluster.me.id || core.peers.is_reachable(*other) && is_member()
}

/// Whether the node of a replica still has the disk with which it became one.
pub(crate) fn has_its_disk(view: &View, member: &Holder) -> bool {
    holder(view, &member.node).as_ref() == Some(member)
}

/// Whether `other` should become a replica of a partition. Such a node copies the partition by
/// itself.
pub(crate) fn receives(core: &Core, view: &View, partition: PartitionId, other: NodeId) -> bool {
    let members = core.partitions.members(partition);
    target(view, partition)
        .iter()
        .any(|holder| holder.node == other && !members.holders.contains(holder))
}

/// Whether `peer` copies a partition of which no replica is missing. Its copy is not urgent.
pub(crate) fn can_wait(core: &Core, partition: PartitionId, peer: NodeId) -> bool {
    let view = core.cluster.view();
    let members = core.partitions.members(partition);
    let target = target(&view, partition);
    let is_usable = |holder: &Holder| has_its_disk(&view, holder) && is_up(core, &holder.node);
    is_complete(&members.holders, target.len(), is_usable) && receives(core, &view, partition, peer)
}

/// Whether a partition has at least `wanted` replicas, all of them usable.
fn is_complete(members: &[Holder], wanted: usize, is_usable: impl Fn(&Holder) -> bool) -> bool {
    members.len() >= wanted && members.iter().all(is_usable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_is_complete_without_missing_replica() {
        let member =
            |name: &str| Holder { node: name.parse().expect("a name"), disk: Holder::FIRST_DISK };
        let members = ["n1", "n2", "n3"].map(member);
        assert!(is_complete(&members, 3, |_| true));
        assert!(is_complete(&members, 2, |_| true));
        assert!(!is_complete(&members[..2], 3, |_| true), "a replica is missing");
        assert!(
            !is_complete(&members, 3, |holder| *holder != member("n2")),
            "a replica is unusable"
        );
    }
}
