//! Which home replicas a request needs, by its named quorum and its client's region.
//!
//! Invariant: every quorum follows from the replicas of the epoch at which it is counted, and never
//! from the n of the history (`docs/internals/protocols/regions.md`).

use std::{borrow::Cow, sync::Arc};

use dynkv_proto::{
    Failure, FailureCode, Level, Quorum as Named, ReadPurpose, Scope, TurnId, majority,
};
use dynkv_quorum::Groups;
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::{
    cluster::View,
    coordinator::{
        quorum::{Need, Quorum},
        request::{Context, Envelope, failure},
    },
};

/// The home replicas that a request needs beyond its numbers.
#[derive(Clone, Default)]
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
    /// Whether only the home replicas of the client's region vote on its ballot.
    decides_locally: bool,
    /// The bucket's quorum, if a read must see all its writes. That replaces the read's quorums.
    pub(super) all_writes: Option<Named>,
    /// The `w` of the bucket, with which a client of any region may have written.
    least_w: u8,
    /// The default of `r`, if it applies and need not meet all default writes by its number alone.
    pub(super) default_r: Option<u8>,
    /// The same for `w`.
    pub(super) default_w: Option<u8>,
    /// Whether a write follows the read, and must stay possible without any home replica.
    pub(super) is_before_write: bool,
    /// Whether a delete of all values follows the read.
    pub(super) is_before_delete: bool,
    /// When the read before a put stops waiting for the proof that its key is absent.
    pub(super) proof_until: Option<Instant>,
}

impl Demand {
    pub(super) fn new(
        view: &View,
        me: NodeId,
        envelope: &Envelope<'_>,
        scope: Option<Arc<Scope>>,
    ) -> Result<Demand, Failure> {
        let regions = view.membership.regions();
        let of_bucket = view.buckets.quorum(envelope.bucket);
        let asked = scope.as_ref().and_then(|scope| scope.quorum);
        let majority = asked.unwrap_or(of_bucket) == Named::Majority;
        // The readers of a conditional write with `majority` use the quorum of the bucket.
        let needs_both = majority && envelope.conditional.is_some();
        let named = if needs_both { of_bucket } else { asked.unwrap_or(of_bucket) };
        let (local, remote) = (named.is_regional(), named == Named::Remote);
        let is_before_write = envelope.is_write();
        let demand =
            Demand { scope, majority, local, remote, is_before_write, ..Demand::default() };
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

    /// The turn that the request ends.
    pub(super) fn turn(&self) -> Option<TurnId> {
        self.scope.as_ref()?.turn
    }

    fn all_but(&self) -> Option<u8> {
        self.scope.as_ref()?.all_but
    }

    fn region(&self) -> Option<&str> {
        self.scope.as_ref()?.region.as_deref()
    }
}

impl Context {
    /// Adapts the `r` and `w` that `bucket` has not chosen to the replicas and the client's region.
    ///
    /// Two of three replicas always meet, and so do named quorums. Other requests
    /// [prefer](Context::preferred) some home replicas.
    pub(super) fn apply_defaults(&mut self, bucket: &str) {
        self.demand.least_w = self.properties.w;
        let has_regions = !self.view.membership.regions().is_empty();
        let is_named = self.demand.majority || self.demand.local;
        if is_named || !has_regions && self.members.homes.len() <= 3 {
            return;
        }
        // Without a region, a majority of all replicas would refuse writes on both sides of a cut.
        let is_placed = self.demand.region().is_some();
        let near = self.members.homes.iter().filter(|home| is_placed && !self.is_far(home));
        let is_raised = self.view.features.level() >= Level::SAFETY;
        let least = if is_raised { majority(near.count()) as u8 } else { 0 };
        let chosen = self.view.buckets.chosen_quorums(bucket);
        if chosen.r.is_none() {
            self.properties.r = self.properties.r.max(least);
            self.demand.default_r = Some(self.properties.r);
        }
        if chosen.w.is_none() {
            self.properties.w = self.properties.w.max(least);
            self.demand.default_w = Some(self.properties.w);
        }
    }

    /// The home replicas of which a write waits for a majority and a read for half, unless they
    /// fail. There are none if the request's `number` is below its `default`.
    ///
    /// Invariant: while nothing fails, a default read meets each default write of its region.
    /// Suppose that any two replicas were enough: `a` and a far replica acknowledge a put, because
    /// `b` and `c` are slow. A get then reads `b` and `c`.
    pub(super) fn preferred(&self, number: u8, default: Option<u8>) -> Vec<NodeId> {
        if default.is_some_and(|default| number >= default) {
            self.near().into_owned()
        } else {
            Vec::new()
        }
    }

