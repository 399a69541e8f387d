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
use xxhash_rust::xxh3::xxh3_64;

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

/// Keeps the file up to date, for the thread that writes.
pub(super) struct Synced {
    directory: PathBuf,
    file: File,
    committed: Position,
    /// The journal after that of `committed`.
    next_journal: PathBuf,
}

impl Synced {
    /// The journals must be synced up to `committed`.
    pub(super) fn create(directory: &Path, committed: Position) -> io::Result<Synced> {
        let path = directory.join(FILE);
        let file = File::options().create(true).truncate(false).write(true).open(path)?;
        let next_journal = journal_path(directory, committed.journal + 1);
        let mut synced = Synced { directory: directory.into(), file, committed, next_journal };
        synced.note_sync()?;
        synced.file.sync_all()?;
        File::open(directory)?.sync_all()?;
        Ok(synced)
    }

    /// Runs the commit of a batch whose sequence number will be at least `seqno`.
    pub(super) fn commit(
        &mut self,
        seqno: u64,
        commit: impl FnOnce() -> fjall::Result<()>,
    ) -> fjall::Result<()> {
        // The engine does not report a new journal. Looking afterwards could find an empty one.
        let is_new = self.next_journal.exists();
        commit()?;
        let journal = self.committed.journal + u64::from(is_new);
        if is_new {
            self.next_journal = journal_path(&self.directory, journal + 1);
        }
        self.committed = Position { journal, end: seqno + 1 };
        Ok(())
    }

    /// Records that all commits so far are on disk.
    pub(super) fn note_sync(&mut self) -> io::Result<()> {
        self.file.rewind()?;
        self.file.write_all(&self.committed.encode())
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
