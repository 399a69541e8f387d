//! Returns the space of deleted and overwritten values.
//!
//! A sweep merges all levels, which shows how much of each blob file is stale. Then it copies the
//! live values out of the stalest files, a part of the store at a time.

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use fjall::{AbstractTree, Keyspace};
use lsm_tree::blob_tree::FragmentationMap;

use crate::{
    Purpose, Space,
    fjall::{
        engine::{join, journal_bytes, spawn},
        journal_limit::{ONE_JOURNAL_BYTES, release_oldest},
        layout::LARGE,
        live::LiveBytes,
        merges::{LAST, Levels},
    },
};

const LOG_TARGET: &str = "dynkv_node::storage::fjall::reclaim";

const MIB: u64 = 1024 * 1024;

/// How often the sizes are compared.
const PERIOD: Duration = Duration::from_secs(10);

/// The least space that is worth a sweep, usually and while the disk is nearly full.
const DEAD_BYTES_MIN: u64 = 64 * MIB;
const DEAD_BYTES_MIN_IF_FULL: u64 = 4 * MIB;

/// How stale a blob file must be to be rewritten, usually and while the disk is nearly full.
const STALE_PERCENT: u64 = 25;
const STALE_PERCENT_IF_FULL: u64 = 5;

/// A pass copies at most this part of the live data, which bounds its need for space.
const PASSES: u64 = 6;

/// Where the engine compacts by itself, larger key spaces are left to it. It writes no other files
/// during a full compaction, so the node would have to wait for its end.
const FILE_BYTES_MAX: u64 = 16 * 1024 * MIB;

/// How long to wait until memtables are written to files.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Reclaimer {
    store: Arc<Store>,
    next: Instant,
    running: Option<JoinHandle<()>>,
    /// The live bytes at the latest comparison, and the most since the latest sweep began.
    live_bytes: u64,
    peak_bytes: u64,
}

/// What a sweep needs, on the monitor's thread and on its own.
pub(super) struct Store {
    levels: Arc<Levels>,
    live: Arc<LiveBytes>,
    /// What the latest sweep could not remove, such as the current journal.
    left_bytes: AtomicU64,
}

impl Reclaimer {
    pub(super) fn new(store: Arc<Store>) -> Reclaimer {
        Reclaimer {
            store,
            next: Instant::now() + PERIOD,
            running: None,
            live_bytes: 0,
            peak_bytes: 0,
        }
    }

    /// Starts a sweep if it is worth its writes. Does nothing while one is running.
    pub(super) fn reclaim_if_useful(&mut self) {
        let is_running = self.running.as_ref().is_some_and(|running| !running.is_finished());
        if Instant::now() < self.next || is_running {
            return;
        }
        self.next = Instant::now() + PERIOD;
        let live = self.store.live.get();
        let has_shrunk = live == self.live_bytes && live < self.peak_bytes;
        (self.live_bytes, self.peak_bytes) = (live, live.max(self.peak_bytes));
        if !self.store.is_worth_sweeping(has_shrunk) {
            return;
        }
        self.peak_bytes = live;
        let store = self.store.clone();
        // On a thread of its own, because the disk must be observed meanwhile.
        self.running = spawn("dynkv-compact", move || {
            if let Err(error) = store.sweep() {
                tracing::warn!(target: LOG_TARGET, ?error, "the space of deleted values was not returned");
            }
        })
        .ok();
    }

    /// Waits for a sweep in progress.
    pub(super) fn stop(self) {
        self.running.into_iter().for_each(join);
    }
}

impl Store {
    pub(super) fn new(levels: Arc<Levels>, live: Arc<LiveBytes>) -> Arc<Store> {
        Arc::new(Store { levels, live, left_bytes: AtomicU64::new(0) })
    }

    fn is_full(&self) -> bool {
        self.levels.health.check_space(Purpose::NewValue).is_err()
    }

    fn dead_bytes(&self) -> u64 {
        let file_bytes: u64 = self.levels.engine.keyspaces().map(Keyspace::disk_space).sum();
        (file_bytes + journal_bytes(&self.levels.directory)).saturating_sub(self.live.get())
    }

    /// `has_shrunk`: whether the data has become less, and no longer changes. Then no later write
    /// would bring the dead bytes to the usual limit.
    fn is_worth_sweeping(&self, has_shrunk: bool) -> bool {
        let (live, dead) = (self.live.get(), self.dead_bytes());
        let (tolerated, worth) = match self.is_full() {
            true => (live / 20, DEAD_BYTES_MIN_IF_FULL.max(live / 100)),
            false if has_shrunk => (0, DEAD_BYTES_MIN.max(live / 10)),
            false => (live.min(live / 3 + 128 * MIB), DEAD_BYTES_MIN.max(live / 10)),
        };
        // The engine may have deleted a journal since.
        let left = self.left_bytes.fetch_min(dead, Ordering::Relaxed).min(dead);
        let Levels { engine, health, .. } = &*self.levels;
        let tables: u64 = (0..=LAST).map(|level| self.levels.bytes(Space::Records, level)).sum();
        dead >= left + worth
            && dead >= if engine.has_blobs() { tolerated } else { live }
            && self.levels.room() >= live.min(tables)
            && health.refuses_all().is_none()
    }

