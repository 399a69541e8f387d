//! Returns the space of deleted and overwritten values.
//!
//! A sweep merges all levels, which shows how much of each blob file is stale. Then it copies the
//! live values out of the stalest files, a part of the store at a time. The same thread removes
//! [markers](super::markers) and [rewrites](super::rewrite) the store, one job at a time.

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{JoinHandle, sleep},
    time::{Duration, Instant},
};

use fjall::{AbstractTree, Keyspace};
use lsm_tree::{Table, blob_tree::FragmentationMap};
use parking_lot::Mutex;

use crate::{
    Space,
    fjall::{
        engine::{join, journal_bytes, spawn},
        journal_limit::release_oldest,
        layout::LARGE,
        live::LiveBytes,
        markers::Markers,
        merges::{LAST, Levels},
        reserve::{Budget, ONE_JOURNAL_BYTES},
        rewrite::Rewrites,
    },
};

const MIB: u64 = 1024 * 1024;

/// How often the sizes are compared.
const PERIOD: Duration = Duration::from_secs(10);

/// The least space that is worth a sweep, usually and while the disk is nearly full.
const DEAD_BYTES_MIN: u64 = 64 * MIB;
const DEAD_BYTES_MIN_IF_FULL: u64 = 4 * MIB;

/// How stale a blob file must be to be rewritten, usually and while the disk is nearly full.
const STALE_PERCENT: u64 = 25;
const STALE_PERCENT_IF_FULL: u64 = 2;

/// A pass copies at most this part of the live data, which bounds its need for space.
const PASSES: u64 = 6;

/// About how many bytes of tables a sweep merges in a second.
const SWEPT_BYTES_PER_S: u64 = 50 * MIB;

/// Where the engine compacts by itself, larger key spaces are left to it. It writes no other files
/// during a full compaction, so the node would have to wait for its end.
const FILE_BYTES_MAX: u64 = 16 * 1024 * MIB;

/// How long to wait until memtables are written to files.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause after markers were removed: so many times as long as that took, and at least the
/// minimum.
const MARKERS_PAUSE_FACTOR: u32 = 20;
const MARKERS_PAUSE_MIN: Duration = Duration::from_secs(2);

/// Where the engine compacts by itself, markers are removed only from key spaces up to this size.
const MARKERS_FILE_BYTES_MAX: u64 = 64 * MIB;

/// How often a merge without room waits for the deletion of merged files, and how long each time.
const ROOM_WAITS: u32 = 6;
const ROOM_PAUSE: Duration = Duration::from_millis(300);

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
    pub(super) levels: Arc<Levels>,
    live: Arc<LiveBytes>,
    markers: Arc<Markers>,
    pub(super) rewrites: Arc<Rewrites>,
    /// When markers may be removed again.
    markers_at: Mutex<Instant>,
    /// When a sweep that has lacked room may be repeated.
    retry_at: Mutex<Instant>,
    /// What the latest sweep could not remove, such as the current journal.
    left_bytes: AtomicU64,
    /// The [replaced](LiveBytes::replaced) bytes when the latest complete sweep of a full disk
    /// began.
    swept_bytes: Mutex<Option<u64>>,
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

    /// Starts the job that is due, if any. Does nothing while one is running.
    pub(super) fn reclaim_if_useful(&mut self) {
        if self.running.as_ref().is_some_and(|running| !running.is_finished()) {
            return;
        }
        if self.store.rewrites.is_requested() {
            self.start(|store| {
                store.rewrite();
                Ok(())
            });
        } else if self.is_sweep_due() {
            self.start(Store::sweep);
        } else if let spaces @ [_, ..] = &self.store.with_costly_markers()[..] {
            let spaces = spaces.to_vec();
            self.start(move |store| store.remove_markers(&spaces));
        }
    }

    fn is_sweep_due(&mut self) -> bool {
        if self.store.levels.health.refuses_all().is_some() {
            return false;
        }
        let now = Instant::now();
        let live = self.store.live.get();
        let mut is_due = now >= *self.store.retry_at.lock() && self.store.needs_sweep();
        if now >= self.next {
            self.next = now + PERIOD;
            let has_shrunk = live == self.live_bytes && live < self.peak_bytes;
            is_due |= self.store.is_worth_sweeping(has_shrunk);
            self.live_bytes = live;
        }
        self.peak_bytes = if is_due { live } else { live.max(self.peak_bytes) };
        is_due
    }

    /// Runs a job on a thread of its own, because the disk must be observed meanwhile.
    fn start(&mut self, job: impl FnOnce(&Store) -> fjall::Result<()> + Send + 'static) {
        let store = self.store.clone();
        self.running = spawn("dynkv-compact", move || {
            if let Err(error) = job(&store) {
                tracing::warn!(?error, "the space of deleted values was not returned");
            }
        })
        .ok();
    }

    /// Waits for a job in progress.
    pub(super) fn stop(self) {
        self.running.into_iter().for_each(join);
    }
}

