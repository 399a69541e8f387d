//! The quorums of [`dynkv_quorum`], with the ids of nodes.

pub(crate) use dynkv_quorum::{Need, Verdict};
use dynkv_replica::partitions::Standing;
use dynkv_ring::NodeId;

pub(crate) type Contact = dynkv_quorum::Contact<NodeId>;
pub(crate) type Quorum<'a> = dynkv_quorum::Quorum<'a, NodeId>;

/// A home replica counts only if it has answered at the epoch of the request.
pub(super) fn is_same_epoch(answered: Standing, epoch: u64) -> bool {
    answered == Standing::At(epoch)
}
