//! The thread that observes the disk: free space, stalled writes, recovery after a failure.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use fjall::AbstractTree;
use lsm_tree::Memtable;
use parking_lot::Mutex;

use crate::{
    DiskProblem, Purpose, Space, StorageError,
    fjall::{
        engine::{Engine, spawn},
        health::test_write,
        journal_limit::{JournalLimit, JournalSize},
        memtables::Memtables,
        merges::{Levels, Merges},
        options::FjallOptions,
        reader::bytes_from_disk,
        reclaim::{Reclaimer, Store},
    },
};

/// How often free space and stalled writes are checked.
const PERIOD: Duration = Duration::from_millis(250);

/// How long after a failure the disk is tested, and how often after that. Bounds how often a node
/// whose disk keeps failing opens its store again.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct Monitor {
    /// Taken to stop the thread.
    running: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl Monitor {
    pub(super) fn start(
        store: Arc<Store>,
        journals: &Arc<JournalSize>,
        options: &FjallOptions,
    ) -> Result<Monitor, StorageError> {
        let levels = store.levels.clone();
        levels.measure();
        let (stop, stopped) = channel();
        let mut observer = Observer {
            levels: levels.clone(),
            full_since: None,
            stalled_since: None,
            test_at: None,
        };
        let mut reclaimer = Reclaimer::new(store);
        let (mut merges, mut in_use) = (Merges::new(levels.clone()), InUse::default());
        let mut journal_limit = JournalLimit::new(levels.clone(), journals.clone());
        let memtables = Memtables::new(options.clone());
        let outlook = levels.outlook.clone();
        let thread = spawn("dynkv-disk", move || {
            while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                memtables.measure(&levels.engine, &levels.health);
                observer.observe();
                outlook.note_disk(bytes_from_disk().unwrap_or_default());
                in_use.update(&levels.engine);
                merges.start_due();
                journal_limit.enforce();
                reclaimer.reclaim_if_useful();
            }
            merges.stop();
            journal_limit.stop();
            reclaimer.stop();
        })?;
        Ok(Monitor { running: Mutex::new(Some((stop, thread))) })
    }

    /// Stops the thread. Waits for a compaction in progress.
    pub(super) fn stop(&self) {
        let running = self.running.lock().take();
        if let Some((stop, thread)) = running {
            drop(stop);
            drop(thread.join());
        }
    }
}

/// Keeps files and memtables a moment longer than the engine, which blocks reads while it frees
/// them.
#[derive(Default)]
struct InUse {
    /// Keyed by the path of the manifest, which the engine deletes when it no longer needs it.
    versions: BTreeMap<PathBuf, Box<dyn Send>>,
    memtables: Vec<Arc<Memtable>>,
}

impl InUse {
    fn update(&mut self, engine: &Engine) {
        for keyspace in engine.keyspaces() {
            let (version, active) =
                (keyspace.tree.current_version(), keyspace.tree.active_memtable());
            self.versions
                .insert(keyspace.path().join(format!("v{}", version.id())), Box::new(version));
            self.memtables
                .retain(|kept| Arc::strong_count(kept) > 1 && !Arc::ptr_eq(kept, &active));
            self.memtables.push(active);
        }
        self.versions.retain(|manifest, _| manifest.exists());
    }
}

struct Observer {
    levels: Arc<Levels>,
    /// When it was logged that the disk is nearly full; `None` if it is not.
    full_since: Option<Instant>,
    /// When it was logged that the disk completes no writes; `None` if it does.
    stalled_since: Option<Instant>,
    /// When to test a failed disk.
    test_at: Option<Instant>,
}

impl Observer {
    fn observe(&mut self) {
        self.levels.measure();
        self.report();
        if !self.levels.health.has_failed() {
            return;
        }
        let now = Instant::now();
        let test_at = self.test_at.get_or_insert(now + RETRY_PERIOD);
        if now < *test_at {
            return;
        }
        *test_at = now + RETRY_PERIOD;
        if !self.can_reopen() {
            // The merge or flush that has filled the disk may have left its files.
            for space in Space::ALL {
                self.levels.remove_unfinished(space);
            }
        }
        if self.can_reopen() {
            self.levels.health.set_can_reopen();
        }
    }

    fn can_reopen(&self) -> bool {
        self.levels.has_room_to_reopen() && test_write(&self.levels.directory).is_ok()
    }

    /// Logs when the disk becomes nearly full or stalls, and when that ends. Failures are logged
    /// where they happen.
    fn report(&mut self) {
        let space = self.levels.health.check_space(Purpose::NewValue);
        if let Some(seconds) = note(&mut self.full_since, space.err()) {
            tracing::info!(seconds, "the disk is no longer nearly full");
        }
        let refused = self.levels.health.refuses_all();
        let stalled = refused.filter(|problem| {
            matches!(problem, DiskProblem::Stalled { .. } | DiskProblem::Backlog { .. })
        });
        if let Some(seconds) = note(&mut self.stalled_since, stalled) {
            tracing::info!(seconds, "the disk completes writes again");
        }
    }
}

/// Logs a problem that has just begun. If it has just ended, returns how many seconds it lasted.
fn note(since: &mut Option<Instant>, problem: Option<DiskProblem>) -> Option<u64> {
    match (&problem, *since) {
        (Some(problem), None) => {
            tracing::warn!("{problem}");
            *since = Some(Instant::now());
        }
        (None, Some(began)) => {
            *since = None;
            return Some(began.elapsed().as_secs());
        }
        _ => {}
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_noted_once_until_it_ends() {
        let full = || Some(DiskProblem::NearlyFull { free_bytes: 1, reserve_bytes: 2 });
        let mut since = None;
        for (problem, ended) in [(None, false), (full(), false), (full(), false), (None, true)] {
            let is_full = problem.is_some();
            assert_eq!(note(&mut since, problem).is_some(), ended);
            assert_eq!(since.is_some(), is_full);
        }
    }
}
