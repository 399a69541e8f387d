//! Creates a store, so that an interruption at any step leaves a folder that counts as empty.
//!
//! The engine creates its files in a subfolder, because the store's own folder may be a mount point
//! and cannot be renamed then. The file `synced` comes last, and before the first write.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use fjall::Database;

use crate::{
    StorageError,
    durable::{create_dir_durably, sync_folder},
    fjall::{
        check::Lock,
        engine::{io_failed, main_files},
        journal::Journals,
        open_engine,
        options::FjallOptions,
        synced::{self, Position, Synced},
    },
};

const CREATING: &str = "creating";

/// The files of a new store, in the order in which they appear. They are deleted in reverse.
const FILES: [&str; 3] = ["0.jnl", "version", "keyspaces"];

/// Whether `directory` has no store, or only the beginning of one that never had a write.
///
/// The remains of a store that the engine began to create in place meet the same conditions.
pub(super) fn is_missing(directory: &Path) -> io::Result<bool> {
    let has_no_batch = match main_files(directory)? {
        (false, false) => true,
        _ => !directory.join(synced::FILE).try_exists()? && Journals::read(directory)?.are_new(),
    };
    Ok(has_no_batch && !has_tables(directory)?)
}

/// Whether any key space has a table, apart from the engine's own.
fn has_tables(directory: &Path) -> io::Result<bool> {
    for space in if_found(fs::read_dir(directory.join("keyspaces")))?.into_iter().flatten() {
        let folder = space?.path();
        if folder.is_dir()
            && !folder.ends_with("0")
            && if_found(fs::read_dir(folder.join("tables")))?.is_some_and(|all| all.count() > 0)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Creates an empty store in `directory`, if the store [`is_missing`].
pub(super) fn if_missing(directory: &Path, options: &FjallOptions) -> Result<(), StorageError> {
    if !is_missing(directory).map_err(io_failed)? {
        return Ok(());
    }
    create_dir_durably(directory).map_err(io_failed)?;
    File::options().create(true).append(true).open(directory.join("lock")).map_err(io_failed)?;
    let _lock = Lock::take(directory)?;
    // Another process may have been faster.
    if is_missing(directory).map_err(io_failed)? {
        clear(directory).map_err(io_failed)?;
        let builder = Database::builder(directory.join(CREATING)).worker_threads_unchecked(0);
        drop(open_engine(builder, options)?);
        publish(directory).map_err(io_failed)?;
    }
    Ok(())
}

fn clear(directory: &Path) -> io::Result<()> {
    for name in [CREATING, synced::FILE].into_iter().chain(FILES.into_iter().rev()) {
        let path = directory.join(name);
        let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        if if_found(removed)?.is_some() {
            sync_folder(directory)?;
        }
    }
    Ok(())
}

fn publish(directory: &Path) -> io::Result<()> {
    let new = directory.join(CREATING);
    // The engine begins a journal as 64 MiB of zeros, which the checks would have to read. It cuts
    // them off when it opens the store, so either length may survive a power cut.
    File::options().write(true).open(synced::journal_path(&new, 0))?.set_len(0)?;
    // The engine does not sync the names of its key spaces.
    sync_folder(&new.join("keyspaces"))?;
    for name in FILES {
        fs::rename(new.join(name), directory.join(name))?;
        sync_folder(directory)?;
    }
    fs::remove_dir_all(new)?;
    Synced::create(directory, Position::default()).map(drop)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_journal_has_nothing_to_read() {
        let dir = tempfile::tempdir().unwrap();
        if_missing(dir.path(), &FjallOptions::default()).unwrap();
        assert_eq!(fs::metadata(dir.path().join("0.jnl")).unwrap().len(), 0);
        assert!(!is_missing(dir.path()).unwrap());

        fs::remove_file(dir.path().join(synced::FILE)).unwrap();
        assert!(is_missing(dir.path()).unwrap(), "the creation was interrupted");
    }
}
