//! Keeps removed nodes out, and remembers those that have run since their removal.
//!
//! See `docs/protocols/removed-nodes.md`.

use std::{collections::BTreeSet, time::Duration};

use dynkv_proto::{Holder, Removals, Split, Warning, WarningKind};
use dynkv_ring::{History, NodeId};
use tokio::time::Instant;

use crate::{
    cluster::Cluster,
    planted::{self, Bug},
};

/// A split is reported for this long after the other side has last answered.
const SPLIT_REPORTED: Duration = Duration::from_secs(30);

/// What this run knows of removed nodes.
#[derive(Default)]
pub(super) struct Removed {
    /// The removals of all histories that this node has taken, also if they are not stored yet.
    taken: Removals,
    /// The removed nodes that have run since, and nodes that have joined only their side.
    heard: BTreeSet<NodeId>,
    split: Option<(Split, Instant)>,
}

impl Removed {
    pub(super) fn new(history: &History) -> Removed {
        Removed { taken: Removals::fold(history), ..Removed::default() }
    }

    /// Takes the side of the first history that this node stores.
    pub(super) fn follow(&mut self, history: &History) {
        if self.taken == Removals::default() {
            self.taken = Removals::fold(history);
        }
    }
}

impl Cluster {
    /// Whether this node exchanges no data with `node`, because that belongs to a removed side.
    pub(crate) fn excludes(&self, node: &NodeId) -> bool {
        let view = self.view.read();
        !view.removed.is_empty()
            && !planted::is(Bug::RemovedNodesAccepted)
            && (view.removed.contains(node)
                || self.removed.lock().heard.contains(node)
                    && view.membership.member(node).is_none())
    }

    /// Notes that a node of a removed side runs.
    pub(crate) fn note_excluded(&self, node: NodeId) {
        if self.removed.lock().heard.insert(node) {
            tracing::warn!(%node, "a removed node runs, and may have writes that the cluster lacks");
        }
    }

    /// Takes the side of `history`, unless this node is on the other side of a split.
    pub(crate) fn take_removals(&self, history: &History) -> Result<(), Split> {
        let theirs = Removals::fold(history);
        let merged = self.removed.lock().taken.merge(&theirs);
        match planted::is(Bug::SplitSidesMerged) {
            true => Ok(()),
            false => merged.inspect_err(|split| self.note_split(split.clone())),
        }
    }

    pub(crate) fn note_split(&self, split: Split) {
        let before = self.removed.lock().split.replace((split.clone(), Instant::now()));
        if before.is_none_or(|(before, _)| before != split) {
            tracing::error!("{split}: see `dyn diag`");
        }
    }

    /// Warns of a split, and of stranded writes until an operator has given them up.
    pub(crate) fn removal_warnings(&self) -> Vec<Warning> {
        let view = self.view();
        let removed = self.removed.lock();
        let split = removed.split.iter().filter(|(_, at)| at.elapsed() < SPLIT_REPORTED);
        let split = split.map(|(split, _)| Warning::new(WarningKind::Split, split.to_string()));
        let stranded = Vec::from_iter(removed.heard.iter().copied().filter(|&node| {
            view.membership.member(&node).is_none()
                && !view.recoveries.is_given_up(&Holder { node, disk: Holder::FIRST_DISK })
        }));
        split.chain(Warning::of_stranded(&stranded)).collect()
    }
}
