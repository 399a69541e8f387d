//! Chooses the next replicas of a partition, and how many of the present ones must be sealed.

use dynkv_proto::{BucketProperties, Holder, majority};
use dynkv_quorum::Groups;
use dynkv_ring::NodeId;

use crate::cluster::View;

/// The replicas that should follow `members`: those of `target` that have copied the partition. In
/// place of each of the others, a present replica stays.
pub(crate) fn next(
    members: &[Holder],
    target: &[Holder],
    is_ready: impl Fn(&Holder) -> bool,
) -> Vec<Holder> {
    let mut next: Vec<Holder> = target
        .iter()
        .filter(|holder| members.contains(holder) || is_ready(holder))
        .cloned()
        .collect();
    // Two disks of one node are never replicas at the same time.
    let remaining =
        members.iter().filter(|holder| !next.iter().any(|other| other.node == holder.node));
    let missing = target.len().saturating_sub(next.len());
    let remaining: Vec<Holder> = remaining.take(missing).cloned().collect();
    next.extend(remaining);
    next
}

/// The replicas that were not removed, if they may serve by themselves until the `planned` ones are
/// ready: if they are as many, or if they are three and the regions of the others are gone.
pub(crate) fn survivors(view: &View, members: &[Holder], planned: usize) -> Option<Vec<Holder>> {
    let (removed, left): (Vec<Holder>, Vec<Holder>) =
        members.iter().cloned().partition(|it| view.removed.contains(&it.node));
    let region_of = |node: &NodeId| view.membership.regions().of(node);
    let is_region_gone = |it: &Holder| {
        view.membership.members().all(|other| region_of(&other.member.id) != region_of(&it.node))
    };
    let suffice = left.len() >= planned || left.len() >= 3 && removed.iter().all(is_region_gone);
    (suffice && view.layouts > 0).then_some(left)
}

/// Whether the replicas that stay must read the sealed ones. They must if the partition or one of
/// its regions loses replicas, because smaller quorums tolerate fewer replicas that lack a write.
pub(crate) fn shrinks(view: &View, members: &[Holder], next: &[Holder]) -> bool {
    let regions = view.membership.regions();
    let loses = |region: Option<&str>| {
        let count = |all: &[Holder]| all.iter().filter(|it| regions.of(&it.node) == region).count();
        count(next) < count(members)
    };
    members.iter().any(|holder| loses(regions.of(&holder.node)))
}

/// The smallest quorums that promise fresh reads, and the replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Freshness {
    members: usize,
    r: usize,
    w: usize,
    /// A majority in each region.
    regions: Groups<NodeId>,
}

impl Freshness {
    /// Takes the smallest r and the smallest w of all buckets with `r + w > n`.
    pub(crate) fn of(view: &View, homes: &[NodeId]) -> Freshness {
        let (members, named) = (homes.len(), view.membership.regions());
        // Once n has changed, the history does not tell the n of this configuration.
        let n = if view.layouts > 0 { members } else { view.membership.replicas().into() };
        let regions = if named.is_empty() {
            Groups::default()
        } else {
            Groups::default().majority_of_each(&named.split(homes))
        };
        let quorums = |properties: &BucketProperties| {
            let (r, w) = (usize::from(properties.r), usize::from(properties.w));
            (r + w > n).then_some((r, w))
        };
        let of_buckets = view.buckets.iter().filter_map(|(_, properties)| quorums(properties));
        let all = of_buckets.chain(quorums(view.buckets.get("")));
        let (r, w) =
            all.fold((n, n), |(r, w), (other_r, other_w)| (r.min(other_r), w.min(other_w)));
        Freshness { members, r: r.clamp(1, members.max(1)), w: w.clamp(1, members.max(1)), regions }
    }

    /// The rule for an epoch whose replicas stay the same. A region that is not sealed goes on at
    /// the old epoch, with quorums that overlap those of the new one.
    pub(crate) fn without_move(self) -> Freshness {
        Freshness { regions: Groups::default(), ..self }
    }

    /// Whether `nodes` are a majority in each region.
    pub(crate) fn has_each_region(&self, nodes: &[NodeId]) -> bool {
        self.regions.are_met(|home| nodes.contains(home))
    }

    pub(crate) fn is_majority(&self, sealed: usize) -> bool {
        sealed >= majority(self.members)
    }

    /// Whether the next configuration may be chosen when `sealed` replicas are sealed, and `gone`
    /// others have left the cluster or lost their disk.
    ///
    /// If so, the other replicas are too few for a quorum at this epoch, and each acknowledged
    /// write is on at least one sealed replica.
    pub(crate) fn may_choose(&self, sealed: &[NodeId], gone: usize) -> bool {
        let Freshness { members, r, w, .. } = *self;
        // If a region has lost its majority, any replica elsewhere may have its `remote` writes.
        if !self.has_each_region(sealed) && sealed.len() + gone < members {
            return false;
        }
        let sealed = sealed.len();
        // Each acknowledged write is on w replicas, of which one must be sealed.
        let has_all_writes = sealed + w > members;
        // The replicas that still serve must meet no quorum.
        let stops_requests = sealed + gone + r.min(w) > members;
        self.is_majority(sealed) && has_all_writes && stops_requests
    }
}
