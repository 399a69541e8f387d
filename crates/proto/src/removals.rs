//! The nodes that a history has removed or replaced, and histories that must stay apart.

use std::collections::BTreeSet;

use dynkv_ring::{Change, Entry, History, NodeId};

/// Tells an operator how to save the writes that only a removed node has.
pub const SAVE_STRANDED: &str = "run `dyn export BUCKET --from DATA_DIR > FILE` for each removed node, and `dyn import FILE --bucket NEW_BUCKET`, because an import into the same bucket could bring deleted keys back";

/// The removals and replacements in a history, each with the node that has accepted it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removals(BTreeSet<Removal>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Removal {
    node: NodeId,
    issuer: NodeId,
}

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
        let removal = |it| Some(Removal { node: Removals::node_of(it)?, issuer: it.issuer() });
        Removals(history.entries().filter_map(removal).collect())
    }

    /// The removed nodes.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().map(|removal| removal.node).collect()
    }

    /// Adds the removals of another history, which must be whole.
    ///
    /// # Errors
    /// If each side has a removal that the other lacks, from an issuer that the other has removed.
    /// Nothing is added then.
    pub fn merge(&mut self, other: &Removals) -> Result<(), Split> {
        let (ours, theirs) = (self.nodes(), other.nodes());
        let defies = |side: &Removals, removed: &BTreeSet<NodeId>| {
            side.0.iter().any(|it| removed.contains(&it.issuer) && !removed.contains(&it.node))
        };
        if defies(self, &theirs) && defies(other, &ours) {
            return Err(Split { here: &ours - &theirs, there: &theirs - &ours });
        }
        self.0.extend(&other.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `ab`, the node a has removed b.
    fn removals(text: &str) -> Removals {
        let removal =
            |it: &str| Removal { issuer: it[..1].parse().unwrap(), node: it[1..].parse().unwrap() };
        Removals(text.split_whitespace().map(removal).collect())
    }

    #[test]
    fn only_sides_that_removed_each_other_stay_apart() {
        for (one, other, is_split, case) in [
            ("ax ay", "xa xb", true, "one plan on each side"),
            ("ax by", "ya xb", true, "a plan for each node"),
            ("ax", "yb", false, "both issuers stay"),
            ("ax", "xb", false, "one issuer stays"),
            ("ab", "ab ca", false, "an issuer is removed later"),
            ("aa", "xx", false, "nodes accept their own removals"),
            ("ax", "ax xa", false, "release 0.1.4 has merged both sides"),
            ("ax ba", "xa", false, "one side has also made the removals of the other"),
        ] {
            for (ours, theirs) in [(one, other), (other, one)] {
                let mut merged = removals(ours);
                assert_eq!(merged.merge(&removals(theirs)).is_err(), is_split, "{case}");
                let added = if is_split { "" } else { theirs };
                assert_eq!(merged, removals(&format!("{ours} {added}")), "{case}");
            }
        }
    }
}
