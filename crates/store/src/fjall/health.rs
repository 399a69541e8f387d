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
    fjall::{
        check::suspect,
        engine::reason,
        reserve::{Needs, Reserve},
    },
    problem::explain,
    room::Room,
};

/// A write that takes this long counts as stalled. Syncs of healthy disks take milliseconds, on
/// busy ones a few hundred.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// The longest time for which a commit is [held back](Health::holding_writes).
const HELD_MAX: Duration = Duration::from_secs(1);

/// The bytes of a commit go to the journal, and later to a table.
const COPIES: u64 = 2;

/// Written and synced to find out whether a disk accepts writes.
const TEST_BYTES: usize = 64 * 1024;

pub(super) struct Health {
    opened: Instant,
    /// When the current call of the engine began, in milliseconds after `opened`, plus 1. 0 while
    /// the writing thread waits for work.
    call_began: AtomicU64,
    /// What a test adds to [`STALLED_AFTER`], in milliseconds.
    slack_ms: AtomicU64,
    backlog_percent: AtomicU8,
    free_bytes: AtomicU64,
    /// The bytes that running merges have written. They free about as much when they end.
    borrowed_bytes: AtomicU64,
    reserve: Mutex<Reserve>,
    /// When the running sweep began, and how long it is expected to take.
    sweep: Mutex<Option<(Instant, Duration)>>,
    /// The number of merges that hold writes back.
    holds: AtomicU8,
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
            borrowed_bytes: AtomicU64::new(0),
            reserve: Mutex::default(),
            sweep: Mutex::new(None),
            holds: AtomicU8::new(0),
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
            tracing::error!(%problem, "writes of the last milliseconds may not be on this disk");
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
        let reserve = self.reserve();
        let needed = match purpose {
            Purpose::NewValue => reserve.for_new_values(),
            Purpose::Repair => reserve.for_repairs(),
        };
        if free_bytes >= needed {
            return Ok(());
        }
        Err(DiskProblem::NearlyFull { free_bytes, reserve_bytes: reserve.for_new_values() })
    }

    /// The bytes that the next commit may write.
    pub(super) fn room(&self) -> Room {
        let free_bytes = self.free_bytes();
        let reserve = self.reserve();
        let beyond = |kept_bytes| free_bytes.saturating_sub(kept_bytes) / COPIES;
        Room {
            any_bytes: beyond(reserve.for_repairs()),
            freeing_bytes: beyond(reserve.for_memtables()),
            refusal: DiskProblem::NearlyFull {
                free_bytes,
                reserve_bytes: reserve.for_new_values(),
            },
        }
    }

    /// Whether new values are refused.
    pub(super) fn is_full(&self) -> bool {
        self.check_space(Purpose::NewValue).is_err()
    }

    /// Whether writes that free no space have half of their room left.
    pub(super) fn has_room_for_rewrites(&self) -> bool {
        let reserve = self.reserve();
        self.free_bytes() >= reserve.for_repairs() + reserve.for_deletes() / 4
    }

    /// The margin is as large as the base of the reserve.
    pub(super) fn has_spare_space(&self, directory: &Path) -> bool {
        let reserve = self.reserve();
        let needed = reserve.for_new_values() + reserve.base_bytes;
        self.space(directory).is_none_or(|(free, _)| free >= needed)
    }

    pub(super) fn problem(&self) -> Option<DiskProblem> {
        self.refuses_all().or_else(|| self.check_space(Purpose::NewValue).err())
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn reserve(&self) -> Reserve {
        *self.reserve.lock()
    }

    /// Takes note of the free space. `needs` gets the size of the disk.
    pub(super) fn measure(&self, directory: &Path, needs: impl FnOnce(u64) -> Needs) {
        let Some((free, total)) = self.space(directory) else { return };
        let reserve = Reserve::new(total, &needs(total));
        self.free_bytes.store(free, Ordering::Relaxed);
        *self.reserve.lock() = reserve;
    }

    /// Counts a commit until the next measurement. A fast writer could use up a small reserve in
    /// that time.
    pub(super) fn note_commit(&self, bytes: u64) {
        let less = |free: u64| (free < u64::MAX).then(|| free.saturating_sub(COPIES * bytes));
        let _ = self.free_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Counts bytes that a merge has written, until it gives them back.
    pub(super) fn borrow(&self, bytes: u64) {
        self.borrowed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn give_back(&self, bytes: u64) {
        self.borrowed_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Runs a sweep that should take about so long. Writes to a full disk [pause](Health::pause)
    /// meanwhile.
    pub(super) fn during_sweep<T>(&self, expected: Duration, sweep: impl FnOnce() -> T) -> T {
        *self.sweep.lock() = Some((Instant::now(), expected));
        let result = sweep();
        *self.sweep.lock() = None;
        result
    }

    /// Runs `work` while commits [pause](Health::pause), so that no memtable fills up meanwhile.
    pub(super) fn holding_writes<T>(&self, work: impl FnOnce() -> T) -> T {
        self.holds.fetch_add(1, Ordering::Relaxed);
        let result = work();
        self.holds.fetch_sub(1, Ordering::Relaxed);
        result
    }

    /// How long a commit of `bytes` must wait, so that deletes do not outrun a sweep.
    pub(super) fn pause(&self, bytes: u64) -> Duration {
        if self.holds.load(Ordering::Relaxed) > 0 {
            return HELD_MAX;
        }
        let Some((begun, expected)) = *self.sweep.lock() else { return Duration::ZERO };
        let reserve = self.reserve();
        let free = self.free_bytes().saturating_add(self.borrowed_bytes.load(Ordering::Relaxed));
        if free >= reserve.for_new_values() {
            return Duration::ZERO;
        }
        reserve.pause(bytes, free, expected.max(begun.elapsed()))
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
    fn repairs_may_use_half_of_the_room_for_deletes() {
        let health = Health::new();
        assert_eq!(health.problem(), None, "nothing is measured yet");
        let needs = Needs { journal_bytes: u64::MAX, ..Needs::default() };
        *health.reserve.lock() = Reserve::new(1000 << 20, &needs);
        for (free, new_value, repair) in [(100, true, true), (69, false, true), (68, false, false)]
        {
            health.free_bytes.store(free << 20, Ordering::Relaxed);
            assert_eq!(health.check_space(Purpose::NewValue).is_ok(), new_value);
            assert_eq!(health.check_space(Purpose::Repair).is_ok(), repair);
            assert_eq!(health.refuses_all(), None, "deletes are accepted");
        }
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
