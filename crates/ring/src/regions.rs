//! The region of each zone and node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::layout::is_region_name;
use crate::{IgnoredReason, Member, NodeId};

/// The regions of a cluster. A region is a set of zones that are near each other.
///
/// A zone and a node keep their region for good, and a node also after it has departed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Regions {
    zones: BTreeMap<String, String>,
    nodes: BTreeMap<NodeId, String>,
}

impl Regions {
    /// Whether a region can have this name: 1 to 32 ASCII letters, digits, `-` and `_`.
    #[must_use]
    pub fn is_name(name: &str) -> bool {
        is_region_name(name)
    }

    /// Whether no region has been named.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.zones.is_empty()
    }

    /// The names of all regions, also of those without members.
    #[must_use]
    pub fn names(&self) -> BTreeSet<&str> {
        self.zones.values().map(String::as_str).collect()
    }

    /// The region of a zone.
    fn of_zone(&self, zone: &str) -> Option<&str> {
        self.zones.get(zone).map(String::as_str)
    }

    /// The region of a member, or of a node that has departed.
    #[must_use]
    pub fn of(&self, node: &NodeId) -> Option<&str> {
        self.nodes.get(node).map(String::as_str)
    }

    /// The `nodes` of each region, ordered by its name. Each node without a region is a list of
    /// its own.
    #[must_use]
    pub fn split(&self, nodes: &[NodeId]) -> Vec<Vec<NodeId>> {
        let mut parts = BTreeMap::<_, Vec<NodeId>>::new();
        for node in nodes {
            parts.entry(self.of(node).ok_or(node)).or_default().push(*node);
        }
        parts.into_values().collect()
    }

    pub(crate) fn name(&mut self, zones: BTreeMap<String, String>) -> Result<(), IgnoredReason> {
        if zones.iter().any(|(zone, new)| self.of_zone(zone).is_some_and(|old| old != new)) {
            return Err(IgnoredReason::OtherRegion);
        }
        let before = self.zones.len();
        self.zones.extend(zones);
        if self.zones.len() > before { Ok(()) } else { Err(IgnoredReason::NamedAlready) }
    }

    /// Gives a member the region of its zone, unless it has another one.
    pub(crate) fn place(&mut self, member: &Member) -> Result<(), IgnoredReason> {
        let region = self.zones.get(member.zone_name());
        if self.nodes.get(&member.id).is_some_and(|known| Some(known) != region) {
            return Err(IgnoredReason::OtherRegion);
        }
        self.nodes.extend(region.map(|region| (member.id, region.clone())));
        Ok(())
    }
}
