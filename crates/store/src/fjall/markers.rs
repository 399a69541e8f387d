//! Decides when the engine's delete markers are worth a merge of all levels.
//!
//! A scan steps over each marker in its range, and only a merge into the last level removes them.
//! The engine does not count these steps, so their time stands for them: once scans have lost about
//! as much time as the merge takes, the merge is the cheaper way.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use fjall::AbstractTree;

use crate::{Overlay, Space, fjall::engine::Engine};

/// Fewer markers are not worth the syncs of a merge.
const MARKERS_MIN: u64 = 256;

/// The most time that a scan takes for an entry that it returns, or for a marker.
const STEP_NS: u64 = 3_000;

/// About the time of a merge: for its syncs, and for each entry.
const MERGE_NS: u64 = 20_000_000;
const MERGE_ENTRY_NS: u64 = 500;

/// The markers of one key space, since its last merge of all levels.
#[derive(Default)]
struct OfSpace {
    /// There are at most this many.
    count: AtomicU64,
    lost_ns: AtomicU64,
}

/// The markers of all key spaces.
pub(super) struct Markers([OfSpace; Space::ALL.len()]);

impl Markers {
    pub(super) fn load(engine: &Engine) -> Markers {
        Markers(Space::ALL.map(|space| {
            let tree = &engine.keyspace(space).tree;
            let in_tables: u64 =
                tree.current_version().iter_tables().map(|it| it.metadata.item_count).sum();
            // Any entry that the start has read from a journal may be a marker.
            let in_memory = (tree.approximate_len() as u64).saturating_sub(in_tables);
            let count = AtomicU64::new(tree.tombstone_count() + in_memory);
            OfSpace { count, ..OfSpace::default() }
        }))
    }

    fn of(&self, space: Space) -> &OfSpace {
        &self.0[space as usize]
    }

    /// Counts the deletes of a batch.
    pub(super) fn add(&self, overlay: &Overlay) {
        for ((space, _), _) in overlay.iter().filter(|(_, value)| value.is_none()) {
            self.of(*space).count.fetch_add(1, Relaxed);
        }
    }

    /// Wraps the iterator of a scan, and notes the time that it loses.
    pub(super) fn timed<I: Iterator>(
        &self,
        space: Space,
        mut entries: I,
    ) -> impl Iterator<Item = I::Item> {
        let OfSpace { count, lost_ns } = self.of(space);
        let markers = count.load(Relaxed);
        std::iter::from_fn(move || {
            let begun = (markers >= MARKERS_MIN).then(Instant::now);
            let entry = entries.next();
            let took = begun.map_or(Duration::ZERO, |begun| begun.elapsed());
            if let Some(lost @ 1..) = (took.as_nanos() as u64).checked_sub(STEP_NS) {
                lost_ns.fetch_add(lost.min(markers * STEP_NS), Relaxed);
            }
            entry
        })
    }

    pub(super) fn are_worth_a_merge(&self, engine: &Engine, space: Space) -> bool {
        let entries = engine.keyspace(space).approximate_len() as u64;
        self.of(space).lost_ns.load(Relaxed) >= MERGE_NS + entries * MERGE_ENTRY_NS
    }

    /// Counts the markers that a merge has not removed.
    pub(super) fn note_left(&self, space: Space, markers: u64) {
        self.of(space).count.fetch_max(markers, Relaxed);
    }

    /// To be called before the flush with which a merge of all levels begins.
    pub(super) fn forget(&self, space: Space) {
        self.of(space).count.store(0, Relaxed);
        self.of(space).lost_ns.store(0, Relaxed);
    }
}
