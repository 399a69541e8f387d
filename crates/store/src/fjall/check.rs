//! The checks of a store's files before it serves.

use std::{
    fs::{self, File, TryLockError},
    io::{self, BufReader},
    path::Path,
};

use bytes::Buf;
use fjall::AbstractTree;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use crate::{
    Space, StorageError,
    durable::replace,
    fjall::{
        engine::{Engine, cannot_open, io_failed, is_bad_sector, main_files},
        journal::{Journals, hash},
        memtables::resize,
        options::FjallOptions,
        synced::{self, Position},
    },
};

/// An empty file that makes the next start check all tables.
const SUSPECT: &str = "suspect";

fn damaged<T>(reason: String) -> Result<T, StorageError> {
    Err(StorageError::Damaged { reason })
}

/// The engine's lock, held while its files are read without it.
pub(super) struct Lock(File);

impl Lock {
    pub(super) fn take(directory: &Path) -> Result<Lock, StorageError> {
        let path = directory.join("lock");
        // NFS locks only files that are open for writing; a backup may be read-only.
        let file = File::options().write(true).open(&path).or_else(|_| File::open(&path));
        let file = file.map_err(io_failed)?;
        match file.try_lock() {
            Ok(()) => Ok(Lock(file)),
            Err(TryLockError::WouldBlock) => Err(cannot_open(fjall::Error::Locked)),
            Err(TryLockError::Error(error)) => Err(io_failed(error)),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A child process that is just starting has the file open, too.
        drop(self.0.unlock());
    }
}

/// Checks that no synced write is missing, applies the options, and cuts off a torn tail. Writes
/// again all that an earlier run may have failed to sync. Returns the journals' durable end.
pub(super) fn prepare(directory: &Path, options: &FjallOptions) -> Result<Position, StorageError> {
    let _lock = Lock::take(directory)?;
    check_structure(directory)?;
    let journals = Journals::read_from_disk(directory).map_err(io_failed)?;
    if let Some(loss) = journals.loss() {
        return damaged(format!("the journal {}.jnl lacks synced writes", loss.journal));
    }
    rewrite_current(directory).map_err(io_failed)?;
    resize(directory, options).map_err(|error| cannot_open(error.into()))?;
    journals.rewrite_unsynced().and_then(|()| journals.cut_tail()).map_err(io_failed)
}

/// Replaces each file `current` by a copy. The engine syncs tables, blobs and a manifest before it
/// renames this file, so only that rename may be visible without being durable. The engine is about
/// to delete the files of the former manifest.
fn rewrite_current(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory.join("keyspaces"))? {
        let folder = entry?.path();
        if folder.join("current").exists() {
            replace(&folder, "current", &fs::read(folder.join("current"))?)?;
        }
    }
    Ok(())
}

/// Checks the files that list the others. The engine trusts them, and deletes what they omit.
pub(super) fn check_structure(directory: &Path) -> Result<(), StorageError> {
    match main_files(directory).map_err(io_failed)? {
        (true, true) => {}
        (true, false) => return damaged("its journal is missing".into()),
        (false, _) => return damaged("its file `version` is missing".into()),
    }
    let mut found = 0;
    for entry in fs::read_dir(directory.join("keyspaces")).map_err(io_failed)? {
        let folder = entry.map_err(io_failed)?.path();
        match has_intact_manifest(&folder) {
            Ok(true) => found += 1,
            Err(error) if error.kind() != io::ErrorKind::NotFound && folder.is_dir() => {
                return Err(io_failed(error));
            }
            // The creation of a key space may have been interrupted.
            _ if fs::read_dir(folder.join("tables")).map_or(0, Iterator::count) == 0 => {}
            _ => return damaged(format!("the list of tables in {} is lost", folder.display())),
        }
    }
    // The engine has a key space of its own. All exist before the file `synced` does.
    if found <= Space::ALL.len() && directory.join(synced::FILE).exists() {
        return damaged("a folder in `keyspaces` is missing or incomplete".into());
    }
    Ok(())
}

/// The file `current` has the number of the manifest (u64) and its xxh3-128 hash.
fn has_intact_manifest(folder: &Path) -> io::Result<bool> {
    let current = fs::read(folder.join("current"))?;
    let Some(mut current) = current.get(..24) else { return Ok(false) };
    let manifest = fs::read(folder.join(format!("v{}", current.get_u64_le())))?;
    Ok(xxh3_128(&manifest) == current.get_u128_le())
}

/// Makes the next start check all tables.
pub(super) fn suspect(directory: &Path) {
    // If this fails, the next run meets the damage again.
    drop(File::create(directory.join(SUSPECT)));
}

/// Checks the tables that a start reads, and after a [`suspect`] all of them.
pub(super) fn check_tables(engine: &Engine, directory: &Path) -> Result<(), StorageError> {
    let flag = directory.join(SUSPECT);
    let spaces = if flag.exists() { &Space::ALL[..] } else { &[Space::Meta, Space::Hints] };
    for space in spaces {
        let version = engine.keyspace(*space).tree.current_version();
        let tables = version.iter_tables().map(|table| (table.path.as_path(), table.checksum()));
        let blobs = version.blob_files.iter().map(|file| (file.path(), file.checksum()));
        for (path, checksum) in tables.chain(blobs) {
            let file = File::open(path).map_err(io_failed)?;
            let mut sum = Xxh3Default::new();
            match hash(&mut BufReader::with_capacity(256 * 1024, file), &mut sum) {
                Ok(()) if sum.digest128() == checksum.into_u128() => {}
                Err(error) if !is_bad_sector(&error) => return Err(io_failed(error)),
                _ => return damaged(format!("{} fails its checksum", path.display())),
            }
        }
    }
    if flag.exists() { fs::remove_file(flag).map_err(io_failed) } else { Ok(()) }
}
