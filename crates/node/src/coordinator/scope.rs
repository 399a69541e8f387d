//! Which home replicas a request needs, by its named quorum and its client's region.
//!
//! Invariant: every quorum follows from the replicas of the epoch at which it is counted, and never
//! from the n of the history (`docs/protocols/regions.md`).

use std::{borrow::Cow, sync::Arc};

use dynkv_proto::{Failure, FailureCode, Quorum as Named, Scope};
use dynkv_quorum::Groups;
use dynkv_ring::NodeId;

use crate::{
    cluster::View,
    coordinator::{
        quorum::{Need, Quorum},
        request::{Context, Envelope, failure},
    },
    planted::{self, Bug},
};

/// The named quorum of a request.
#[derive(Clone)]
pub(crate) struct Demand {
    /// The quorum and the region that the client has named.
    pub(super) scope: Option<Arc<Scope>>,
    /// Whether it needs a majority of all home replicas.
    pub(super) majority: bool,
    /// Whether it needs a majority of those in the client's region.
    pub(super) local: bool,
    /// Whether a write needs two regions.
    pub(super) remote: bool,
    /// Whether a read must meet the `local` writes of every region.
    pub(super) everywhere: bool,
}

impl Demand {
    pub(super) fn new(
        view: &View,
        me: NodeId,
        envelope: &Envelope<'_>,
        mut scope: Option<Arc<Scope>>,
    ) -> Result<Demand, Failure> {
        let (regions, of_bucket) =
            (view.membership.regions(), view.buckets.quorum(envelope.bucket));
        if let Some(scope) = scope.as_mut().filter(|_| planted::is(Bug::RegionOfCoordinator)) {
            Arc::make_mut(scope).region = regions.of(&me).map(String::from);
        }
        let asked = scope.as_ref().and_then(|scope| scope.quorum);
        let majority = asked.unwrap_or(of_bucket) == Named::Majority;
        // A strict condition needs `majority`, but its readers use the quorum of the bucket.
        let needs_both =
            majority && envelope.conditional.is_some() && !planted::is(Bug::ConditionIgnoresRegion);
        let named = asked.filter(|_| !needs_both).unwrap_or(of_bucket);
        let (local, remote) = (named.is_regional(), named == Named::Remote);
        let demand = Demand { scope, majority, local, remote, everywhere: false };
        if !local {
            return Ok(demand);
        }
        view.check_regions_ready()?;
        let (code, problem) = match demand.region() {
            None if asked == Some(Named::Local) => {
                (FailureCode::Invalid, "the quorum local needs the client's region".into())
            }
            // This node may not have heard of a new region yet.
            Some(region) if !regions.names().contains(region) => {
                let shown: String = region.escape_debug().take(40).collect();
                (FailureCode::Stale, format!("node {me} knows no region '{shown}'"))
            }
            _ => return Ok(demand),
        };
        let names = Vec::from_iter(regions.names()).join(", ");
        let message = format!(
            "{problem}: choose one of {names}, as `region` in the cluster file or with --region"
        );
        Err(failure(view, code, message))
    }

    fn all_but(&self) -> Option<u8> {
        self.scope.as_ref()?.all_but
    }

    fn region(&self) -> Option<&str> {
        self.scope.as_ref()?.region.as_deref()
    }
}

impl Context {
    /// Whether the client has a region, and `node` is not in it.
    fn is_far(&self, node: &NodeId) -> bool {
        let membership = &self.view.membership;
        self.demand.region().is_some_and(|region| {
            membership.regions().of(node) != Some(region)
                || planted::is(Bug::RegionForgotten) && membership.member(node).is_none()
        })
    }

    /// Puts the nodes of the client's region first, and otherwise keeps their order.
    pub(super) fn near_first(&self, nodes: &mut [NodeId]) {
        if self.demand.region().is_some() {
            nodes.sort_by_key(|node| self.is_far(node));
        }
    }

