//! The health of the disk, shared by the writing thread, the monitor and all callers.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    sync::atomic::{AtomicU8, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use crate::{
    DiskProblem, Purpose, StorageError,
    fjall::{check::suspect, engine::reason},
    problem::explain,
};

const LOG_TARGET: &str = "dynkv_node::storage::fjall::health";

/// A write that takes this long counts as stalled. Syncs of healthy disks take milliseconds, on
/// busy ones a few hundred.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// The free space that is kept for deletes, repairs and compactions: this part of the disk, and at
/// most this many bytes. The unflushed memtables are added, because their files are yet to be
/// written. Up to the limit, so are the files of hints: the engine compacts those without looking
/// at the free space, and fails if that runs out.
const RESERVE_PART: u64 = 10;
const RESERVE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// No merge takes the last bytes: this part of the reserve, and at most this many. Deletes go on in
/// them until the merge has noticed the shortage and has removed its files.
const LAST_PART: u64 = 8;
const LAST_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Written and synced to find out whether a disk accepts writes.
const TEST_BYTES: usize = 64 * 1024;

/// The free space that a merge may use.
#[derive(Clone, Copy, Debug)]
pub(super) enum Budget {
    /// Only the space beyond the reserve.
    Spare,
    /// Also the reserve, except its last bytes. For sweeps, which free more than they write, and
    /// for merges without which deletes would stop.
    Reserve,
}

/// The bytes that the store is yet to write, even if it accepts no new values.
pub(super) struct Needs {
    /// The size of all memtables.
    pub(super) unflushed_bytes: u64,
    /// The size of the files of hints.
    pub(super) hint_bytes: u64,
    /// The output of the merges without which deletes would stop.
    pub(super) urgent_bytes: u64,
}

pub(super) struct Health {
    opened: Instant,
    /// When the current call of the engine began, in milliseconds after `opened`, plus 1. 0 while
    /// the writing thread waits for work.
    call_began: AtomicU64,
    /// What a test adds to [`STALLED_AFTER`], in milliseconds.
    slack_ms: AtomicU64,
    backlog_percent: AtomicU8,
    free_bytes: AtomicU64,
    reserve_bytes: AtomicU64,
    /// The part of the reserve that no merge may use.
    last_bytes: AtomicU64,
    failure: Mutex<Option<DiskProblem>>,
    /// The size of an imagined disk that holds only the store.
    #[cfg(test)]
    pub(super) disk_bytes: Mutex<Option<u64>>,
}

impl Health {
    pub(super) fn new() -> Health {
        Health {
            opened: Instant::now(),
            call_began: AtomicU64::new(0),
            slack_ms: AtomicU64::new(0),
            backlog_percent: AtomicU8::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
            reserve_bytes: AtomicU64::new(0),
            last_bytes: AtomicU64::new(0),
            failure: Mutex::new(None),
            #[cfg(test)]
            disk_bytes: Mutex::new(None),
        }
    }

    pub(super) fn set_slack(&self, slack: Duration) {
        self.slack_ms.store(slack.as_millis() as u64, Ordering::Relaxed);
    }

    fn now_ms(&self) -> u64 {
        self.opened.elapsed().as_millis() as u64 + 1
    }

    /// Runs a call of the engine that may block for as long as the disk does.
    pub(super) fn watch<T>(&self, call: impl FnOnce() -> T) -> T {
        self.call_began.store(self.now_ms(), Ordering::Relaxed);
        let result = call();
        self.call_began.store(0, Ordering::Relaxed);
        result
    }

