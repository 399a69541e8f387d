//! Whether the replicas of a partition include this node, as the history and other nodes tell.

use std::collections::BTreeSet;

use dynkv_partition::Seat;
use dynkv_proto::Holder;
use dynkv_ring::NodeId;

use crate::partitions::members::Members;

/// How far a node has come in the check of its disk since its start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskCheck {
    /// Some members have not been asked yet.
    Begun,
    /// Each member has answered, or has failed to.
    AllAsked,
    /// The disk is admitted in this run, and that includes the check.
    ByAdmission,
}

/// The facts from which a [`Seat`] follows.
pub(super) struct Seats {
    pub(super) me: NodeId,
    pub(super) disk: u64,
    pub(super) first_disk: Option<u64>,
    /// The nodes of this node's region, once the regions are ready.
    pub(super) near: BTreeSet<NodeId>,
    /// Nodes that have confirmed, since this run began, that they know no later disk of this node,
    /// and no round that this disk has missed.
    pub(super) confirmed_by: BTreeSet<NodeId>,
    /// Nodes that were connected, and have given no confirmation all the same.
    pub(super) unable: BTreeSet<NodeId>,
    pub(super) check: DiskCheck,
}

impl Seats {
    pub(super) fn new(me: NodeId, disk: u64) -> Seats {
        Seats {
            me,
            disk,
            first_disk: None,
            near: BTreeSet::new(),
            confirmed_by: BTreeSet::new(),
            unable: BTreeSet::new(),
            check: DiskCheck::Begun,
        }
    }

    pub(super) fn among(&self, members: &Members) -> Seat {
        if !members.homes.contains(&self.me) {
            Seat::Outside
        } else if !members.holders.iter().any(|holder| self.is_me(holder)) {
            Seat::FormerDisk
        } else if self.is_confirmed(members) {
            Seat::Replica
        } else {
            Seat::Unconfirmed
        }
    }

    fn is_me(&self, holder: &Holder) -> bool {
        // Until the history names a first disk, this node is not admitted and does not serve.
        let is_first = holder.disk == Holder::FIRST_DISK;
        let disk = if is_first { self.first_disk } else { Some(holder.disk) };
        holder.node == self.me && disk == Some(self.disk)
    }

    /// Whether each majority without this node contains a replica that has confirmed.
    fn is_confirmed(&self, members: &Members) -> bool {
        // Such a majority has `all / 2 + 1` of the `all - 1` other replicas.
        let suffice = |confirmed: usize, all: usize| confirmed + 1 + all / 2 >= all;
        let has_confirmed = |home: &&NodeId| self.confirmed_by.contains(home);
        let homes = members.homes.len();
        let confirmed = members.homes.iter().filter(has_confirmed).count();
        // A proposer seals a majority of this region, or all of its replicas that are left.
        let near = || members.homes.iter().filter(|home| self.near.contains(home));
        let confirmed_near = near().filter(has_confirmed).count();
        // The only replica of a region is a `local` quorum by itself.
        let is_alone = near().count() == 1 && homes > 1;
        suffice(confirmed, homes) && (confirmed > 0 || !is_alone)
            || confirmed_near > 0 && suffice(confirmed_near, near().count())
    }
}
