//! The file `synced`: how far the journals are known to be on disk.
//!
//! Invariant: the file never names a batch that was not synced. It is written after each sync and
//! left to the operating system, so it costs no second sync and may lag behind after a power cut.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Seek, Write},
    path::{Path, PathBuf},
};

use bytes::Buf;
use fjall::PersistMode;
use xxhash_rust::xxh3::xxh3_64;

use crate::{durable::replace, fjall::engine::Engine};

pub(super) const FILE: &str = "synced";
const FORMAT: u8 = 1;

/// A place in the journals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of the journal that was being written.
    pub(super) journal: u64,
    /// The sequence number of its last batch, plus 1. 0 if it had none.
    pub(super) end: u64,
}

impl Position {
    /// Reads the file. `None` if it is missing, damaged or of another format.
    pub(super) fn load(directory: &Path) -> io::Result<Option<Position>> {
        match fs::read(directory.join(FILE)) {
            Ok(bytes) => Ok(Position::decode(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn encode(self) -> Vec<u8> {
        let mut out =
            [&[FORMAT][..], &self.journal.to_be_bytes(), &self.end.to_be_bytes()].concat();
        out.extend(xxh3_64(&out).to_be_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Position> {
        let mut numbers = bytes.get(1..17)?;
        let position = Position { journal: numbers.get_u64(), end: numbers.get_u64() };
        bytes.starts_with(&position.encode()).then_some(position)
    }
}

pub(super) fn journal_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number}.jnl"))
}

/// The number in the name of a journal. `None` for other files.
pub(super) fn journal_number(name: &OsStr) -> Option<u64> {
    name.to_str()?.strip_suffix(".jnl")?.parse().ok()
}

/// Syncs the journal and keeps the file up to date, for the thread that writes.
pub(super) struct Synced {
    directory: PathBuf,
    file: File,
    committed: Position,
    /// The journal after that of `committed`.
    next_journal: PathBuf,
    /// The journal's number and file, opened before the first commit that is not synced yet.
    ///
    /// Linux reports a failed write once to each open file. The engine's worker syncs the engine's
    /// file before a flush. If that fails, a sync that has waited for the same file succeeds.
    unsynced: Option<(u64, File)>,
    /// No later sync makes up for a failed one.
    has_failed: bool,
}

impl Synced {
    /// The journals must be synced up to `committed`.
    pub(super) fn create(directory: &Path, committed: Position) -> io::Result<Synced> {
        let file = replace(directory, FILE, &committed.encode())?;
        let next_journal = journal_path(directory, committed.journal + 1);
        let directory = directory.into();
        Ok(Synced { directory, file, committed, next_journal, unsynced: None, has_failed: false })
    }

    /// Runs the commit of a batch whose sequence number will be at least `seqno`.
    pub(super) fn commit(
        &mut self,
        seqno: u64,
        commit: impl FnOnce() -> fjall::Result<()>,
    ) -> fjall::Result<()> {
        if self.has_failed {
            return Err(fjall::Error::Poisoned);
        }
        // The engine does not report a new journal. Looking afterwards could find an empty one.
        let is_new = self.next_journal.exists();
        let journal = self.committed.journal + u64::from(is_new);
        if self.unsynced.is_none() {
            let file = File::options().write(true).open(journal_path(&self.directory, journal));
            // A lack of file descriptors must not fail the store.
            self.unsynced = file.ok().map(|file| (journal, file));
        }
        commit()?;
        if is_new {
            self.next_journal = journal_path(&self.directory, journal + 1);
        }
        self.committed = Position { journal, end: seqno + 1 };
        Ok(())
    }

    /// Brings all commits so far to the disk, and records that.
    pub(super) fn sync(&mut self, engine: &Engine) -> fjall::Result<()> {
        if self.has_failed {
            return Err(fjall::Error::Poisoned);
        }
        let mut has_all = false;
        if let Some((journal, file)) = self.unsynced.take() {
            file.sync_data().inspect_err(|_| self.has_failed = true)?;
            has_all = journal == self.committed.journal && !self.next_journal.exists();
        }
        if !has_all {
            engine.sync()?;
        }
        // Fails if the engine's worker has failed meanwhile.
        engine.database.persist(PersistMode::Buffer)?;
        self.file.rewind()?;
        Ok(self.file.write_all(&self.committed.encode())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_pinned_and_checked() {
        let position = Position { journal: 2, end: 0x0304 };
        let bytes = position.encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "01000000000000000200000000000003043315095f338f8246");
        assert_eq!(Position::decode(&bytes), Some(position));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 2;
            assert_eq!((Position::decode(&damaged), Position::decode(&bytes[..at])), (None, None));
        }
    }
}