    /// Adapts the demand to the purpose of a read of `bucket`.
    pub(super) fn read_for(&mut self, purpose: ReadPurpose, bucket: &str) {
        self.demand.is_before_delete = purpose == ReadPurpose::BeforeDelete;
        if purpose == ReadPurpose::AllWrites {
            self.demand.all_writes = Some(self.view.buckets.quorum(bucket));
        } else if purpose == ReadPurpose::BeforePut {
            self.demand.is_before_write = true;
            let may_guess = !self.properties.require_context;
            self.demand.proof_until = may_guess.then(|| self.deadline - self.time_left() / 2);
        }
    }

    /// Whether the home replicas that were read have every write of the bucket's quorum.
    pub(super) fn sees_all_writes(&self, is_read: impl Fn(&NodeId) -> bool) -> bool {
        let (regions, homes) = (self.view.membership.regions(), &*self.members.homes);
        let (named, w) = match self.demand.all_writes {
            // A watch follows a majority, which a read of very few replicas could miss.
            Some(named) => (named, self.demand.least_w.min(majority(homes.len()) as u8)),
            None => (Named::None, self.demand.least_w),
        };
        named.sees_all_writes(w, regions, homes, is_read)
    }

    /// Whether the client has a region, and `node` is not in it.
    fn is_far(&self, node: &NodeId) -> bool {
        let regions = self.view.membership.regions();
        self.demand.region().is_some_and(|region| regions.of(node) != Some(region))
    }

    /// Puts the nodes of the client's region first, and otherwise keeps their order.
    pub(super) fn near_first(&self, nodes: &mut [NodeId]) {
        if self.demand.region().is_some() {
            nodes.sort_by_key(|node| self.is_far(node));
        }
    }

    /// The home replicas in the client's region, or all of them if there are none.
    pub(super) fn near(&self) -> Cow<'_, [NodeId]> {
        let homes = &*self.members.homes;
        let near: Vec<NodeId> = homes.iter().copied().filter(|it| !self.is_far(it)).collect();
        if near.is_empty() { homes.into() } else { near.into() }
    }

    /// Confines the ballot of the request to its client's region, if `bucket` has chosen that.
    pub(super) fn choose_voters(&mut self, bucket: &str) -> Result<(), Failure> {
        if !self.view.buckets.local_decisions(bucket) || self.demand.region().is_none() {
            return Ok(());
        }
        self.view.check_regions_ready()?;
        self.demand.decides_locally = true;
        self.demand.local = true;
        if self.lacks_regions() {
            let message = "this node does not know the region of each replica yet: try again";
            return Err(failure(&self.view, FailureCode::Stale, message.into()));
        }
        Ok(())
    }

    /// The home replicas of which a majority decides between ballots.
    pub(super) fn voters(&self) -> Cow<'_, [NodeId]> {
        if self.demand.decides_locally { self.near() } else { (*self.members.homes).into() }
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
            groups = Named::Majority.add_to(groups, membership.regions(), (homes, homes), is_write);
        }
        if demand.local {
            let named = if demand.remote { Named::Remote } else { Named::Local };
            groups = named.add_to(groups, membership.regions(), (homes, &self.near()), is_write);
        }
        groups
    }

    /// No number of a quorum counts for more than this.
    pub(super) fn quorum_max(&self) -> u8 {
        self.members.homes.len() as u8
    }

    /// Begins to count the answers at the present epoch.
    pub(super) fn quorum(&self, mut need: Need, is_write: bool) -> Quorum<'_> {
        if self.demand.all_writes.is_some() && !is_write {
            // No number describes these replicas, but only home replicas count.
            let one = Need { replicas: 1, durable: 0, homes: 1 };
            return Quorum::new(one, &self.members.homes, &self.view.hosts);
        }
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
        let sealed = self.sealed.iter().filter(|node| homes.contains(node));
        let sealed = match Vec::from_iter(sealed.map(NodeId::as_str)).join(", ") {
            none if none.is_empty() => none,
            nodes => format!(
                " (up, but sealed for a move or not yet ready for the partition: {nodes}; see `dyn diag`)"
            ),
        };
        let homes: Vec<&str> = homes.iter().map(NodeId::as_str).collect();
        let what =
            self.demand.all_but().map_or(format!("the quorum {name}"), |_| "the read".into());
        let is_unplaced = self.demand.local && self.demand.region().is_none();
        let why = if is_unplaced { " (the client has no region)" } else { "" };
        format!(
            "at coordinator {me}, {what} needs {count} of the home replicas {}{why}{sealed}",
            homes.join(", ")
        )
    }
}