impl Store {
    pub(super) fn new(
        levels: Arc<Levels>,
        live: Arc<LiveBytes>,
        markers: Arc<Markers>,
        rewrites: Arc<Rewrites>,
    ) -> Arc<Store> {
        let markers_at = Mutex::new(Instant::now());
        let retry_at = Mutex::new(Instant::now());
        let left_bytes = AtomicU64::new(0);
        let swept_bytes = Mutex::new(None);
        Arc::new(Store {
            levels,
            live,
            markers,
            rewrites,
            markers_at,
            retry_at,
            left_bytes,
            swept_bytes,
        })
    }

    fn file_bytes(&self) -> u64 {
        self.levels.engine.keyspaces().map(Keyspace::disk_space).sum()
    }

    fn dead_bytes(&self) -> u64 {
        (self.file_bytes() + journal_bytes(&self.levels.directory)).saturating_sub(self.live.get())
    }

    /// Whether the disk is full, and a sweep would return space.
    fn needs_sweep(&self) -> bool {
        let health = &self.levels.health;
        if !health.is_full() || !self.levels.engine.has_blobs() {
            return false;
        }
        let live = self.live.get();
        // Deletes must not use up their room before the sweep begins. Other writes have only half
        // of it, and when they are refused, they must have replaced enough for a sweep.
        let part = if health.has_room_for_rewrites() { 4 } else { 16 };
        let worth =
            DEAD_BYTES_MIN_IF_FULL.max(live / 100).min(health.reserve().for_deletes() / part);
        let swept = *self.swept_bytes.lock();
        // Only the sizes show what was replaced before the start.
        let dead = self.file_bytes().saturating_sub(live);
        self.live.replaced() > swept.unwrap_or(0) + worth
            || swept.is_none() && dead > worth.max(live / 20)
    }

    /// `has_shrunk`: whether the data has become less, and no longer changes. Then no later write
    /// would bring the dead bytes to the usual limit.
    fn is_worth_sweeping(&self, has_shrunk: bool) -> bool {
        let Levels { engine, health, .. } = &*self.levels;
        let live = self.live.get();
        let dead = self.dead_bytes();
        let least = if health.is_full() { DEAD_BYTES_MIN_IF_FULL } else { DEAD_BYTES_MIN };
        let tolerated = if !engine.has_blobs() {
            live
        } else if has_shrunk {
            0
        } else {
            live.min(live / 3 + 128 * MIB)
        };
        // The engine may have deleted a journal since.
        let left = self.left_bytes.fetch_min(dead, Ordering::Relaxed).min(dead);
        let tables = live.min(self.levels.table_bytes(Space::Records));
        dead >= tolerated.max(left + least.max(live / 10))
            && self.levels.fits(self.levels.room_for_merge(Space::Records, tables), Budget::Reserve)
    }

    /// About the size of these key spaces' tables after a flush and a merge of all levels.
    pub(super) fn merged_bytes(&self, spaces: &[Space]) -> u64 {
        let of =
            |space: &Space| self.levels.table_bytes(*space) + self.levels.memtable_bytes(*space);
        spaces.iter().map(of).sum::<u64>().min(self.live.get())
    }

    /// The key spaces whose markers are to be removed now.
    pub(super) fn with_costly_markers(&self) -> Vec<Space> {
        let Levels { engine, health, .. } = &*self.levels;
        let may_run = Instant::now() >= *self.markers_at.lock() && health.refuses_all().is_none();
        let room = |space| self.levels.room_for_merge(space, self.merged_bytes(&[space]));
        let is_due = |space: &Space| {
            self.markers.are_worth_a_merge(engine, *space)
                && (self.levels.has_own_merges(*space)
                    || engine.keyspace(*space).disk_space() <= MARKERS_FILE_BYTES_MAX)
                && self.levels.fits(room(*space), Budget::Spare)
        };
        Space::ALL.into_iter().filter(|space| may_run && is_due(space)).collect()
    }

