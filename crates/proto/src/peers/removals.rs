//! The nodes that a history has removed or replaced, and histories that must stay apart.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_ring::{Change, Entry, History, Membership, NodeId};

/// Tells an operator how to save the writes that only a removed node has.
pub const SAVE_STRANDED: &str = "run `dyn export BUCKET --from NODE_DIR > FILE` and `dyn import FILE --bucket NEW_BUCKET` with another new bucket for each removed node. An import skips keys that exist, and could bring deleted keys back";

/// The removed and replaced nodes of a history, each with the time of its first such entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removals(BTreeMap<NodeId, u64>);

/// Two sides of a cluster have removed each other. The union of their histories would stop both.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is split: this side has removed {}, and the other side has removed {}",
    names(.here),
    names(.there)
)]
#[non_exhaustive]
pub struct Split {
    /// The nodes that only this side has removed.
    pub here: BTreeSet<NodeId>,
    /// The nodes that only the other side has removed.
    pub there: BTreeSet<NodeId>,
}

fn names(nodes: &BTreeSet<NodeId>) -> String {
    Vec::from_iter(nodes.iter().map(NodeId::as_str)).join(", ")
}

impl Split {
    /// Compares two whole histories.
    ///
    /// # Errors
    /// If each has a removal that the other lacks, and no node is a member of both.
    pub fn check(ours: &History, theirs: &History) -> Result<(), Split> {
        let [one, other] = [ours, theirs].map(|it| Removals::fold(it).nodes());
        let (here, there) = (&one - &other, &other - &one);
        if here.is_empty() || there.is_empty() {
            return Ok(());
        }
        let [one, other] = [ours, theirs].map(Membership::fold);
        let is_shared = one.members().any(|it| other.member(&it.member.id).is_some());
        if is_shared { Ok(()) } else { Err(Split { here, there }) }
    }
}

impl Removals {
    /// The node that an entry removes or replaces.
    pub fn node_of(entry: &Entry) -> Option<NodeId> {
        match entry.change() {
            Change::Remove(node) | Change::Replace { old: node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Collects the removals in `history`.
    pub fn fold(history: &History) -> Removals {
        let mut removals = Removals::default();
        removals.add(history);
        removals
    }

    /// Adds the removals in `history`.
    pub fn add(&mut self, history: &History) {
        for entry in history.entries() {
            if let Some(node) = Removals::node_of(entry) {
                self.0.entry(node).or_insert(entry.time());
            }
        }
    }

    /// The removed nodes.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.keys().copied().collect()
    }

    /// The time of the entry that has removed `node`.
    pub fn time_of(&self, node: &NodeId) -> Option<u64> {
        self.0.get(node).copied()
    }
}
