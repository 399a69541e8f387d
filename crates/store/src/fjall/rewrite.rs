//! Writes all files of the store anew, so that no deleted or overwritten value is left in them.
//!
//! Invariant: a run succeeds only if every journal, table and blob file that could hold such a
//! value is deleted. It checks that in the directory, and does not rely on the engine's counts.

use std::{
    fs, io,
    path::PathBuf,
    thread::sleep,
    time::{Duration, Instant},
};

use fjall::{AbstractTree, Keyspace};
use parking_lot::Mutex;

use crate::{
    Rewrite, Space,
    fjall::{
        engine::{CLOCK_KEY, Engine, file_bytes, reason},
        journal_limit::{journals, release_oldest},
        merges::Levels,
        reclaim::{FLUSH_TIMEOUT, Store},
        reserve::{Budget, ONE_JOURNAL_BYTES},
        synced::journal_path,
    },
    problem::mebibytes,
};

/// The journal is filled in steps of this size, because the next sync of a client includes a step.
const PADDING_BYTES: usize = 1024 * 1024;

/// After each step, the disk is left to the clients for so many times as long.
const PADDING_PAUSE_FACTOR: u32 = 3;

/// The room that a run needs besides that for the tables. It holds the filled journal and its
/// flushes at first, and later the copy of a blob file.
const WORK_BYTES: u64 = 2 * ONE_JOURNAL_BYTES;

/// How long a step waits for the engine, or for scans that use old files, and its pause meanwhile.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);

const STOPPED: &str = "the run has stopped before its end";

/// Files with their sizes.
type Files = Vec<(PathBuf, u64)>;

/// The requested runs. They have the numbers from 1 on.
#[derive(Default)]
pub(super) struct Rewrites(Mutex<Runs>);

#[derive(Default)]
struct Runs {
    requested: u64,
    begun: u64,
    ended: u64,
    /// Why the run that has ended last has failed.
    failure: Option<String>,
    /// The files at the beginning of the latest run.
    files: Files,
}

impl Rewrites {
    /// See [`Storage::rewrite`](crate::Storage::rewrite).
    pub(super) fn request(&self, number: Option<u64>) -> Rewrite {
        let mut runs = self.0.lock();
        // A run that has begun may have passed a value that was deleted since.
        let number =
            number.filter(|it| (1..=runs.requested).contains(it)).unwrap_or(runs.begun + 1);
        runs.requested = runs.requested.max(number);
        let files = if runs.begun >= number { &runs.files[..] } else { &[] };
        let has_ended = runs.ended >= number;
        Rewrite {
            number,
            done_bytes: files.iter().filter(|(path, _)| !path.exists()).map(|it| it.1).sum(),
            total_bytes: files.iter().map(|(_, bytes)| bytes).sum(),
            outcome: has_ended.then(|| runs.failure.clone().map_or(Ok(()), Err)),
        }
    }

    pub(super) fn is_requested(&self) -> bool {
        let runs = self.0.lock();
        runs.requested > runs.begun
    }
}

impl Store {
    /// Carries out the requested run. No sweep may run meanwhile: it could copy an old value.
    pub(super) fn rewrite(&self) {
        let Levels { engine, directory, .. } = &*self.levels;
        let journals = journals(directory).into_iter().map(|it| sized(journal_path(directory, it)));
        let files = files_of(engine).into_iter().flatten().chain(journals).collect();
        let number = {
            let mut runs = self.rewrites.0.lock();
            runs.begun = runs.requested;
            runs.files = files;
            runs.begun
        };
        let failure = self.replace_all_files().err().map(|error| reason(&error));
        let mut runs = self.rewrites.0.lock();
        runs.ended = number;
        runs.failure = failure;
    }

    fn replace_all_files(&self) -> fjall::Result<()> {
        let (levels, engine) = (&self.levels, &self.levels.engine);
        let seqno = engine.database.seqno();
        if self.is_too_large(Space::Hints) {
            return Err(self.failure("the node has too many hints: see `dyn hints list`"));
        }
        if Space::ALL.into_iter().any(|space| self.is_too_large(space)) {
            let why = "the store is too large for its old layout: see `dyn node convert`";
            return Err(self.failure(why));
        }
        self.wait_for_room(self.needed_bytes(), Budget::Spare)?;
        if !levels.has_free(self.needed_bytes(), Budget::Spare) {
            return Err(self.lacks_room("the run has not begun"));
        }
        self.replace_journals()?;
        self.wait("a snapshot still reads the old values", || {
            engine.release_old_versions()?;
            Ok(engine.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc() >= seqno)
        })?;
        // Later files get only the values that the merges keep, or that clients have written since.
        let mut old = files_of(engine)?;
        for space in Space::ALL {
            if !self.merge_levels(space, true, Budget::Spare)? {
                return Err(self.lacks_room(STOPPED));
            }
        }
        if engine.has_blobs() && !self.rewrite_blobs(0, Budget::Spare)? {
            return Err(self.lacks_room(STOPPED));
        }
        self.wait("a snapshot still reads an old file, or a value in it is damaged", || {
            engine.release_old_versions()?;
            old.retain(|(path, _)| !matches!(path.try_exists(), Ok(false)));
            Ok(old.is_empty())
        })
    }

