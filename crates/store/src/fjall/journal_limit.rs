//! Keeps the journals within their limit.
//!
//! The engine deletes its oldest journal once each key space has a table that is as new as the
//! space's last write in that journal. Two things delay that. A quiet key space keeps its writes in
//! its memtable. And a compaction that drops tombstones can leave only older tables, or none: then
//! the engine would keep all journals until that key space is written again.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{
    JournalStats, Space,
    fjall::{
        engine::{CLOCK_KEY, file_bytes, join, spawn},
        merges::Levels,
        reserve::ONE_JOURNAL_BYTES,
        synced::{journal_number, journal_path},
    },
};

/// The key spaces to flush until the oldest journal is gone, and whether each gets a marker first.
/// Flushes of records cost the most, and often come by themselves. Markers are rarely needed.
const STEPS: [(&[Space], bool); 3] = [
    (&[Space::Meta, Space::Hints, Space::Digests], false),
    (&[Space::Records], false),
    (&Space::ALL, true),
];

/// How long a step waits for its flushes. Under load, some flush may always be pending.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before another attempt to delete the same journal.
const RETRY_PERIOD: Duration = Duration::from_secs(2);

/// The journals in a directory.
struct Files {
    bytes: u64,
    oldest: Option<PathBuf>,
}

impl Files {
    fn list(directory: &Path) -> Files {
        // A journal may be deleted after it was listed.
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let journals = entries.filter_map(|entry| {
            let (number, file) = (journal_number(&entry.file_name())?, entry.metadata().ok()?);
            // Journals are sparse, and some file systems reserve blocks behind their end.
            Some((number, file_bytes(&file).min(file.len())))
        });
        let (numbers, sizes): (Vec<u64>, Vec<u64>) = journals.unzip();
        let oldest = numbers.into_iter().min().map(|number| journal_path(directory, number));
        Files { bytes: sizes.into_iter().sum(), oldest }
    }

    /// The oldest journal, if all have more than `bytes` together.
    fn oldest_beyond(self, bytes: u64) -> Option<PathBuf> {
        self.oldest.filter(|_| self.bytes > bytes)
    }
}

/// The numbers of the journals in a directory.
pub(super) fn journals(directory: &Path) -> Vec<u64> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| journal_number(&entry.file_name())).collect()
}

/// Makes the engine delete its oldest journal, if all have more than `bytes` together.
///
/// A compaction may drop a marker before the other key spaces are flushed. The journal then stays
/// until the next call. So it does if the disk has no room for the flushes.
pub(super) fn release_oldest(levels: &Levels, bytes: u64) -> fjall::Result<()> {
    let Some(oldest) = Files::list(&levels.directory).oldest_beyond(bytes) else { return Ok(()) };
    let engine = &levels.engine;
    for (spaces, needs_marker) in STEPS {
        if !oldest.exists() || levels.has_ended() || !levels.can_flush(spaces) {
            break;
        }
        // Another sealed memtable would slow down the writes.
        let keyspaces = spaces.iter().map(|space| engine.keyspace(*space));
        for keyspace in keyspaces.filter(|keyspace| keyspace.sealed_memtable_count() == 0) {
            if needs_marker {
                // A tombstone, so that no reader sees it. No record, hint or digest has this key.
                keyspace.remove(CLOCK_KEY)?;
            }
            engine.seal(keyspace)?;
        }
        levels.wait_for_flushes(spaces, STEP_TIMEOUT);
    }
    Ok(())
}

/// The size of the journals, as the monitor has last measured it.
pub(super) struct JournalSize {
    bytes_max: u64,
    /// The bytes, and since when they exceed `bytes_max`.
    measured: Mutex<(u64, Option<Instant>)>,
}

impl JournalSize {
    pub(super) fn new(directory: &Path, bytes_max: u64) -> Arc<JournalSize> {
        let size = JournalSize { bytes_max, measured: Mutex::default() };
        size.note(Files::list(directory).bytes);
        Arc::new(size)
    }

    fn note(&self, bytes: u64) {
        let mut measured = self.measured.lock();
        let since = measured.1.unwrap_or_else(Instant::now);
        *measured = (bytes, (bytes > self.bytes_max).then_some(since));
    }

    pub(super) fn stats(&self) -> JournalStats {
        let (bytes, since) = *self.measured.lock();
        let exceeded_for = since.map(|since| since.elapsed()).unwrap_or_default();
        JournalStats { bytes, bytes_max: self.bytes_max, exceeded_for }
    }
}

/// Measures the journals for the monitor, and has the oldest deleted before they reach their limit.
pub(super) struct JournalLimit {
    levels: Arc<Levels>,
    size: Arc<JournalSize>,
    /// The journal of the latest attempt, and when that began.
    tried: Option<(PathBuf, Instant)>,
    running: Option<JoinHandle<()>>,
}

impl JournalLimit {
    pub(super) fn new(levels: Arc<Levels>, size: Arc<JournalSize>) -> JournalLimit {
        JournalLimit { levels, size, tried: None, running: None }
    }

    pub(super) fn enforce(&mut self) {
        let files = Files::list(&self.levels.directory);
        self.size.note(files.bytes);
        // The last quarter is for the writes that arrive during the flushes.
        let usual = (self.size.bytes_max / 4 * 3).max(ONE_JOURNAL_BYTES);
        // The reserve has room for one journal.
        let bytes = if self.levels.health.is_full() { ONE_JOURNAL_BYTES } else { usual };
        let Some(oldest) = files.oldest_beyond(bytes) else { return };
        let was_just_tried =
            |(journal, at): &(PathBuf, Instant)| *journal == oldest && at.elapsed() < RETRY_PERIOD;
        if self.tried.as_ref().is_some_and(was_just_tried)
            || self.running.as_ref().is_some_and(|running| !running.is_finished())
        {
            return;
        }
        self.tried = Some((oldest, Instant::now()));
        let levels = self.levels.clone();
        // On a thread of its own, because the disk must be observed meanwhile.
        self.running = spawn("dynkv-journals", move || {
            if let Err(error) = release_oldest(&levels, bytes) {
                tracing::warn!(?error, "the oldest journal was not deleted");
            }
        })
        .ok();
    }

    /// Waits for an attempt in progress.
    pub(super) fn stop(self) {
        self.running.into_iter().for_each(join);
    }
}
