//! Compacts the large key spaces: a full level is merged into the next one.
//!
//! Invariant: of two entries for a key, the newer one is in the higher level. A merge keeps it,
//! because it takes two adjacent levels and holds the locks of both. Without the locks, level 1
//! could move into an empty level 2 just as another merge fills it.
//!
//! The engine merges two levels as a whole. If the disk lacks the room for that, the store merges
//! them [in parts](super::parts).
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
use lsm_tree::{
    Table,
    compaction::{MoveDown, PullDown},
};
use parking_lot::Mutex;

use crate::{
    Space,
    fjall::{
        draft::runs_of,
        engine::{Engine, join, spawn},
        health::Health,
        layout::LARGE,
        merge_hook::Hook,
        new_files::{NewFiles, Stopped},
        reader::Outlook,
        reserve::Budget,
    },
};

/// The lowest level. Only a merge into it removes the engine's tombstones.
pub(super) const LAST: usize = 6;

/// Level 0 is full with so many flushed tables.
const FLUSHES_MAX: usize = 6;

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

    /// The budget for the merge of a level, if that merge is due and may fit.
    fn due(&self, space: Space, level: usize) -> Option<Budget> {
        let (is_full, budget) = if level == 0 {
            // In the end, even deletes would wait for this merge.
            (self.engine.keyspace(space).l0_table_count() >= FLUSHES_MAX, Budget::Reserve)
        } else {
            (self.bytes(space, level) >= LEVEL_BYTES * GROWTH.pow(level as u32 - 1), Budget::Spare)
        };
        (is_full && self.room_of_level(level, budget) > 0).then_some(budget)
    }

    /// Merges a level into the next one. Returns whether the merge is done.
    ///
    /// `writes` gets the size of some input, and returns how much a merge of it may write.
    pub(super) fn sink(
        self: &Arc<Self>,
        space: Space,
        level: usize,
        budget: Budget,
        writes: impl Fn(u64) -> u64,
    ) -> bool {
        let tree = &self.engine.keyspace(space).tree;
        // The lower lock first: it may be held for minutes.
        self.merge(space, &[level + 1, level], || {
            if self.room_of_level(level, budget) == 0 {
                return Ok(false);
            }
            let unused = self.engine.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            let from = level as u8;
            let to = from + 1;
            if self.can_move(space, level) {
                tree.compact(Arc::new(MoveDown(from, to)), unused)?;
                return Ok(true);
            }
            let bytes = self.input_bytes(space, level);
            if !self.fits_as_a_whole(level, bytes, budget) {
                return self.sink_in_parts(space, level, budget, writes);
            }
            let _promise = self.promise(bytes);
            self.hook(space, budget)
                .during(|| tree.compact(Arc::new(PullDown(from, to)), unused))?;
            // An idle store would keep the old files.
            if level > 1 || !self.has_free(bytes, Budget::Spare) {
                self.engine.release_old_versions()?;
            }
            Ok(true)
        })
    }

    /// Moves `bytes` of live values out of these blob files. Only the last level may point to them.
    /// Returns whether there was room.
    pub(super) fn empty_blob_files(
        self: &Arc<Self>,
        emptied: &BTreeSet<u64>,
        bytes: u64,
        budget: Budget,
    ) -> bool {
        let tree = &self.engine.records.tree;
        let bytes = bytes + self.bytes(Space::Records, LAST);
        if !self.fits_as_a_whole(LAST, bytes, budget) {
            // If the list is unreadable, the merge reports that.
            let has_pointers = |table: &Table| {
                table.list_blob_file_references().map_or(true, |files| {
                    files.into_iter().flatten().any(|it| emptied.contains(&it.blob_file_id))
                })
            };
            return self.renew(Space::Records, emptied, budget, has_pointers);
        }
        self.merge(Space::Records, &[LAST], || {
            let _promise = self.promise(bytes);
            let unused = self.engine.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            self.hook(Space::Records, budget)
                .emptying(runs_of(tree)[LAST].concat(), emptied.clone())
                .during(|| tree.compact(Arc::new(PullDown(LAST as u8, LAST as u8)), unused))?;
            Ok(true)
        })
    }

    /// Runs a merge with the locks of these levels. Returns whether the merge is done. After an
    /// error of the disk or the engine, the store has failed.
    pub(super) fn merge(
        &self,
        space: Space,
        levels: &[usize],
        merge: impl FnOnce() -> fjall::Result<bool>,
    ) -> bool {
        let locked = || {
            let _locked =
                Vec::from_iter(levels.iter().map(|it| self.locks[space as usize][*it].lock()));
            if self.has_ended() { Ok(false) } else { merge() }
        };
        let merged = catch_unwind(AssertUnwindSafe(|| self.clean_up(space, locked())));
        if let Ok(Ok(is_done)) = merged {
            return is_done;
        }
        if !self.has_ended() {
            tracing::error!(?merged, "a compaction has failed");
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
            let _promise = self.promise(bytes);
            self.hook(space, budget).during(|| self.engine.keyspace(space).major_compact())
        };
        if let Err(error) = &merged
            && is_disk_full(error)
        {
            self.remove_unfinished(space);
        }
        self.clean_up(space, merged.map(|()| true))
    }

    fn hook(self: &Arc<Self>, space: Space, budget: Budget) -> Hook {
        Hook::new(self.new_files(space, budget), self.outlook.clone())
    }

    pub(super) fn new_files(self: &Arc<Self>, space: Space, budget: Budget) -> NewFiles {
        let levels = self.clone();
        let must_stop = move || levels.has_ended() || !levels.has_free(0, budget);
        NewFiles::new(&self.engine.keyspace(space).tree, self.health.clone(), must_stop)
    }

    pub(super) fn promise(&self, bytes: u64) -> Promise<'_> {
        self.promised_bytes.fetch_add(bytes, Ordering::Relaxed);
        Promise { promised_bytes: &self.promised_bytes, bytes }
    }

    /// Removes the files of a stopped merge, which then only counts as not done.
    fn clean_up(&self, space: Space, merged: fjall::Result<bool>) -> fjall::Result<bool> {
        if !merged.as_ref().is_err_and(Stopped::has_caused) {
            return merged;
        }
        if !self.has_ended() {
            tracing::warn!(
                "a merge has stopped, because the disk lacks room or its tables have moved"
            );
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
pub(super) struct Promise<'a> {
    promised_bytes: &'a AtomicU64,
    bytes: u64,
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
                        levels.sink(space, level, budget, |all| all);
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
