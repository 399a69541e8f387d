//! The fjall engine with its key spaces, its errors, and its files.

use std::{io, ops::Bound, path::Path, thread::JoinHandle};

use bytes::Bytes;
use fjall::{AbstractTree, Database, Keyspace, OwnedWriteBatch, PersistMode, UserKey};

use crate::{Committed, KEY_BYTES_MAX, Overlay, Space, StorageError, problem::explain};

/// A key that is written only to advance the engine's clock. It has a value only in `meta`.
pub(super) const CLOCK_KEY: &[u8] = b"compacted";

#[derive(Clone)]
pub(super) struct Engine {
    pub(super) database: Database,
    pub(super) records: Keyspace,
    pub(super) meta: Keyspace,
    pub(super) hints: Keyspace,
    pub(super) digests: Keyspace,
}

impl Engine {
    pub(super) fn keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        Space::ALL.into_iter().map(|space| self.keyspace(space))
    }

    pub(super) fn keyspace(&self, space: Space) -> &Keyspace {
        match space {
            Space::Records => &self.records,
            Space::Meta => &self.meta,
            Space::Hints => &self.hints,
            Space::Digests => &self.digests,
        }
    }

    /// Whether the store has the [layout](super::layout) of format 3.
    pub(super) fn has_blobs(&self) -> bool {
        self.records.is_kv_separated()
    }

    /// Lets the engine forget all versions that no scan uses. It does so when a memtable becomes a
    /// file, for everything before the latest write. Only then it deletes merged files.
    pub(super) fn release_old_versions(&self) -> fjall::Result<()> {
        self.meta.insert(CLOCK_KEY, [])?;
        self.seal(&self.meta)
    }

    /// Requests a flush of the memtable. Another thread may be committing meanwhile.
    pub(super) fn seal(&self, keyspace: &Keyspace) -> fjall::Result<()> {
        // No flush may write this memtable before its last batch is synced.
        let _no_flush = keyspace.tree.get_flush_lock();
        keyspace.rotate_memtable()?;
        self.sync()
    }

    pub(super) fn commit(&self, overlay: Overlay) -> fjall::Result<()> {
        // The operating system has the batch when this returns.
        let mut batch = OwnedWriteBatch::with_capacity(self.database.clone(), overlay.len())
            .durability(Some(PersistMode::Buffer));
        for ((space, key), value) in overlay {
            match value {
                Some(value) => batch.insert(self.keyspace(space), &*key, &*value),
                None => batch.remove(self.keyspace(space), &*key),
            }
        }
        batch.commit()
    }

    /// Syncs the journal's bytes and its length, but not its times, which no start reads.
    pub(super) fn sync(&self) -> fjall::Result<()> {
        self.database.persist(PersistMode::SyncData)
    }
}

impl Committed for Engine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        Ok(self.keyspace(space).get(key).map_err(failed)?.map(Bytes::from_owner))
    }

    fn value_length(&self, space: Space, key: &[u8]) -> Result<Option<u64>, StorageError> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        Ok(self.keyspace(space).size_of(key).map_err(failed)?.map(u64::from))
    }
}

/// The keys from `from` on. The engine panics at a bound that is longer than any key.
pub(super) fn keys_from(from: &[u8]) -> (Bound<UserKey>, Bound<UserKey>) {
    let start = match from.len() > KEY_BYTES_MAX {
        true => Bound::Excluded(from[..KEY_BYTES_MAX].into()),
        false => Bound::Included(from.into()),
    };
    (start, Bound::Unbounded)
}

/// The keys with `prefix`, from `from` on, and before `before` unless that is empty. `None` if
/// there can be none. With an end, the engine skips other files, and the delete markers after it.
pub(super) fn keys_between(
    prefix: &[u8],
    from: &[u8],
    before: &[u8],
) -> Option<(Bound<UserKey>, Bound<UserKey>)> {
    let from = prefix.max(from);
    let is_bounded = !before.is_empty();
    if prefix.len() > KEY_BYTES_MAX || !from.starts_with(prefix) || is_bounded && before <= from {
        return None;
    }
    let end = if !is_bounded || !before.starts_with(prefix) {
        fjall::util::prefix_to_range(prefix).1
    } else if before.len() > KEY_BYTES_MAX {
        Bound::Included(before[..KEY_BYTES_MAX].into())
    } else {
        Bound::Excluded(before.into())
    };
    Some((keys_from(from).0, end))
}

