//! Rules about the replicas of a partition, which nodes and [verdicts](crate::Holdings) share.

use std::collections::BTreeSet;

pub use dynkv_quorum::majority;
use dynkv_quorum::{Groups, Hosts};
use dynkv_ring::{Membership, NodeId, PartitionId, Regions};

use crate::{Buckets, Holder, Quorum, Recoveries};

/// What has become of the disk of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Its node has it, as far as is known.
    Present,
    /// It was replaced, and its node has the store again, under a new id.
    Returned,
    /// Its node has another store. The disk may come back.
    Missing,
    /// An operator has accepted its loss, or has removed its node.
    GivenUp,
}

impl Holder {
    /// A member of the cluster, with its present disk.
    pub fn of(membership: &Membership, node: &NodeId) -> Option<Holder> {
        let state = membership.member(node)?;
        // A member's first disk is called `FIRST_DISK`, also before the history names it.
        let disk = state.disk.filter(|_| state.disk != state.first_disk);
        Some(Holder { node: *node, disk: disk.unwrap_or(Holder::FIRST_DISK) })
    }

    /// What has become of this disk.
    pub fn fate(&self, membership: &Membership, recoveries: &Recoveries) -> Fate {
        let Some(state) = membership.member(&self.node) else { return Fate::GivenUp };
        let disk = if self.disk == Holder::FIRST_DISK { state.first_disk } else { Some(self.disk) };
        let continues = |now| recoveries.former_ids(self.node, now).any(|was| Some(was) == disk);
        if state.disk == disk {
            Fate::Present
        } else if state.disk.is_some_and(continues) {
            Fate::Returned
        } else if recoveries.is_given_up(self) {
            Fate::GivenUp
        } else {
            Fate::Missing
        }
    }
}

/// Whether a partition waits: its missing disks may hold the last copies of acknowledged writes.
pub fn waits_for_disks(
    regions: &Regions,
    holders: &[Holder],
    fate: impl Fn(&Holder) -> Fate,
) -> bool {
    if holders.iter().all(|holder| fate(holder) != Fate::Missing) {
        return false;
    }
    let has_lost_most = |nodes: &[NodeId]| {
        let here = holders.iter().filter(|holder| nodes.contains(&holder.node));
        let count = |wanted| here.clone().filter(|holder| fate(holder) == wanted).count();
        let missing = count(Fate::Missing);
        missing > 0 && missing + count(Fate::GivenUp) >= majority(nodes.len())
    };
    let homes = Vec::from_iter(holders.iter().map(|holder| holder.node));
    // A `local` write on the only replica of a region counts like one with `w = 1`.
    has_lost_most(&homes)
        || regions.split(&homes).iter().any(|it| it.len() > 1 && has_lost_most(it))
}

/// Whether the `homes` that are up are no majority of all, or of those in `region`. The only
/// replica of a region is no majority of its own.
pub fn lacks_majority(
    regions: &Regions,
    homes: &[NodeId],
    region: Option<&str>,
    is_up: impl Fn(&NodeId) -> bool,
) -> bool {
    let lacks =
        |nodes: &[NodeId]| nodes.iter().filter(|it| is_up(it)).count() < majority(nodes.len());
    let is_near = |home: &NodeId| region.is_some() && regions.of(home) == region;
    let near = Vec::from_iter(homes.iter().copied().filter(is_near));
    lacks(homes) || near.len() > 1 && lacks(&near)
}

/// The most replicas that a partition can have, unless n has fallen. The ring has fewer while a
/// leaving node still hands over its partitions.
pub fn most_replicas(membership: &Membership) -> usize {
    membership.members().len().min(membership.replicas().into())
}

/// The nodes that count as one in a quorum. With fewer hosts than replicas, each node counts by
/// itself.
pub fn quorum_hosts(membership: &Membership) -> Hosts<NodeId> {
    let are_enough = membership.ring().member_spread().hosts >= membership.replicas().into();
    let hosts = membership.members().filter_map(|it| Some((it.member.id, it.member.host_name()?)));
    if are_enough { Hosts::new(hosts) } else { Hosts::default() }
}

impl Quorum {
    /// Adds the home replicas that this quorum needs to `groups`. `near` are those of the `homes`
    /// that are in the client's region, or all of them if none is.
    pub fn add_to(
        self,
        groups: Groups<NodeId>,
        regions: &Regions,
        (homes, near): (&[NodeId], &[NodeId]),
        is_write: bool,
    ) -> Groups<NodeId> {
        match self {
            Quorum::None => groups,
            Quorum::Majority => groups.majority_of(homes),
            // A configuration can arrive before the history that names the regions of its nodes.
            _ if homes.iter().any(|home| regions.of(home).is_none()) => {
                groups.majority_of(near).majority_of_each(&regions.split(homes))
            }
            Quorum::Remote if is_write => groups.majority_of(near).two_of(&regions.split(homes)),
            Quorum::Local | Quorum::Remote => groups.majority_of(near),
        }
    }

    /// Whether the `chosen` home replicas alone can meet this quorum for a write, by a client of
    /// any region or of none.
    pub(crate) fn may_write(self, regions: &Regions, homes: &[NodeId], chosen: &[NodeId]) -> bool {
        let is_met = |near: &[NodeId]| {
            let groups = self.add_to(Groups::default(), regions, (homes, near), true);
            groups.are_met(|home| chosen.contains(home))
        };
        is_met(homes) || self.is_regional() && regions.split(homes).iter().any(|near| is_met(near))
    }

    /// Whether the home replicas that were read have every write that home replicas have
    /// acknowledged with this quorum and `w`: the other ones could not have done that alone.
    pub fn sees_all_writes(
        self,
        w: u8,
        regions: &Regions,
        homes: &[NodeId],
        is_read: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let unread = Vec::from_iter(homes.iter().copied().filter(|home| !is_read(home)));
        unread.len() < usize::from(w).min(homes.len()) || !self.may_write(regions, homes, &unread)
    }

    /// Tells of a home replica whether it proves that the `silent` members alone have acknowledged
    /// no write of its partition. It does for a `remote` write, if it is outside their one region.
    pub fn outlasts<'a>(
        self,
        regions: &'a Regions,
        silent: impl IntoIterator<Item = NodeId>,
    ) -> impl Fn(&NodeId) -> bool + 'a {
        let lost = BTreeSet::from_iter(silent.into_iter().map(|node| regions.of(&node)));
        let is_one = self == Quorum::Remote && lost.len() == 1;
        move |home| is_one && !lost.contains(&regions.of(home))
    }
}

impl Buckets {
    /// Any so many of `n` home replicas suffice to [read all writes](crate::ReadPurpose) of
    /// `bucket`. With regions, the right ones may be fewer.
    pub fn readers_of_all_writes(&self, bucket: &str, n: u8) -> u8 {
        let w = if self.quorum(bucket) == Quorum::Majority { n } else { self.get(bucket).w };
        n - w.saturating_sub(1).min(n / 2)
    }
}

/// The regions in which the ring plans a replica of a partition, but none of its `holders` is.
pub fn regions_without_copy<'a>(
    membership: &'a Membership,
    partition: PartitionId,
    holders: &[NodeId],
) -> Vec<&'a str> {
    let region_of = |node: &NodeId| membership.regions().of(node);
    let planned = membership.ring().homes(partition).iter().filter_map(region_of);
    planned.filter(|region| holders.iter().all(|it| region_of(it) != Some(region))).collect()
}
