//! Strikes former keepers off a list, and closes an open one.

use std::collections::BTreeSet;

use crate::{List, Partition, Roster, Round, Unsynced};

/// Counts the answers of the [awaited](Partition::awaited) nodes, in a copy of the list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RollCall<N> {
    list: List<N>,
    /// The latest promise of the nodes that were struck off.
    promise: Round,
}

impl<N: Clone + Ord> RollCall<N> {
    /// Counts the [denial](Partition::denial) of a node, or its answer without one. That node must
    /// know the same members, and its `disk` must not be one that is being refilled.
    pub fn count(&mut self, node: N, disk: Option<u64>, denial: Option<Round>) {
        self.list.answered.insert((node.clone(), disk));
        match denial {
            Some(promise) => {
                self.list.nodes.remove(&node);
                self.promise = self.promise.max(promise);
            }
            None => _ = self.list.nodes.insert(node),
        }
    }

    /// Adds the `wanted` nodes, and closes the list if each member has answered with its disk.
    pub fn close(&mut self, wanted: BTreeSet<N>, roster: &impl Roster<N>) {
        self.list.nodes.extend(wanted);
        self.list.nodes.retain(|node| !roster.has_departed(node));
        if self.list.unanswered(roster).next().is_none() {
            self.list.is_closed = true;
            self.list.answered.clear();
        }
    }

    /// The list as the answers so far would leave it.
    pub fn list(&self) -> &List<N> {
        &self.list
    }
}

impl<N: Clone + Ord> Partition<N> {
    /// To be called before the node asks.
    pub fn begin_roll_call(&self) -> RollCall<N> {
        RollCall { list: self.list().cloned().unwrap_or_default(), promise: Round::default() }
    }

    /// The answer to a roll call: the node's promise, if it denies being a keeper.
    pub fn denial(&self) -> Option<Round> {
        self.role.is_none().then(|| self.promised())
    }

    /// Whether the end of this roll call is worth a transaction.
    pub fn is_changed_by(&self, call: &RollCall<N>) -> bool {
        call.list != *self.list().unwrap_or(&List::default())
    }

    /// Takes over the list and the promises of a [closed](RollCall::close) roll call. Store the
    /// list, too.
    pub fn end_roll_call(&mut self, call: RollCall<N>) -> Unsynced {
        let list = self.list.get_or_insert_default();
        // A node may have enrolled again since its denial.
        if list.uses == call.list.uses {
            **list = call.list;
        }
        self.promise(call.promise)
    }
}
