//! Watches the files that a merge writes: syncs them in steps, and stops the merge without room.

use std::{
    collections::BTreeMap,
    fmt,
    fs::{self, File},
    io,
    path::PathBuf,
    sync::Arc,
};

use lsm_tree::{AbstractTree, AnyTree, Table};
use thiserror::Error;

use crate::fjall::health::Health;

/// New files are synced in steps of this size. The engine syncs a file only at its end, which
/// delays the journal. For the last file of a merge, it also blocks all reads meanwhile.
const STEP_BYTES: usize = 2 * 1024 * 1024;

/// The error of a merge that was stopped. The engine's state is as before that merge.
#[derive(Error)]
#[error("the node has stopped the merge; no data is affected")]
pub(super) struct Stopped;

/// The engine logs its errors in this form.
impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Stopped {
    pub(super) fn error() -> lsm_tree::Error {
        io::Error::other(Stopped).into()
    }

    pub(super) fn has_caused(error: &fjall::Error) -> bool {
        let fjall::Error::Storage(lsm_tree::Error::Io(error)) = error else { return false };
        matches!(error.get_ref(), Some(cause) if cause.is::<Stopped>())
    }
}

/// Syncs the files that a key space is getting.
pub(super) struct WriteBack {
    /// The folders of new files, each with the lowest number that these can have.
    folders: [(PathBuf, u64); 2],
    synced_bytes: BTreeMap<PathBuf, u64>,
}

impl WriteBack {
    /// For the files that are newer than those of the present version.
    pub(super) fn new(tree: &AnyTree) -> WriteBack {
        let folder = &tree.tree_config().path;
        let version = tree.current_version();
        let next_table = version.iter_tables().map(Table::id).max().map_or(0, |id| id + 1);
        let next_blob = version.blob_files.list_ids().max().map_or(0, |id| id + 1);
        WriteBack {
            folders: [(folder.join("tables"), next_table), (folder.join("blobs"), next_blob)],
            synced_bytes: BTreeMap::new(),
        }
    }

    /// Syncs the new files that have grown. The engine's own sync reports any error again.
    pub(super) fn sync_grown(&mut self) {
        for (folder, first) in &self.folders {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
                if number >= Some(*first)
                    && let Ok(bytes) = entry.metadata().map(|file| file.len())
                    && self.synced_bytes.insert(entry.path(), bytes) != Some(bytes)
                {
                    drop(File::open(entry.path()).and_then(|file| file.sync_data()));
                }
            }
        }
    }
}

pub(super) struct NewFiles {
    pub(super) write_back: WriteBack,
    step_bytes: usize,
    must_stop: Box<dyn Fn() -> bool + Send>,
    health: Arc<Health>,
    /// The bytes that count as [borrowed](Health::borrow) until this value is dropped.
    borrowed_bytes: u64,
}

impl NewFiles {
    /// For a merge that begins now. It calls `must_stop` at each step.
    pub(super) fn new(
        tree: &AnyTree,
        health: Arc<Health>,
        must_stop: impl Fn() -> bool + Send + 'static,
    ) -> NewFiles {
        NewFiles {
            write_back: WriteBack::new(tree),
            step_bytes: 0,
            must_stop: Box::new(must_stop),
            health,
            borrowed_bytes: 0,
        }
    }

    /// To be called before the merge writes `bytes`.
    pub(super) fn grow(&mut self, bytes: usize) -> lsm_tree::Result<()> {
        if self.step_bytes >= STEP_BYTES {
            if (self.must_stop)() {
                return Err(Stopped::error());
            }
            self.health.borrow(self.step_bytes as u64);
            self.borrowed_bytes += self.step_bytes as u64;
            self.step_bytes = 0;
            self.write_back.sync_grown();
        }
        self.step_bytes += bytes;
        Ok(())
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        self.health.give_back(self.borrowed_bytes);
    }
}