    fn remove_markers(&self, spaces: &[Space]) -> fjall::Result<()> {
        let (begun, engine) = (Instant::now(), &self.levels.engine);
        let merge = || {
            self.flush(spaces)?;
            for space in spaces {
                self.merge_levels(*space, false, Budget::Spare)?;
            }
            engine.release_old_versions()
        };
        let merged = merge();
        let pause = (begun.elapsed() * MARKERS_PAUSE_FACTOR).max(MARKERS_PAUSE_MIN);
        *self.markers_at.lock() = Instant::now() + pause;
        merged
    }

    /// Writes the memtables to files, before a merge of all levels.
    fn flush(&self, spaces: &[Space]) -> fjall::Result<()> {
        let engine = &self.levels.engine;
        spaces.iter().for_each(|space| self.markers.forget(*space));
        engine.release_old_versions()?;
        spaces.iter().try_for_each(|space| engine.seal(engine.keyspace(*space)))?;
        self.levels.wait_for_flushes(spaces, FLUSH_TIMEOUT);
        Ok(())
    }

    /// Waits while `bytes` may come to fit: running merges hold room, and the files that a merge
    /// has replaced are deleted a moment after its end.
    pub(super) fn wait_for_room(&self, bytes: u64, budget: Budget) -> fjall::Result<()> {
        let levels = &self.levels;
        let mut waits = 0;
        while waits < ROOM_WAITS && !levels.has_ended() && !levels.fits(bytes, budget) {
            if levels.promised_bytes() == 0 {
                levels.engine.release_old_versions()?;
                waits += 1;
            }
            sleep(ROOM_PAUSE);
        }
        Ok(())
    }

    /// Merges a level into the next one. Returns whether there was room.
    fn sink(&self, space: Space, level: usize, budget: Budget) -> fjall::Result<bool> {
        let levels = &self.levels;
        // A guess, for tables that are larger than the room. A wrong one only stops the merge.
        let live_part = (self.live.get() as f64 / self.file_bytes().max(1) as f64).min(1.0);
        let writes = |input: u64| (input as f64 * live_part) as u64;
        self.wait_for_room(levels.room_for_merge(space, levels.input_bytes(space, level)), budget)?;
        Ok(levels.sink(space, level, budget, writes))
    }

    /// Merges all levels into the last one. If `is_forced`, it rewrites that level even if nothing
    /// would change. Returns whether there was room for all merges.
    pub(super) fn merge_levels(
        &self,
        space: Space,
        is_forced: bool,
        budget: Budget,
    ) -> fjall::Result<bool> {
        let levels = &self.levels;
        let tree = &levels.engine.keyspace(space).tree;
        let mut has_room = true;
        if levels.has_own_merges(space) {
            let first_new = tree.next_table_id();
            for level in 0..LAST {
                if levels.bytes(space, level) > 0 {
                    has_room &= self.sink(space, level, budget)?;
                }
            }
            // The engine can move a flushed table into the last level, together with its markers.
            let is_due =
                |table: &Table| table.tombstone_count() > 0 || is_forced && table.id() < first_new;
            has_room &= levels.renew(space, &BTreeSet::new(), budget, is_due);
        } else {
            has_room = self.compact(space, budget)?;
        }
        self.markers.note_left(space, tree.tombstone_count());
        Ok(has_room)
    }

    pub(super) fn sweep(&self) -> fjall::Result<()> {
        let levels = &self.levels;
        let is_full = levels.health.is_full();
        let replaced = self.live.replaced();
        let tables: u64 = LARGE.into_iter().map(|space| levels.table_bytes(space)).sum();
        let expected = Duration::from_secs(1 + tables / SWEPT_BYTES_PER_S);
        let percent = if is_full { STALE_PERCENT_IF_FULL } else { STALE_PERCENT };
        let swept = levels.health.during_sweep(expected, || self.return_space(percent));
        if !matches!(swept, Ok(true)) {
            *self.retry_at.lock() = Instant::now() + PERIOD;
        } else if is_full {
            *self.swept_bytes.lock() = Some(replaced);
        }
        // Values that were replaced during the sweep are left to the next one.
        let left = self.dead_bytes().saturating_sub(self.live.replaced() - replaced);
        self.left_bytes.store(left, Ordering::Relaxed);
        swept.map(drop)
    }

