//! Why a plan is refused.

use alloc::string::String;
use core::fmt;

use crate::{
    Change, HistoryError, IgnoredReason, IncomparableRings, InvalidChange, Membership, NodeId,
    PartitionId,
};

/// Why a plan is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlanError {
    /// There is no change to plan.
    NoChanges,
    /// A change is outside the limits.
    Invalid(InvalidChange),
    /// A change about a node would have no effect.
    Node {
        /// The node.
        node: NodeId,
        /// Why the change would have no effect.
        reason: IgnoredReason,
    },
    /// A change about no node in particular would have no effect.
    NoEffect {
        /// Why the change would have no effect.
        reason: IgnoredReason,
    },
    /// Fewer nodes than replicas would be left, and fewer than now.
    TooFewNodes {
        /// The nodes on the ring before.
        before: usize,
        /// The nodes on the ring after.
        nodes: usize,
        /// The replicas of each partition.
        replicas: u8,
    },
    /// There would be more nodes than partitions.
    MoreNodesThanPartitions {
        /// The nodes on the ring after.
        nodes: usize,
        /// The partitions.
        partitions: u32,
    },
    /// All home replicas of some partitions would be removed, and their data lost.
    NoSource {
        /// How many partitions.
        partitions: u32,
        /// The first of them.
        first: PartitionId,
    },
    /// The changes create another cluster.
    Incomparable(IncomparableRings),
    /// The history has no room for the changes.
    History(HistoryError),
    /// There are regions, and the zone of a member belongs to none.
    NoRegion {
        /// The member.
        node: NodeId,
        /// Its zone.
        zone: String,
    },
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoChanges => f.write_str("there is nothing to change; name at least one change"),
            Self::Invalid(error) => error.fmt(f),
            Self::Node { node, reason } => write!(f, "node {node}: {reason}"),
            Self::NoEffect { reason } => reason.fmt(f),
            Self::TooFewNodes { before, nodes, replicas } => write!(
                f,
                "{nodes} nodes would be left for {replicas} replicas of each partition, and there \
                 are {before} now; let others join first, or lower the number of replicas"
            ),
            Self::MoreNodesThanPartitions { nodes, partitions } => write!(
                f,
                "{nodes} nodes cannot share {partitions} partitions; at most one node for each"
            ),
            Self::NoSource { partitions, first } => write!(
                f,
                "{partitions} partitions, the first of them {first}, would have no replica to copy \
                 from, because all their home replicas are removed; bring one of these nodes back \
                 first"
            ),
            Self::NoRegion { node, zone } => write!(
                f,
                "the zone {zone:?} of node {node} belongs to no region; name its region, too"
            ),
            Self::Incomparable(error) => error.fmt(f),
            Self::History(error) => error.fmt(f),
        }
    }
}

impl core::error::Error for PlanError {}

impl From<InvalidChange> for PlanError {
    fn from(error: InvalidChange) -> Self {
        Self::Invalid(error)
    }
}

impl From<HistoryError> for PlanError {
    fn from(error: HistoryError) -> Self {
        Self::History(error)
    }
}

impl PlanError {
    pub(super) fn without_effect(change: &Change, reason: IgnoredReason) -> Self {
        // `AlreadyMember` of a replacement is about the new node.
        let node = match (change, reason) {
            (Change::Replace { new, .. }, IgnoredReason::AlreadyMember) => Some(new.id),
            _ => change.node(),
        };
        node.map_or(Self::NoEffect { reason }, |node| Self::Node { node, reason })
    }
}

/// Checks that there are neither too few nodes nor too many, and that all or none have a region.
pub(super) fn check(before: &Membership, after: &Membership) -> Result<(), PlanError> {
    let mut members = after.members().map(|state| &state.member);
    let unplaced = members.find(|member| after.regions().of(&member.id).is_none());
    if let Some(member) = unplaced.filter(|_| !after.regions().is_empty()) {
        return Err(PlanError::NoRegion { node: member.id, zone: member.zone_name().into() });
    }
    let (before, nodes) = (before.ring().members().len(), after.ring().members().len());
    let (replicas, partitions) = (after.replicas(), after.partitions().get());
    if nodes < usize::from(replicas) && nodes < before {
        return Err(PlanError::TooFewNodes { before, nodes, replicas });
    }
    if nodes > partitions as usize && nodes > before {
        return Err(PlanError::MoreNodesThanPartitions { nodes, partitions });
    }
    Ok(())
}