    pub(super) fn sweep(&self) -> fjall::Result<()> {
        let (levels, engine) = (&self.levels, &self.levels.engine);
        let replaced = self.live.replaced();
        // Memtables become files, so that the engine can delete their journals.
        engine.release_old_versions()?;
        engine.keyspaces().try_for_each(|keyspace| engine.seal(keyspace))?;
        levels.wait_for_flushes(&Space::ALL, FLUSH_TIMEOUT);
        release_oldest(levels, ONE_JOURNAL_BYTES)?;
        for space in LARGE.into_iter().take_while(|_| !levels.has_ended()) {
            if engine.has_blobs() {
                for level in (0..LAST).filter(|level| levels.bytes(space, *level) > 0) {
                    levels.sink(space, level, BTreeSet::new(), |all| all.min(self.live.get()));
                }
            } else if self.can_compact(space) {
                engine.keyspace(space).major_compact()?;
            }
        }
        if engine.has_blobs() {
            self.rewrite_blobs()?;
        }
        if self.can_compact(Space::Meta) {
            engine.meta.major_compact()?;
        }
        // Last, because they may need the room that the records have given back.
        if self.can_compact(Space::Hints) && self.has_stale_hints() {
            engine.hints.major_compact()?;
        }
        engine.release_old_versions()?;
        levels.wait_for_flushes(&Space::ALL, FLUSH_TIMEOUT);
        // Values that were replaced during the sweep are left to the next one.
        let left = self.dead_bytes().saturating_sub(self.live.replaced() - replaced);
        self.left_bytes.store(left, Ordering::Relaxed);
        Ok(())
    }

    fn can_compact(&self, space: Space) -> bool {
        let bytes = self.levels.engine.keyspace(space).disk_space();
        let fits = bytes <= FILE_BYTES_MAX && bytes.min(self.live.get()) <= self.levels.room();
        fits && !self.levels.has_ended()
    }

    /// Whether hints were delivered, or many were overwritten or made hollow. Otherwise a
    /// compaction would write all of them again.
    fn has_stale_hints(&self) -> bool {
        let hints = &self.levels.engine.hints;
        let (are_delivered, file_bytes) = (hints.tree.tombstone_count() > 0, hints.disk_space());
        self.live.take_stale_hints(if are_delivered { 0 } else { file_bytes * STALE_PERCENT / 100 })
    }

    fn rewrite_blobs(&self) -> fjall::Result<()> {
        let levels = &self.levels;
        let mut stale = self.stale_files();
        // Only a later merge drops the files that a merge has emptied.
        while levels.sink(Space::Records, 0, BTreeSet::new(), |all| all) && !stale.is_empty() {
            levels.engine.release_old_versions()?;
            let version = levels.engine.records.tree.current_version();
            stale.retain(move |file| version.blob_files.contains_key(file.number));
            let room = levels.room().saturating_sub(levels.bytes(Space::Records, LAST));
            // The engine may begin to compact the hints at any time.
            let room = room - levels.engine.hints.disk_space().min(room / 4 * 3);
            let bytes_max = (self.live.get() / PASSES).max(128 * MIB).min(room / 2);
            let (mut emptied, mut bytes) = (BTreeSet::new(), 0);
            while let Some(file) = stale.pop_if(|file| bytes + file.live_bytes <= bytes_max) {
                emptied.insert(file.number);
                bytes += file.live_bytes;
            }
            if emptied.is_empty()
                || !levels.sink(Space::Records, LAST - 1, emptied, |all| all + bytes)
            {
                break;
            }
        }
        Ok(())
    }

    /// The blob files that are worth rewriting, the stalest last.
    fn stale_files(&self) -> Vec<StaleFile> {
        let least = if self.is_full() { STALE_PERCENT_IF_FULL } else { STALE_PERCENT };
        let version = self.levels.engine.records.tree.current_version();
        let files = version.blob_files.iter().filter_map(|file| {
            // The engine reports stale bytes only as the sum over a map of files.
            let mut stale = FragmentationMap::default();
            stale.insert(file.id(), *version.gc_stats().get(&file.id())?);
            let (stale, bytes) = (stale.stale_bytes(), fs::metadata(file.path()).ok()?.len());
            let (percent, live_bytes) = (stale * 100 / bytes.max(1), bytes.saturating_sub(stale));
            (percent >= least).then_some(StaleFile { percent, number: file.id(), live_bytes })
        });
        let mut files: Vec<StaleFile> = files.collect();
        files.sort_by_key(|file| file.percent);
        files
    }
}

struct StaleFile {
    number: u64,
    percent: u64,
    live_bytes: u64,
}