    /// The home replicas in the client's region, or all of them if there are none.
    fn near(&self) -> Cow<'_, [NodeId]> {
        let homes = &*self.members.homes;
        let near: Vec<NodeId> = homes.iter().copied().filter(|it| !self.is_far(it)).collect();
        if near.is_empty() { homes.into() } else { near.into() }
    }

    /// Whether a `local` request cannot tell which home replicas are near. A configuration can
    /// arrive before the history that names its nodes.
    pub(super) fn lacks_regions(&self) -> bool {
        let regions = self.view.membership.regions();
        self.demand.local && self.members.homes.iter().any(|home| regions.of(home).is_none())
    }

    /// The home replicas of which a majority has every write that a read must see.
    pub(super) fn read_homes(&self) -> Cow<'_, [NodeId]> {
        let Demand { local, majority, everywhere, .. } = self.demand;
        if local && !majority && !everywhere { self.near() } else { (*self.members.homes).into() }
    }

    /// The home replicas that have every touch which a majority, also a local one, has
    /// acknowledged. A touch on the only replica of a region counts like one with `w = 1`.
    pub(super) fn witnesses(&self) -> Groups<NodeId> {
        let homes = &self.members.homes;
        let regions = self.view.membership.regions().split(homes);
        let regions = regions.iter().filter(|region| region.len() > 1);
        let majority = Groups::default().majority_of(homes);
        regions.fold(majority, |all, region| all.at_least(region.len().div_ceil(2), region))
    }

    /// The home replicas that the named quorum needs at the present epoch.
    pub(super) fn groups(&self, is_write: bool) -> Groups<NodeId> {
        let (demand, homes, membership) =
            (&self.demand, &*self.members.homes, &self.view.membership);
        let mut groups = if demand.everywhere { self.witnesses() } else { Groups::default() };
        if let Some(spare) = demand.all_but().filter(|_| !is_write) {
            groups = groups.at_least(homes.len().saturating_sub(spare.into()).max(1), homes);
        }
        if demand.majority {
            let n = match planted::is(Bug::MajorityOfHistory) {
                true => homes.len().min(membership.replicas().into()),
                false => homes.len(),
            };
            groups = groups.at_least(n / 2 + 1, homes);
        }
        if demand.local {
            groups = groups.majority_of(&self.near());
            if self.lacks_regions() {
                return groups.majority_of_each(&membership.regions().split(homes));
            }
        }
        if is_write && demand.remote && !planted::is(Bug::RemoteStaysLocal) {
            groups = groups.two_of(&membership.regions().split(homes));
        }
        groups
    }

    /// No number of a quorum counts for more than this.
    pub(super) fn quorum_max(&self) -> u8 {
        let homes = self.members.homes.len() as u8;
        match planted::is(Bug::CappedAtHistory) {
            true => homes.min(self.view.membership.replicas()),
            false => homes,
        }
    }

    /// Begins to count the answers at the present epoch.
    pub(super) fn quorum(&self, mut need: Need, is_write: bool) -> Quorum<'_> {
        for number in [&mut need.replicas, &mut need.durable, &mut need.homes] {
            *number = self.quorum_max().min(*number);
        }
        let quorum = Quorum::new(need, &self.members.homes, &self.view.hosts);
        let Demand { local, majority, everywhere, .. } = self.demand;
        if local || majority || everywhere || self.demand.all_but().is_some() {
            quorum.with_groups(self.groups(is_write))
        } else {
            quorum
        }
    }

    /// Names the group of home replicas that a request has missed.
    pub(super) fn unmet(&self, me: NodeId, (count, homes): (usize, &[NodeId])) -> String {
        let name = match self.demand {
            Demand { majority: true, .. } if homes.len() == self.members.homes.len() => {
                Named::Majority
            }
            Demand { remote: true, .. } => Named::Remote,
            _ => Named::Local,
        };
        let homes: Vec<&str> = homes.iter().map(NodeId::as_str).collect();
        let what =
            self.demand.all_but().map_or(format!("the quorum {name}"), |_| "the read".into());
        let is_unplaced = self.demand.local && self.demand.region().is_none();
        let why = if is_unplaced { " (the client has no region)" } else { "" };
        format!(
            "at coordinator {me}, {what} needs {count} of the home replicas {}{why}",
            homes.join(", ")
        )
    }
}
