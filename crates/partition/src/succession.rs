//! Takes the lists of a partition along to its next replicas.

use std::collections::BTreeSet;

use crate::{Partition, Round, Unsynced};

/// Gathers the lists of the replicas that are sealed at one epoch. Count each replica once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession<N> {
    epoch: u64,
    nodes: BTreeSet<N>,
    has_open_list: bool,
    answers: usize,
    /// The number of replicas, once one has told it.
    replicas: Option<usize>,
    promise: Round,
}

impl<N: Ord> Succession<N> {
    /// Begins without a list.
    pub fn new(epoch: u64) -> Succession<N> {
        Succession {
            epoch,
            nodes: BTreeSet::new(),
            has_open_list: false,
            answers: 0,
            replicas: None,
            promise: Round::default(),
        }
    }

    /// Counts the list and the promise of one of so many `replicas`. It must have read them while
    /// it [was sealed](Partition::is_sealed) at this epoch.
    pub fn count(
        &mut self,
        replicas: usize,
        nodes: impl IntoIterator<Item = N>,
        is_open: bool,
        promise: Round,
    ) {
        self.answers += 1;
        self.replicas = Some(self.replicas.map_or(replicas, |known| known.min(replicas)));
        self.nodes.extend(nodes);
        self.has_open_list |= is_open;
        self.promise = self.promise.max(promise);
    }
}

impl<N: Clone + Ord> Partition<N> {
    /// Adds the lists of the sealed replicas to that of a keeper that joins, and takes over their
    /// promises. Store the list, too.
    pub fn succeed(&mut self, succession: Succession<N>) -> Unsynced {
        if self.epoch <= succession.epoch {
            let is_majority = succession.replicas.is_some_and(|all| all < 2 * succession.answers);
            let list = self.list.get_or_insert_default();
            list.add(succession.nodes);
            list.answered.clear();
            list.is_closed = is_majority && !succession.has_open_list;
        }
        self.promise(succession.promise)
    }
}
