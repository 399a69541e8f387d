//! Warnings about a plan.

use alloc::vec::Vec;
use core::fmt;

use super::fair_share;
use crate::{Departure, Membership, NodeId, PartitionId, RingDiff};

/// Something an operator should consider before making the changes. [`Display`](core::fmt::Display)
/// gives the text.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Warning {
    /// There are fewer nodes than replicas: each node keeps everything.
    FewNodes {
        /// The nodes on the ring.
        nodes: usize,
        /// The replicas of each partition.
        replicas: u8,
    },
    /// There are fewer zones than replicas.
    FewZones {
        /// The zones.
        zones: usize,
        /// The replicas of each partition.
        replicas: u8,
    },
    /// Some partitions have two replicas on one host.
    SharedHost {
        /// How many partitions.
        partitions: u32,
        /// The first of them.
        first: PartitionId,
    },
    /// Some nodes store over a tenth more or less than their weights call for.
    Uneven {
        /// How many nodes.
        nodes: usize,
        /// The node that is furthest off.
        node: NodeId,
        /// The number of partitions that it stores.
        partitions: u32,
        /// The number that its weight calls for.
        fair_share: f64,
    },
    /// Most homes of some partitions depart at once. Writes that only these have acknowledged are
    /// lost.
    MajorityGone {
        /// How many partitions.
        partitions: u32,
        /// The first of them.
        first: PartitionId,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FewNodes { nodes, replicas } => write!(
                f,
                "there are fewer nodes ({nodes}) than replicas ({replicas}): each node keeps \
                 everything"
            ),
            Self::FewZones { zones, replicas } => write!(
                f,
                "there are fewer zones ({zones}) than replicas ({replicas}): the loss of one zone \
                 can take several replicas of a partition"
            ),
            Self::SharedHost { partitions, first } => write!(
                f,
                "{partitions} partitions have two replicas on one host, the first of them {first}"
            ),
            Self::Uneven { nodes, node, partitions, fair_share } => write!(
                f,
                "{node} gets {partitions} partitions, its weight calls for {fair_share:.1}: there \
                 are few partitions, or the zones or hosts differ in size (nodes off by more than \
                 a tenth: {nodes})"
            ),
            Self::MajorityGone { partitions, first } => write!(
                f,
                "{partitions} partitions, the first of them {first}, lose most of their home \
                 replicas at once: writes that only those have stored are lost"
            ),
        }
    }
}

/// The relative deviation from the fair share above which a node is worth a warning.
const OFF_MAX: f64 = 0.1;

pub(super) fn all(before: &Membership, after: &Membership, diff: &RingDiff) -> Vec<Warning> {
    let ring = after.ring();
    let members = ring.member_spread();
    let replicas = after.replicas();
    let mut warnings = Vec::new();
    if members.nodes < usize::from(replicas) {
        warnings.push(Warning::FewNodes { nodes: members.nodes, replicas });
    }
    if members.zones < usize::from(replicas) {
        warnings.push(Warning::FewZones { zones: members.zones, replicas });
    }
    let shares_host = |partition: &PartitionId| {
        let spread = ring.spread_of(*partition);
        spread.hosts < spread.nodes
    };
    let mut shared = ring.partitions().ids().filter(shares_host);
    if let Some(first) = shared.next() {
        warnings.push(Warning::SharedHost { partitions: 1 + shared.count() as u32, first });
    }
    warnings.extend(uneven(after));
    warnings.extend(majority_gone(before, after, diff));
    warnings
}

/// The node that is furthest off its fair share, if any is too far off.
fn uneven(after: &Membership) -> Option<Warning> {
    let ring = after.ring();
    if ring.members().len() <= usize::from(after.replicas()) {
        return None;
    }
    let off = ring.members().map(|member| {
        let (partitions, fair_share) = (ring.load(&member.id).partitions, fair_share(ring, member));
        ((f64::from(partitions) - fair_share).abs() / fair_share, member.id, partitions, fair_share)
    });
    let off: Vec<_> = off.filter(|(off, ..)| *off > OFF_MAX).collect();
    let (_, node, partitions, fair_share) = *off.iter().max_by(|a, b| a.0.total_cmp(&b.0))?;
    Some(Warning::Uneven { nodes: off.len(), node, partitions, fair_share })
}

fn majority_gone(before: &Membership, after: &Membership, diff: &RingDiff) -> Option<Warning> {
    let is_gone = |node: &&NodeId| {
        let at_once =
            matches!(after.departure(node), Some(Departure::Removed | Departure::Replaced(_)));
        at_once && before.departure(node).is_none()
    };
    let most_gone = |homes: &[NodeId]| homes.iter().filter(is_gone).count() * 2 > homes.len();
    let mut gone = diff.changes().iter().filter(|change| most_gone(&change.before));
    let first = gone.next()?.partition;
    Some(Warning::MajorityGone { partitions: 1 + gone.count() as u32, first })
}