    /// The steps of a sweep. Returns whether there was room for those of records and digests.
    fn return_space(&self, stale_percent: u64) -> fjall::Result<bool> {
        let levels = &self.levels;
        let engine = &levels.engine;
        // Another program may have taken their room, and the engine fails if a flush does.
        let mut has_room = levels.can_flush(&Space::ALL);
        if has_room {
            // Memtables become files, so that the engine can delete their journals.
            self.flush(&Space::ALL)?;
        }
        release_oldest(levels, ONE_JOURNAL_BYTES)?;
        for space in LARGE {
            has_room &= self.merge_levels(space, false, Budget::Reserve)?;
        }
        if engine.has_blobs() {
            has_room &= self.rewrite_blobs(stale_percent, Budget::Reserve)?;
        }
        self.merge_levels(Space::Meta, false, Budget::Reserve)?;
        // Last, because they may need the room that the records have given back.
        if self.has_stale_hints() && !self.compact(Space::Hints, Budget::Reserve)? {
            self.live.forget_stale_hints();
        }
        engine.release_old_versions()?;
        levels.wait_for_flushes(&Space::ALL, FLUSH_TIMEOUT);
        Ok(has_room)
    }

    /// Whether the key space is too large for [`compact`](Store::compact).
    pub(super) fn is_too_large(&self, space: Space) -> bool {
        !self.levels.has_own_merges(space) && self.levels.table_bytes(space) > FILE_BYTES_MAX
    }

    /// Merges all levels of a key space that the engine compacts. Returns whether that is done.
    fn compact(&self, space: Space, budget: Budget) -> fjall::Result<bool> {
        if self.is_too_large(space) {
            return Ok(false);
        }
        let bytes = self.levels.table_bytes(space).min(self.live.get());
        self.wait_for_room(bytes, budget)?;
        self.levels.compact(space, bytes, budget)
    }

    /// Whether hints were delivered, or many were overwritten or made hollow. Otherwise a
    /// compaction would write all of them again.
    fn has_stale_hints(&self) -> bool {
        let hints = &self.levels.engine.hints;
        let (are_delivered, file_bytes) = (hints.tree.tombstone_count() > 0, hints.disk_space());
        self.live.take_stale_hints(if are_delivered { 0 } else { file_bytes * STALE_PERCENT / 100 })
    }

    /// Empties the blob files of which at least `percent` are stale. Returns whether there was room
    /// for all of them.
    pub(super) fn rewrite_blobs(&self, percent: u64, budget: Budget) -> fjall::Result<bool> {
        let levels = &self.levels;
        let mut stale = self.stale_files(percent);
        let mut has_room = true;
        while levels.drop_dead_blob_files() {
            let version = levels.engine.records.tree.current_version();
            stale.retain(move |file| version.blob_files.contains_key(file.number));
            let Some(first) = stale.pop() else { return Ok(has_room) };
            // The copies stay while one table after the other gets the new pointers.
            let small_table = 2 * levels.health.reserve().file_bytes();
            self.wait_for_room(first.live_bytes + small_table, budget)?;
            if !levels.fits(first.live_bytes + levels.largest_table_of(Space::Records), budget) {
                let is_large = |table: &Table| table.metadata.file_size > small_table;
                levels.renew(Space::Records, &BTreeSet::new(), budget, is_large);
            }
            let room = levels.room(budget);
            // A merge that ends halfway would keep both the file and the copies.
            let Some(room) = room.checked_sub(levels.largest_table_of(Space::Records)) else {
                break;
            };
            if room < first.live_bytes {
                has_room = false;
                continue;
            }
            // The engine may begin to compact the hints at any time.
            let room = room - levels.engine.hints.disk_space().min(room / 4 * 3);
            let bytes_max = (self.live.get() / PASSES).max(128 * MIB).min(room / 2);
            let mut bytes = first.live_bytes;
            let mut emptied = BTreeSet::from([first.number]);
            while let Some(file) = stale.pop_if(|file| bytes + file.live_bytes <= bytes_max) {
                bytes += file.live_bytes;
                emptied.insert(file.number);
            }
            if !levels.empty_blob_files(&emptied, bytes, budget) {
                break;
            }
        }
        Ok(false)
    }

    /// The blob files of which at least `least` percent are stale, the stalest last.
    fn stale_files(&self, least: u64) -> Vec<StaleFile> {
        let version = self.levels.engine.records.tree.current_version();
        let files = version.blob_files.iter().filter_map(|file| {
            // The engine reports stale bytes only as the sum over a map of files.
            let mut stale = FragmentationMap::default();
            if let Some(entry) = version.gc_stats().get(&file.id()) {
                stale.insert(file.id(), *entry);
            }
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
