//! Keeps removed nodes out, and remembers those that have run since their removal.
//!
//! See `docs/internals/protocols/removed-nodes.md`.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_proto::{Holder, Removals, Split, Warning, WarningKind};
use dynkv_ring::{Change, Entry, History, NodeId};
use dynkv_store::{Apply, Durability, Space, Storage};
use dynkv_vclock::HybridTime;
use tokio::time::Instant;

use crate::cluster::{Cluster, notes};

/// The key of the note of [`Removed::heard`].
const HEARD: Bytes = Bytes::from_static(b"removed-heard");

/// A split is reported for this long after the other side has last answered.
const SPLIT_REPORTED: Duration = Duration::from_secs(30);

/// Nodes that were removed within this time of each other may have been cut off together.
const TOGETHER_MS: u64 = 24 * 3_600_000;

/// Whether `entry` makes `node` a member.
pub(crate) fn is_join_of(entry: &Entry, node: NodeId) -> bool {
    matches!(entry.change(), Change::Join(new) | Change::Replace { new, .. } if new.id == node)
}

/// What this node knows of removed nodes.
pub(super) struct Removed {
    /// The removals of all histories that this node has taken, also if they are not stored yet.
    pub(super) taken: Removals,
    /// The removed nodes that may have run since, and nodes that have joined only their side.
    heard: BTreeSet<NodeId>,
    split: Option<(Split, Instant)>,
}

impl Removed {
    pub(super) fn load(storage: &dyn Storage, history: &History) -> Removed {
        Removed { taken: Removals::fold(history), heard: notes::load(storage, &HEARD), split: None }
    }
}

impl Cluster {
    /// Whether this node exchanges no data with `node`, because that belongs to a removed side.
    pub(crate) fn excludes(&self, node: &NodeId) -> bool {
        let view = self.view.read();
        !view.removed.is_empty()
            && (view.removed.contains(node)
                || self.removed.lock().heard.contains(node)
                    && view.membership.member(node).is_none())
    }

    /// Notes that a node of a removed side runs. The nodes that were removed with it may have
    /// learned of their removal from it, and may have ended unheard.
    pub(crate) fn note_excluded(&self, node: NodeId) {
        let Removed { taken, heard, .. } = &mut *self.removed.lock();
        if heard.insert(node) {
            tracing::warn!(%node, "a removed node runs, and may have writes that the cluster lacks");
            let ms = |it: &NodeId| Some(HybridTime::from_u64(taken.time_of(it)?).wall_ms());
            heard.extend(taken.nodes().into_iter().filter(|it| {
                ms(it).zip(ms(&node)).is_some_and(|(a, b)| a.abs_diff(b) <= TOGETHER_MS)
            }));
            self.store_heard(notes::encode(heard));
        }
    }

    fn store_heard(&self, note: Bytes) {
        let apply: Apply = Box::new(move |tx| {
            tx.put(Space::Meta, HEARD, note);
            Box::new(|_| {})
        });
        if let Err(error) = self.storage.submit(Durability::Disk, apply) {
            tracing::warn!(%error, "the removed nodes that have run were not noted on the disk");
        }
    }

    /// Takes the side of the whole `history` of `sender`. Returns `false` instead if its new
    /// removals may come from a removed side: if it has a new entry of a removed node, and the
    /// sender cannot vouch for that. A sender can if it has been a member since before that
    /// removal, and its history has not removed it. A member that starts on an empty disk may have
    /// taken any history, so that of a split is refused from every sender.
    pub(crate) fn take_removals(&self, history: &History, sender: NodeId) -> bool {
        let view = self.view();
        let taken = &mut self.removed.lock().taken;
        let theirs = Removals::fold(history);
        if theirs.nodes().is_subset(&taken.nodes()) {
            return true;
        }
        let is_member = view.membership.member(&sender).is_some()
            && taken.time_of(&sender).is_none()
            && theirs.time_of(&sender).is_none();
        let joined = view.history.entries().find(|it| is_join_of(it, sender)).map(Entry::time);
        let new = history.entries().filter(|it| !view.history.contains(it));
        let first_removal = new.filter_map(|it| taken.time_of(&it.issuer())).min();
        let is_taken = first_removal.is_none()
            || is_member && joined < first_removal && Split::check(&view.history, history).is_ok();
        if is_taken {
            taken.add(history);
        }
        is_taken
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