    /// The engine begins a new journal only when the present one is full, so this fills it.
    fn replace_journals(&self) -> fjall::Result<()> {
        let (levels, engine) = (&self.levels, &self.levels.engine);
        let present = journals(&levels.directory).into_iter().max().unwrap_or(0);
        let next = journal_path(&levels.directory, present + 1);
        let padding = vec![0; PADDING_BYTES];
        for _ in 0..=ONE_JOURNAL_BYTES as usize / PADDING_BYTES {
            if next.exists() || levels.has_ended() {
                break;
            }
            // A step goes to the journal and to a table.
            if !levels.has_free(2 * PADDING_BYTES as u64, Budget::Spare) {
                return Err(self.lacks_room(STOPPED));
            }
            let begun = Instant::now();
            engine.meta.insert(CLOCK_KEY, &padding[..])?;
            engine.seal(&engine.meta)?;
            levels.wait_for_flushes(&[Space::Meta], FLUSH_TIMEOUT);
            sleep((begun.elapsed() * PADDING_PAUSE_FACTOR).min(PAUSE));
        }
        self.wait("the engine keeps an old journal", || {
            if !levels.has_free(0, Budget::Spare) {
                return Err(self.lacks_room(STOPPED));
            }
            release_oldest(levels, 0)?;
            Ok(journals(&levels.directory).into_iter().min() > Some(present))
        })
    }

    /// Repeats `step` until it returns true. `otherwise` is the reason if it never does.
    fn wait(
        &self,
        otherwise: &str,
        mut step: impl FnMut() -> fjall::Result<bool>,
    ) -> fjall::Result<()> {
        let until = Instant::now() + PATIENCE;
        while !step()? {
            if self.levels.has_ended() || Instant::now() >= until {
                return Err(self.failure(otherwise));
            }
            sleep(PAUSE);
        }
        Ok(())
    }

    /// The room that a run needs beyond the reserve.
    fn needed_bytes(&self) -> u64 {
        self.merged_bytes(&Space::ALL) + WORK_BYTES
    }

    fn lacks_room(&self, what: &str) -> fjall::Error {
        let health = &self.levels.health;
        self.levels.measure();
        let reserve = health.reserve().kept_bytes(Budget::Spare);
        self.failure(&format!(
            "{what}, because the disk is too full. A run needs {} of free space, including the reserve of {} for deletes, and {} are free. Enlarge the volume, or make room outside the data directory",
            mebibytes(self.needed_bytes() + reserve),
            mebibytes(reserve),
            mebibytes(health.free_bytes()),
        ))
    }

    fn failure(&self, why: &str) -> fjall::Error {
        let why = match self.levels.health.refuses_all() {
            Some(problem) if self.levels.health.has_failed() => problem.to_string(),
            _ if self.levels.has_ended() => "the store is closing".into(),
            _ => why.into(),
        };
        io::Error::other(why).into()
    }
}

/// The tables and blob files of all key spaces.
fn files_of(engine: &Engine) -> io::Result<Files> {
    let mut files = Files::new();
    for keyspace in engine.keyspaces() {
        // The next merge would miss the files of a flush in progress.
        let _no_flush = keyspace.tree.get_flush_lock();
        files.extend(files_in(keyspace)?.into_iter().map(sized));
    }
    Ok(files)
}

/// The tables and blob files in the folder of a key space, also unfinished ones.
pub(super) fn files_in(keyspace: &Keyspace) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for folder in ["tables"].into_iter().chain(keyspace.is_kv_separated().then_some("blobs")) {
        for entry in fs::read_dir(keyspace.path().join(folder))? {
            files.push(entry?.path());
        }
    }
    Ok(files)
}

fn sized(path: PathBuf) -> (PathBuf, u64) {
    // A file may be deleted after it was listed.
    let bytes = fs::metadata(&path).map_or(0, |file| file_bytes(&file));
    (path, bytes)
}
