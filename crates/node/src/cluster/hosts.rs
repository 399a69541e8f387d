//! Which nodes count as one in a quorum, because they share a host.

use std::collections::BTreeMap;

use dynkv_proto::{Feature, Features};
use dynkv_ring::{Member, Membership, NodeId};

/// For each member that names a host, the first member of that host.
#[derive(Debug, Default)]
pub(crate) struct Hosts(BTreeMap<NodeId, NodeId>);

impl Hosts {
    /// With fewer hosts than replicas, or without the feature, each node counts by itself.
    pub(crate) fn fold(membership: &Membership, features: &Features) -> Hosts {
        let are_enough = membership.ring().member_spread().hosts >= membership.replicas().into();
        match are_enough && features.is_enabled(Feature::Resilience) {
            true => Hosts::new(membership.members().map(|state| &state.member)),
            false => Hosts::default(),
        }
    }

    pub(crate) fn new<'a>(members: impl Iterator<Item = &'a Member>) -> Hosts {
        let mut firsts = BTreeMap::new();
        let with_first = |member: &'a Member| {
            Some((member.id, *firsts.entry(member.host_name()?).or_insert(member.id)))
        };
        Hosts(members.filter_map(with_first).collect())
    }

    /// The node that stands for the host of `node`.
    pub(crate) fn of(&self, node: NodeId) -> NodeId {
        self.0.get(&node).copied().unwrap_or(node)
    }

    /// The home replica on the host of `node`; the node itself, if it is one.
    pub(crate) fn home_beside(&self, node: NodeId, homes: &[NodeId]) -> Option<NodeId> {
        match homes.contains(&node) {
            true => Some(node),
            false => homes.iter().copied().find(|home| self.of(*home) == self.of(node)),
        }
    }
}