pub(super) fn name_of(space: Space) -> &'static str {
    match space {
        Space::Records => "records",
        Space::Meta => "meta",
        Space::Hints => "hints",
        Space::Digests => "digests",
    }
}

/// Whether `directory` has the engine's file `version`, and whether it has a journal. The engine
/// silently creates whichever is missing.
pub(super) fn main_files(directory: &Path) -> io::Result<(bool, bool)> {
    let (mut version, mut journal) = (false, false);
    if directory.try_exists()? {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            version |= path.ends_with("version");
            journal |= path.extension().is_some_and(|extension| extension == "jnl");
        }
    }
    Ok((version, journal))
}

/// The disk space of all files below `directory`. There are a few hundred files for each 10 GB, so
/// this is for status requests, not for each put.
pub(super) fn occupied_bytes(directory: &Path) -> u64 {
    // A file may be deleted after it was listed. It occupies nothing then.
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => occupied_bytes(&entry.path()),
        Ok(metadata) => file_bytes(&metadata),
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}

/// The disk space of the files in `directory` itself.
pub(super) fn journal_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.flat_map(|entry| entry.metadata()).map(|file| file_bytes(&file)).sum()
}

#[cfg(unix)]
pub(super) fn file_bytes(metadata: &std::fs::Metadata) -> u64 {
    // The unit is 512 bytes on all file systems.
    std::os::unix::fs::MetadataExt::blocks(metadata) * 512
}

#[cfg(not(unix))]
pub(super) fn file_bytes(metadata: &std::fs::Metadata) -> u64 {
    metadata.len()
}

/// The error of a read.
pub(super) fn failed(error: impl Into<fjall::Error>) -> StorageError {
    match error.into() {
        // No checksum covers the lengths in a blob file.
        fjall::Error::Storage(fjall::LsmError::Io(error))
            if !is_bad_sector(&error) && error.kind() != io::ErrorKind::UnexpectedEof =>
        {
            io_failed(error)
        }
        fjall::Error::Storage(_) => {
            StorageError::Damaged { reason: StorageError::UNREADABLE_BLOCK.into() }
        }
        error => StorageError::Failed { reason: reason(&error) },
    }
}

pub(super) fn io_failed(error: io::Error) -> StorageError {
    StorageError::Failed { reason: explain(&error) }
}

/// Whether a read has failed with `EIO`, for which the standard library has no kind.
pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    cfg!(unix) && error.raw_os_error() == Some(5)
}

pub(super) fn reason(error: &fjall::Error) -> String {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => {
            explain(error)
        }
        fjall::Error::Locked => "it is open in another process".into(),
        fjall::Error::InvalidVersion(Some(version)) => {
            format!("it has the format {version:?}, which this version of dynkv does not know")
        }
        other => format!("{other:?}"),
    }
}

/// Tells damaged files from all other reasons, because only damaged files may be given up.
pub(super) fn cannot_open(error: fjall::Error) -> StorageError {
    let reason = reason(&error);
    match error {
        fjall::Error::Io(_)
        | fjall::Error::Storage(fjall::LsmError::Io(_))
        | fjall::Error::Locked
        | fjall::Error::JournalRecovery(fjall::JournalRecoveryError::InvalidFileName)
        | fjall::Error::InvalidVersion(Some(_))
        | fjall::Error::Poisoned => StorageError::Failed { reason },
        _ => StorageError::Damaged { reason },
    }
}

/// Starts a thread. If several nodes share the process, its name begins with that of the node's
/// thread, because log lines name the node by it.
pub(super) fn spawn(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, StorageError> {
    let thread = std::thread::current();
    let name = match thread.name().filter(|name| name.starts_with("node ")) {
        Some(node) => format!("{node} {name}"),
        None => name.into(),
    };
    std::thread::Builder::new().name(name).spawn(run).map_err(|error| StorageError::Failed {
        reason: format!("no thread for the store: {}", explain(&error)),
    })
}

/// Whether the caller runs on this thread.
pub(super) fn is_current(thread: &JoinHandle<()>) -> bool {
    thread.thread().id() == std::thread::current().id()
}

/// Waits for a thread, unless it is this one: an operation may hold the store's last reference.
pub(super) fn join(thread: JoinHandle<()>) {
    if !is_current(&thread) {
        drop(thread.join());
    }
}
