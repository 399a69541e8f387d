//! Compacts the large key spaces: a full level is merged into the next one, as a whole.
//!
//! Invariant: of two entries for a key, the newer one is in the higher level. A merge keeps it,
//! because it takes all tables of two adjacent levels and holds the locks of both. Without the
//! locks, level 1 could move into an empty level 2 just as another merge fills it.
//!
//! Each merge has a thread of its own, so a long one delays neither flushes nor short ones.

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{JoinHandle, sleep},
    time::{Duration, Instant},
};

use fjall::AbstractTree;
use lsm_tree::compaction::{MoveDown, PullDown};
use parking_lot::Mutex;

use crate::{
    Space,
    fjall::{
        engine::{Engine, join, spawn},
        health::Health,
        layout::LARGE,
        merge_hook::Hook,
        reader::Outlook,
    },
};

const LOG_TARGET: &str = "dynkv_node::storage::fjall::merges";

/// The lowest level. Only a merge into it removes the engine's tombstones.
pub(super) const LAST: usize = 6;

/// Level 0 is full with so many flushed tables.
const FLUSHES_MAX: usize = 6;

/// Level 1 is full at this size, and each further level at [`GROWTH`] times that of the last.
const LEVEL_BYTES: u64 = 24 * 1024 * 1024;
const GROWTH: u64 = 5;

/// The levels of a store.
pub(super) struct Levels {
    pub(super) engine: Engine,
    pub(super) directory: PathBuf,
    pub(super) health: Arc<Health>,
    pub(super) outlook: Arc<Outlook>,
    locks: [[Mutex<()>; LAST + 1]; Space::ALL.len()],
    /// The disk space that running merges may need.
    promised_bytes: AtomicU64,
    stopping: Arc<AtomicBool>,
}

impl Levels {
    pub(super) fn new(
        engine: Engine,
        directory: PathBuf,
        health: Arc<Health>,
        outlook: Arc<Outlook>,
    ) -> Arc<Levels> {
        let (locks, promised_bytes, stopping) = Default::default();
        Arc::new(Levels { engine, directory, health, outlook, locks, promised_bytes, stopping })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.stopping.load(Ordering::Relaxed) || self.health.has_failed()
    }

    /// Waits until the sealed memtables of these key spaces are written to files.
    pub(super) fn wait_for_flushes(&self, spaces: &[Space], timeout: Duration) {
        let until = Instant::now() + timeout;
        while spaces.iter().any(|space| self.engine.keyspace(*space).sealed_memtable_count() > 0)
            && !self.has_ended()
            && Instant::now() < until
        {
            sleep(Duration::from_millis(10));
        }
    }

    pub(super) fn bytes(&self, space: Space, level: usize) -> u64 {
        let version = self.engine.keyspace(space).tree.current_version();
        version.level(level).expect("a tree has all levels").size()
    }

    /// The space for another merge. Its files are complete before the old ones are deleted.
    pub(super) fn room(&self) -> u64 {
        (self.health.free_bytes() / 10 * 9)
            .saturating_sub(self.promised_bytes.load(Ordering::Relaxed))
    }

    fn is_due(&self, space: Space, level: usize) -> bool {
        if level == 0 {
            return self.engine.keyspace(space).l0_table_count() >= FLUSHES_MAX;
        }
        let bytes = self.bytes(space, level);
        bytes >= LEVEL_BYTES * GROWTH.pow(level as u32 - 1)
            && bytes + self.bytes(space, level + 1) <= self.room()
    }

    /// Merges a level into the next one, and moves live values out of the blob files `emptied`.
    ///
    /// `writes` gets the size of both levels, and returns how much the merge may write. Returns
    /// whether the merge has run. If it fails, the store has failed.
    pub(super) fn sink(
        &self,
        space: Space,
        level: usize,
        emptied: BTreeSet<u64>,
        writes: impl FnOnce(u64) -> u64,
    ) -> bool {
        // The lower lock first: it may be held for minutes.
        let locks = &self.locks[space as usize];
        let _locked = (locks[level + 1].lock(), locks[level].lock());
        let below = self.bytes(space, level + 1);
        let bytes = writes(self.bytes(space, level) + below);
        // Without merges of level 0, even deletes would stop.
        if self.has_ended() || level > 0 && bytes > self.room() {
            return false;
        }
        let tree = &self.engine.keyspace(space).tree;
        let unused = self.engine.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let (from, to) = (level as u8, level as u8 + 1);
        self.promised_bytes.fetch_add(bytes, Ordering::Relaxed);
        let merged = catch_unwind(AssertUnwindSafe(|| {
            if below == 0 && (1..LAST - 1).contains(&level) {
                return Ok(tree.compact(Arc::new(MoveDown(from, to)), unused)?);
            }
            Hook::new(tree, level + 1, emptied, self.stopping.clone(), self.outlook.clone())
                .during(|| tree.compact(Arc::new(PullDown(from, to)), unused))?;
            // An idle store would keep the old files.
            if level > 1 { self.engine.release_old_versions() } else { Ok(()) }
        }));
        self.promised_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let is_done = matches!(merged, Ok(Ok(())));
        if !is_done && !self.has_ended() {
            tracing::error!(target: LOG_TARGET, ?merged, "a compaction has failed");
            drop(self.health.note(&self.directory, Err(fjall::Error::Poisoned)));
        }
        is_done
    }
}

/// The threads that merge full levels.
pub(super) struct Merges {
    levels: Arc<Levels>,
    running: [[Option<JoinHandle<()>>; LAST]; LARGE.len()],
}

impl Merges {
    pub(super) fn new(levels: Arc<Levels>) -> Merges {
        Merges { levels, running: Default::default() }
    }

    pub(super) fn start_due(&mut self) {
        if !self.levels.engine.has_blobs() || self.levels.has_ended() {
            return;
        }
        for (space, running) in LARGE.into_iter().zip(&mut self.running) {
            for (level, thread) in running.iter_mut().enumerate() {
                if thread.as_ref().is_none_or(JoinHandle::is_finished)
                    && self.levels.is_due(space, level)
                {
                    let levels = self.levels.clone();
                    let merge = move || _ = levels.sink(space, level, BTreeSet::new(), |all| all);
                    *thread = spawn("dynkv-merge", merge).ok();
                }
            }
        }
    }

    /// Abandons all merges. The next start removes their files.
    pub(super) fn stop(self) {
        self.levels.stopping.store(true, Ordering::Relaxed);
        self.running.into_iter().flatten().flatten().for_each(join);
    }
}
