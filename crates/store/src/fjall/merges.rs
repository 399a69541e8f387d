//! Compacts the large key spaces: a full level is merged into the next one, as a whole.
//!
//! Invariant: of two entries for a key, the newer one is in the higher level. A merge keeps it,
//! because it takes all tables of two adjacent levels and holds the locks of both. Without the
//! locks, level 1 could move into an empty level 2 just as another merge fills it.
//!
//! Each merge has a thread of its own, so a long one delays neither flushes nor short ones.

use std::{
    collections::BTreeSet,
    io,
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
        health::{Budget, Health},
        layout::LARGE,
        merge_hook::{Hook, Stopped},
        reader::Outlook,
    },
};

const LOG_TARGET: &str = "dynkv_node::storage::fjall::merges";

/// The lowest level. Only a merge into it removes the engine's tombstones.
pub(super) const LAST: usize = 6;

/// Level 0 is full with so many flushed tables.
pub(super) const FLUSHES_MAX: usize = 6;

/// Level 1 is full at this size, and each further level at [`GROWTH`] times that of the last.
const LEVEL_BYTES: u64 = 24 * 1024 * 1024;
const GROWTH: u64 = 5;

/// How long to wait for the end of a compaction that the engine has begun.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(60);

/// The levels of a store.
pub(super) struct Levels {
    pub(super) engine: Engine,
    pub(super) directory: PathBuf,
    pub(super) health: Arc<Health>,
    pub(super) outlook: Arc<Outlook>,
    locks: [[Mutex<()>; LAST + 1]; Space::ALL.len()],
    /// The disk space that running merges may need.
    pub(super) promised_bytes: AtomicU64,
    stopping: AtomicBool,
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

    /// Whether this module compacts the key space, and not the engine.
    pub(super) fn has_own_merges(&self, space: Space) -> bool {
        self.engine.has_blobs() && LARGE.contains(&space)
    }

    /// Whether the level can become the next one without being written again.
    fn can_move(&self, space: Space, level: usize) -> bool {
        (1..LAST - 1).contains(&level) && self.bytes(space, level + 1) == 0
    }

    /// The size of the tables that [`sink`](Levels::sink) would read.
    pub(super) fn input_bytes(&self, space: Space, level: usize) -> u64 {
        if self.can_move(space, level) {
            return 0;
        }
        self.bytes(space, level) + self.bytes(space, level + 1)
    }

    /// The budget for the merge of a level, if that merge is due and fits.
    fn due(&self, space: Space, level: usize) -> Option<Budget> {
        if level > 0 {
            let is_full = self.bytes(space, level) >= LEVEL_BYTES * GROWTH.pow(level as u32 - 1);
            let is_due = is_full && self.fits(self.input_bytes(space, level), Budget::Spare);
            return is_due.then_some(Budget::Spare);
        }
        let fits = || self.has_free(self.input_bytes(space, 0), Budget::Reserve);
        (self.is_urgent(space) && fits()).then_some(Budget::Reserve)
    }

    /// Merges a level into the next one, and moves live values out of the blob files `emptied`.
    ///
    /// `writes` gets the size of the input, and returns how much the merge may write. Returns
    /// whether the merge is done. After an error of the disk or the engine, the store has failed.
    pub(super) fn sink(
        self: &Arc<Self>,
        space: Space,
        level: usize,
        emptied: BTreeSet<u64>,
        budget: Budget,
        writes: impl FnOnce(u64) -> u64,
    ) -> bool {
        let tree = &self.engine.keyspace(space).tree;
        let merge = || {
            // The lower lock first: it may be held for minutes.
            let locks = &self.locks[space as usize];
            let _locked = (locks[level + 1].lock(), locks[level].lock());
            let bytes = writes(self.input_bytes(space, level));
            // Writes wait for merges of level 0, so these do not give way to longer ones.
            let fits =
                if level == 0 { self.has_free(bytes, budget) } else { self.fits(bytes, budget) };
            if self.has_ended() || !fits {
                return Ok(false);
            }
            let unused = self.engine.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            let from = level as u8;
            let to = from + 1;
            if self.can_move(space, level) {
                tree.compact(Arc::new(MoveDown(from, to)), unused)?;
                return Ok(true);
            }
            let _promise = Promise::new(&self.promised_bytes, bytes);
            self.hook(space, level + 1, emptied, budget)
                .during(|| tree.compact(Arc::new(PullDown(from, to)), unused))?;
            // An idle store would keep the old files.
            if level > 1 || !self.has_free(bytes, Budget::Spare) {
                self.engine.release_old_versions()?;
            }
            Ok(true)
        };
        let merged = catch_unwind(AssertUnwindSafe(|| self.clean_up(space, merge())));
        if let Ok(Ok(is_done)) = merged {
            return is_done;
        }
        if !self.has_ended() {
            tracing::error!(target: LOG_TARGET, ?merged, "a compaction has failed");
            // Any other error may stem from a bad block.
            let error = merged.ok().and_then(Result::err).filter(is_disk_full);
            drop(self.health.note(&self.directory, Err(error.unwrap_or(fjall::Error::Poisoned))));
        }
        false
    }

