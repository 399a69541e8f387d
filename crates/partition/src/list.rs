//! The list of possible keepers, and the rounds that may rely on it.
//!
//! Invariant: each majority of a partition's replicas has a list that is open or names a given
//! keeper.

use std::collections::BTreeSet;

use crate::Partition;

/// The members of a cluster, as one node knows them.
pub trait Roster<N> {
    /// Each member, with the id of its present disk if that is known.
    fn members(&self) -> impl Iterator<Item = (N, Option<u64>)>;

    /// Whether a node has left the cluster for good.
    fn has_departed(&self, node: &N) -> bool;
}

/// The nodes that may be keepers of a partition, as one of its replicas knows them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct List<N> {
    pub(crate) nodes: BTreeSet<N>,
    pub(crate) is_closed: bool,
    /// The members and disks that have answered the roll call of the open list. It is not stored.
    pub(crate) answered: BTreeSet<(N, Option<u64>)>,
    /// Counts the additions and the rounds, each of which outdates earlier denials.
    pub(crate) uses: u64,
}

impl<N> Default for List<N> {
    fn default() -> List<N> {
        List { nodes: BTreeSet::new(), is_closed: false, answered: BTreeSet::new(), uses: 0 }
    }
}

impl<N: Clone + Ord> List<N> {
    /// The listed nodes.
    pub fn nodes(&self) -> &BTreeSet<N> {
        &self.nodes
    }

    /// Whether only the listed nodes may be keepers. Until then, any member may.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn add(&mut self, nodes: impl IntoIterator<Item = N>) {
        self.nodes.extend(nodes);
        self.uses += 1;
    }

    /// The members that must answer a roll call before the list can close.
    pub(crate) fn unanswered(&self, roster: &impl Roster<N>) -> impl Iterator<Item = N> {
        let members = roster.members().take_while(|_| !self.is_closed);
        members.filter(|member| !self.answered.contains(member)).map(|(node, _)| node)
    }

    fn names_exactly(&self, wanted: &BTreeSet<N>, roster: &impl Roster<N>) -> bool {
        self.is_closed && self.nodes.iter().filter(|it| !roster.has_departed(it)).eq(wanted)
    }
}

impl<N: Clone + Ord> Partition<N> {
    /// The nodes whose answer to a [`RollCall`](crate::RollCall) this node needs before it agrees
    /// to a round that asks the `wanted` ones.
    pub fn awaited(&self, wanted: &BTreeSet<N>, roster: &impl Roster<N>) -> BTreeSet<N> {
        if !self.is_replica() {
            return BTreeSet::new();
        }
        let open = List::default();
        let list = self.list().unwrap_or(&open);
        let unwanted = list.nodes.difference(wanted).filter(|it| !roster.has_departed(it));
        unwanted.cloned().chain(list.unanswered(roster)).collect()
    }

    /// Whether a round that asks the `wanted` nodes at `epoch` asks all keepers, as far as
    /// this node can tell. A roll call that is under way may then have no effect.
    ///
    /// Ask in the first step of the round, and again with [`agree`](Partition::agree). The caller
    /// must also know that most replicas have their disks, and that no former disk may return.
    pub fn may_agree(&mut self, epoch: u64, wanted: &BTreeSet<N>, roster: &impl Roster<N>) -> bool {
        if !self.is_enrolled() {
            return false;
        }
        if self.is_replica() {
            match &mut self.list {
                Some(list) if list.names_exactly(wanted, roster) => list.uses += 1,
                _ => return false,
            }
        }
        !self.is_sealed() && self.epoch == epoch
    }
}