    fn failure(&self) -> MutexGuard<'_, Option<DiskProblem>> {
        // Only assignments: a panic elsewhere leaves the value whole.
        self.failure.lock()
    }

    /// Records why the engine accepts no more writes. The first reason stays.
    pub(super) fn set_failed(&self, problem: DiskProblem) {
        let mut failure = self.failure();
        if failure.is_none() {
            tracing::error!(target: LOG_TARGET, %problem, "writes of the last milliseconds may not be on this disk");
            *failure = Some(problem);
        }
    }

    /// Records that the disk accepts writes again after a failure.
    pub(super) fn set_can_reopen(&self) {
        if let Some(DiskProblem::Failed { can_reopen, .. }) = &mut *self.failure() {
            *can_reopen = true;
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure().is_some()
    }

    /// Why no write is accepted at all.
    pub(super) fn refuses_all(&self) -> Option<DiskProblem> {
        let began = self.call_began.load(Ordering::Relaxed);
        if let Some(problem) = &*self.failure() {
            return Some(problem.clone());
        }
        let taken = Duration::from_millis(if began == 0 { 0 } else { self.now_ms() - began });
        let slack = Duration::from_millis(self.slack_ms.load(Ordering::Relaxed));
        (taken >= STALLED_AFTER + slack).then(|| match self.backlog() {
            100 => DiskProblem::Backlog { seconds: taken.as_secs() },
            _ => DiskProblem::Stalled { seconds: taken.as_secs() },
        })
    }

    pub(super) fn backlog(&self) -> u8 {
        self.backlog_percent.load(Ordering::Relaxed)
    }

    pub(super) fn set_backlog(&self, percent: u8) {
        self.backlog_percent.store(percent, Ordering::Relaxed);
    }

    pub(super) fn check_space(&self, purpose: Purpose) -> Result<(), DiskProblem> {
        let free_bytes = self.free_bytes();
        let reserve_bytes = self.reserve_bytes.load(Ordering::Relaxed);
        let needed = match purpose {
            Purpose::NewValue => reserve_bytes,
            Purpose::Repair => reserve_bytes / 2,
        };
        if free_bytes >= needed {
            return Ok(());
        }
        Err(DiskProblem::NearlyFull { free_bytes, reserve_bytes })
    }

    /// The margin is as large as the reserve of an empty store.
    pub(super) fn has_spare_space(&self, directory: &Path) -> bool {
        let reserve = self.reserve_bytes.load(Ordering::Relaxed);
        self.space(directory).is_none_or(|(free, total)| free >= reserve + reserve_bytes(total, 0))
    }

    pub(super) fn problem(&self) -> Option<DiskProblem> {
        self.refuses_all().or_else(|| self.check_space(Purpose::NewValue).err())
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// The free space that a merge with this budget must leave.
    pub(super) fn kept_bytes(&self, budget: Budget) -> u64 {
        match budget {
            Budget::Spare => self.reserve_bytes.load(Ordering::Relaxed),
            Budget::Reserve => self.last_bytes.load(Ordering::Relaxed),
        }
    }

    /// Takes note of the free space.
    pub(super) fn measure(&self, directory: &Path, needs: &Needs) {
        let Some((free, total)) = self.space(directory) else { return };
        let last = (reserve_bytes(total, 0) / LAST_PART).min(LAST_BYTES_MAX);
        let reserve = reserve_bytes(total, needs.hint_bytes).max(last + needs.urgent_bytes);
        self.free_bytes.store(free, Ordering::Relaxed);
        self.reserve_bytes.store(reserve + needs.unflushed_bytes, Ordering::Relaxed);
        self.last_bytes.store(last + needs.unflushed_bytes, Ordering::Relaxed);
    }

    fn space(&self, directory: &Path) -> Option<(u64, u64)> {
        #[cfg(test)]
        if let Some(total) = *self.disk_bytes.lock() {
            return Some((total.saturating_sub(super::occupied_bytes(directory)), total));
        }
        space(directory)
    }

    /// Converts the outcome of a write, and takes note of a failure. The engine accepts no more
    /// writes after one. It gives the reason only if the failure was in this call, not in one of
    /// its own threads: then a test file shows it.
    pub(super) fn note(
        &self,
        directory: &Path,
        outcome: fjall::Result<()>,
    ) -> Result<(), StorageError> {
        let Err(error) = outcome else { return Ok(()) };
        let reason = match (error, test_write(directory)) {
            (fjall::Error::Poisoned, Ok(())) => {
                // A compaction that has met a bad block would fail again after each start.
                suspect(directory);
                "a background task of the storage engine has failed".into()
            }
            (fjall::Error::Poisoned, Err(error)) => explain(&error),
            (error, _) => reason(&error),
        };
        self.set_failed(DiskProblem::Failed { reason: reason.clone(), can_reopen: false });
        Err(StorageError::Failed { reason })
    }
}

fn reserve_bytes(disk_bytes: u64, hint_bytes: u64) -> u64 {
    (disk_bytes / RESERVE_PART + hint_bytes).min(RESERVE_BYTES_MAX)
}

/// Writes a file into `directory`, syncs it and deletes it.
pub(super) fn test_write(directory: &Path) -> io::Result<()> {
    let path = directory.join("write-test");
    let written = File::create(&path).and_then(|mut file| {
        file.write_all(&[0; TEST_BYTES])?;
        file.sync_all()
    });
    // Missing if it could not be created.
    drop(std::fs::remove_file(path));
    written
}

/// The free space and the size of the file system, in bytes.
#[cfg(unix)]
fn space(directory: &Path) -> Option<(u64, u64)> {
    let found = rustix::fs::statvfs(directory).ok()?;
    Some((found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize))
}

#[cfg(not(unix))]
fn space(_: &Path) -> Option<(u64, u64)> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_may_use_half_of_the_reserve() {
        let health = Health::new();
        assert_eq!(health.problem(), None, "nothing is measured yet");
        health.reserve_bytes.store(100, Ordering::Relaxed);
        for (free, new_value, repair) in [(100, true, true), (99, false, true), (49, false, false)]
        {
            health.free_bytes.store(free, Ordering::Relaxed);
            assert_eq!(health.check_space(Purpose::NewValue).is_ok(), new_value);
            assert_eq!(health.check_space(Purpose::Repair).is_ok(), repair);
            assert_eq!(health.refuses_all(), None, "deletes are accepted");
        }
    }

    #[test]
    fn small_disk_keeps_room_to_compact_its_hints() {
        assert_eq!([0, 100].map(|hints| reserve_bytes(400 << 20, hints << 20) >> 20), [40, 140]);
        assert_eq!(reserve_bytes(100 << 30, 4 << 30), RESERVE_BYTES_MAX);
    }

    #[test]
    fn long_write_counts_as_stalled() {
        let mut health = Health::new();
        assert_eq!(health.watch(|| health.problem()), None);
        health.opened = Instant::now() - Duration::from_secs(9);
        health.call_began.store(1, Ordering::Relaxed);
        let Some(DiskProblem::Stalled { seconds }) = health.refuses_all() else {
            panic!("the write does not count as stalled");
        };
        assert!((9..=health.opened.elapsed().as_secs()).contains(&seconds), "{seconds}");

        health.set_slack(Duration::from_secs(3600));
        assert_eq!(health.refuses_all(), None);
    }

    #[test]
    fn first_failure_is_reported() {
        let (health, directory) = (Health::new(), tempfile::tempdir().unwrap());
        let full = || fjall::Error::Io(io::Error::from_raw_os_error(28));
        for error in [full(), fjall::Error::Poisoned] {
            health.note(directory.path(), Err(error)).unwrap_err();
            let problem = health.refuses_all().unwrap().to_string();
            assert!(
                problem.contains("No space left") && problem.contains("make room"),
                "{problem}"
            );
        }
        health.set_can_reopen();
        let problem = health.problem();
        assert!(matches!(problem, Some(DiskProblem::Failed { can_reopen: true, .. })));
    }
}
