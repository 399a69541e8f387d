//! The regions of a cluster, and the replicas that each of them holds.

use std::collections::BTreeSet;
use std::fmt;

use dynkv_client::ring::{Member, Membership, NodeId};

use crate::report::reports;
use crate::text;

/// The regions that have members, ordered by name.
pub fn all(membership: &Membership) -> Vec<Region> {
    let (regions, ring) = (membership.regions(), membership.ring());
    let region = |name: &str| {
        let is_here = |node: &NodeId| regions.of(node) == Some(name);
        let members = membership.members().map(|state| &state.member);
        let members: Vec<&Member> = members.filter(|member| is_here(&member.id)).collect();
        let count = |partition| ring.homes(partition).iter().filter(|it| is_here(it)).count();
        let counts: BTreeSet<usize> = ring.partitions().ids().map(count).collect();
        (!members.is_empty()).then(|| Region::of(name, &members, &counts))
    };
    regions.names().into_iter().filter_map(region).collect()
}

reports! {
    /// A region on the ring.
    pub struct Region, fn of(name: &str, members: &[&Member], counts: &BTreeSet<usize>) {
        /// Its name.
        region: String = name.into(),
        /// The zones of its members.
        zones: BTreeSet<String> = members.iter().map(|it| it.zone_name().into()).collect(),
        /// Its members.
        nodes: Vec<NodeId> = members.iter().map(|it| it.id).collect(),
        /// The fewest replicas that any partition has here.
        replicas_min: usize = counts.first().copied().unwrap_or(0),
        /// The most replicas that any partition has here.
        replicas_max: usize = counts.last().copied().unwrap_or(0),
    }
}

impl Region {
    /// A warning if a partition needs all its replicas here for a majority.
    pub(crate) fn fragility(&self) -> Option<String> {
        (self.replicas_min < 3 && self.replicas_max > 0).then(|| {
            format!(
                "region {} tolerates no fault (replicas of each partition: {self}): while one of them is down, the quorums local and remote fail there",
                self.region
            )
        })
    }

    /// A warning if the partitions have different numbers of replicas here.
    pub(crate) fn unevenness(&self) -> Option<String> {
        let risk = if self.replicas_min == 0 { ", so some keys have no copy there" } else { "" };
        (self.replicas_min != self.replicas_max)
            .then(|| format!("the partitions differ in their numbers of replicas: {self}{risk}"))
    }
}

/// How to let a region tolerate a fault.
pub(crate) const GROW: &str =
    "give the region hosts in three zones, and raise n with `dyn cluster plan --replicas`";

/// How to give all partitions equally many replicas in each region.
pub(crate) const EVEN_OUT: &str =
    "give each region one zone for each of its replicas, and set --replicas to their sum";

/// `3 in eu`, or `2 to 3 in eu`
impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Region { region, replicas_min, replicas_max, .. } = self;
        match replicas_min == replicas_max {
            true => write!(f, "{replicas_min} in {region}"),
            false => write!(f, "{replicas_min} to {replicas_max} in {region}"),
        }
    }
}

/// ` (3 in eu, 3 in us)`, or nothing without regions.
pub(crate) fn suffix(membership: &Membership) -> String {
    match &all(membership)[..] {
        [] => String::new(),
        regions => format!(" ({})", text::join(regions)),
    }
}