    /// Merges all levels of a key space that the engine compacts, into at most `bytes`. Returns
    /// whether the merge is done.
    pub(super) fn compact(
        self: &Arc<Self>,
        space: Space,
        bytes: u64,
        budget: Budget,
    ) -> fjall::Result<bool> {
        if self.has_ended() || !self.fits(bytes, budget) {
            return Ok(false);
        }
        let merged = {
            let _locked = self.locks[space as usize][LAST].lock();
            let _promise = Promise::new(&self.promised_bytes, bytes);
            self.hook(space, LAST, BTreeSet::new(), budget)
                .during(|| self.engine.keyspace(space).major_compact())
        };
        if let Err(error) = &merged
            && is_disk_full(error)
        {
            self.remove_unfinished(space);
        }
        self.clean_up(space, merged.map(|()| true))
    }

    fn hook(
        self: &Arc<Self>,
        space: Space,
        level: usize,
        emptied: BTreeSet<u64>,
        budget: Budget,
    ) -> Hook {
        let levels = self.clone();
        let must_stop = move || levels.has_ended() || !levels.has_free(0, budget);
        Hook::new(
            &self.engine.keyspace(space).tree,
            level,
            emptied,
            must_stop,
            self.outlook.clone(),
        )
    }

    /// Removes the files of a stopped merge, which then only counts as not done.
    fn clean_up(&self, space: Space, merged: fjall::Result<bool>) -> fjall::Result<bool> {
        if !merged.as_ref().is_err_and(Stopped::has_caused) {
            return merged;
        }
        if !self.has_ended() {
            tracing::warn!(target: LOG_TARGET, "a merge has stopped, to leave room for deletes");
            self.remove_unfinished(space);
        }
        Ok(false)
    }

    /// Waits until each merge and flush of the key space that is running now has ended.
    pub(super) fn wait_for_writers(&self, space: Space) -> io::Result<()> {
        for lock in &self.locks[space as usize] {
            drop(lock.lock());
        }
        drop(self.engine.keyspace(space).tree.get_flush_lock());
        if self.has_own_merges(space) {
            return Ok(());
        }
        // The engine has one worker, so the next compaction that ends is the present one.
        let database = &self.engine.database;
        let completed = database.compactions_completed();
        let until = Instant::now() + ENGINE_TIMEOUT;
        while database.active_compactions() > 0 && database.compactions_completed() == completed {
            if Instant::now() >= until {
                return Err(io::Error::other("the engine is still compacting"));
            }
            sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

fn is_disk_full(error: &fjall::Error) -> bool {
    let (fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error))) = error
    else {
        return false;
    };
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Counts the output of a merge as promised while the merge runs.
struct Promise<'a> {
    promised_bytes: &'a AtomicU64,
    bytes: u64,
}

impl Promise<'_> {
    fn new(promised_bytes: &AtomicU64, bytes: u64) -> Promise<'_> {
        promised_bytes.fetch_add(bytes, Ordering::Relaxed);
        Promise { promised_bytes, bytes }
    }
}

impl Drop for Promise<'_> {
    fn drop(&mut self) {
        self.promised_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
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
                    && let Some(budget) = self.levels.due(space, level)
                {
                    let levels = self.levels.clone();
                    let merge = move || {
                        levels.sink(space, level, BTreeSet::new(), budget, |all| all);
                    };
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
