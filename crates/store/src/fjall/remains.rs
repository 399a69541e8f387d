//! Reads all that is readable of a closed store, without changing it.
//!
//! The engine changes the files that it opens. So it opens a scratch folder, which has links to the
//! tables and a copy of the journals' intact batches.

use std::{fs, io, path::Path};

use bytes::Bytes;
use fjall::{AbstractTree, Database, SeqNo};

use crate::{
    Committed, KEY_BYTES_MAX, Space, StorageError,
    fjall::{
        check::{Lock, check_structure},
        engine::{Engine, cannot_open, failed, io_failed},
        journal::{Journals, Loss},
        memtables::resize,
        open_engine,
        options::FjallOptions,
    },
};

/// The readable part of a store.
pub struct Remains {
    engine: Engine,
    loss: Option<Loss>,
    _lock: Lock,
}

impl Remains {
    /// Creates the folder `scratch`. The caller removes it.
    pub fn open(store: &Path, scratch: &Path) -> Result<Remains, StorageError> {
        let lock = Lock::take(store)?;
        check_structure(store)?;
        let journals = Journals::read(store).map_err(io_failed)?;
        let prepare = || {
            fs::create_dir(scratch)?;
            for name in ["version", "lock", "keyspaces"] {
                mirror(&std::path::absolute(store.join(name))?, &scratch.join(name))?;
            }
            journals.copy_intact(scratch)
        };
        prepare().map_err(io_failed)?;
        let options = FjallOptions::default().with_cache(16 * 1024 * 1024);
        resize(scratch, &options).map_err(|error| cannot_open(error.into()))?;
        // Without a worker, no compaction runs.
        let builder = Database::builder(scratch).worker_threads_unchecked(0);
        let engine = open_engine(builder, &options)?;
        for keyspace in engine.keyspaces() {
            keyspace.tree.flush_active_memtable(0).map_err(|error| cannot_open(error.into()))?;
        }
        Ok(Remains { engine, loss: journals.loss(), _lock: lock })
    }

    /// Whether synced batches are missing. Then any entry may be out of date.
    pub fn lacks_batches(&self) -> bool {
        self.loss.is_some()
    }

    /// The value of `key`, if it has one that is readable.
    pub fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(readable(self.engine.get(space, key))?.flatten())
    }

    /// A value that `key` had before the first missing batch, if the engine still has one.
    pub fn get_before_loss(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        let seqno = self.loss.map_or(SeqNo::MAX, |loss| loss.seqno);
        let read = self.engine.keyspace(space).tree.get(key, seqno);
        Ok(readable(read.map_err(failed))?.flatten().map(Bytes::from_owner))
    }

    /// Visits the current entries, in no order. Returns whether all could be read.
    ///
    /// An entry is left out if a bad block may have replaced or deleted it.
    pub fn scan<E: From<StorageError>>(
        &self,
        space: Space,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), E>,
    ) -> Result<bool, E> {
        let keyspace = self.engine.keyspace(space);
        let mut is_whole = true;
        // Unlike the iterator of a key space, that of a table continues after a bad block.
        for table in keyspace.tree.current_version().iter_tables() {
            // After a bad index, it may repeat the error without end.
            for entry in table.iter().take(table.metadata.item_count as usize) {
                let Some(entry) = readable(entry.map_err(failed))? else {
                    is_whole = false;
                    continue;
                };
                let key = entry.key.user_key;
                match readable(keyspace.tree.get_internal_entry(&key, SeqNo::MAX).map_err(failed))?
                {
                    Some(Some(current)) if current.key.seqno == entry.key.seqno => {
                        match self.get(space, &key)? {
                            Some(value) => visit(Bytes::from_owner(key), value)?,
                            None => is_whole = false,
                        }
                    }
                    Some(_) => {}
                    None => is_whole = false,
                }
            }
        }
        Ok(is_whole)
    }
}

/// Turns damage into `None`.
fn readable<T>(read: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match read {
        Err(StorageError::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Copies a file or a folder, but links to tables and blob files, which the engine never changes.
fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        return fs::read_dir(from)?.try_for_each(|entry| {
            let name = entry?.file_name();
            mirror(&from.join(&name), &to.join(&name))
        });
    }
    #[cfg(unix)]
    if from.parent().is_some_and(|folder| folder.ends_with("tables") || folder.ends_with("blobs")) {
        return std::os::unix::fs::symlink(from, to);
    }
    // Not `fs::copy`: the copy of a read-only file must be writable.
    io::copy(&mut fs::File::open(from)?, &mut fs::File::create(to)?).map(drop)
}
