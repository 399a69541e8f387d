//! The folders on this machine that snapshots and stores are fetched to.
//!
//! ```text
//! DIR/.dyn-lock                      locked by the command that writes to DIR
//! DIR/NAME/manifest.partial          until all files are fetched
//! DIR/NAME/manifest.json             from then on
//! DIR/NAME/NAME.NODE.snapshot        or `store/`; with `.partial` until it is verified and synced
//! ```

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dynkv_client::Client;
use dynkv_client::proto::{Past, Recoveries};

use super::manifest::{Absence, FINISHED, FORMAT, Manifest, Origin, UNFINISHED, inside, target};
use crate::error::AdminError;

/// A manifest while it is written.
const NEW: &str = "manifest.new";

/// For `map_err`: names the file or folder that could not be used.
pub(super) fn unusable(path: &Path) -> impl FnOnce(io::Error) -> AdminError {
    move |error| {
        AdminError::Invalid(format!(
            "cannot use {} ({error}): check the path, its permissions and the free space",
            path.display()
        ))
    }
}

/// Options that create a file which only its owner may read.
fn private_file() -> fs::OpenOptions {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.read(true).write(true).create(true).truncate(false);
    options
}

/// Creates a folder and its parents durably. Only their owner may enter the new ones.
pub(super) fn create_private(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !folder.exists()).count();
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(sync)
}

/// Syncs a folder, unless its file system has no such operation, like some file shares.
pub(super) fn sync(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match File::open(folder)?.sync_all() {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Opens a file that an earlier attempt may have begun, and drops its cached pages.
///
/// After a failed sync, Linux keeps pages that the disk lacks. On ext4, even writing them again
/// does not store them.
pub(super) fn open_partial(path: &Path) -> io::Result<File> {
    let file = private_file().open(path)?;
    // Only clean pages are dropped. If this sync fails, later reads show which pages are lost.
    drop(file.sync_data());
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(file)
}

fn remove(folder: &Path, file: &str) -> io::Result<()> {
    match fs::remove_file(folder.join(file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The folder that the user has named. No other command writes to it meanwhile.
pub(super) struct Destination {
    pub(super) path: PathBuf,
    cluster: String,
    founding: String,
    past: Past,
    _lock: File,
}

/// The folder of one snapshot or store.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) is_finished: bool,
}

impl Destination {
    pub(super) fn lock(client: &Client, path: &Path) -> Result<Destination, AdminError> {
        let opened = create_private(path).and_then(|()| inside(path, ".dyn-lock"));
        let lock = opened.and_then(|file| private_file().open(file)).map_err(unusable(path))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => AdminError::Refused(format!(
                "another `dyn snapshot` writes to {}: wait until it has ended",
                path.display()
            )),
            TryLockError::Error(error) => unusable(path)(error),
        })?;
        let founding = client.view().membership().founding().map(|it| it.id.to_string());
        let (cluster, founding) = (client.cluster().into(), founding.unwrap_or_default());
        let past = Recoveries::fold(client.view().history()).past().clone();
        Ok(Destination { path: path.into(), cluster, founding, past, _lock: lock })
    }

    /// The folder `name`, if an earlier command has begun it. Refuses any other content.
    pub(super) fn open(&self, name: &str) -> Result<Option<Folder>, AdminError> {
        let path = inside(&self.path, name).map_err(unusable(&self.path))?;
        let taken = |by: &str| {
            AdminError::Refused(format!("{} holds {by}: choose another folder", path.display()))
        };
        for (file, is_finished) in [(FINISHED, true), (UNFINISHED, false)] {
            if let Some(manifest) = Manifest::read_file(&path, file)? {
                if manifest.name != name || manifest.founding != self.founding {
                    return Err(taken("another snapshot, or one of another cluster"));
                }
                return Ok(Some(Folder { path, manifest, is_finished }));
            }
        }
        let mut files = fs::read_dir(&path).into_iter().flatten().flatten();
        if files.all(|file| file.file_name() == NEW) { Ok(None) } else { Err(taken("other files")) }
    }

    /// Begins the folder `name`, for which [`open`](Destination::open) has found nothing.
    pub(super) fn create(&self, name: &str, backup: Option<Origin>) -> Result<Folder, AdminError> {
        let manifest = Manifest {
            dynkv_backup: 1,
            name: name.into(),
            cluster: self.cluster.clone(),
            founding: self.founding.clone(),
            past: Some(self.past.clone()).filter(|past| *past != Past::default()),
            backup,
            nodes: Vec::new(),
            absent: None,
        };
        let path = inside(&self.path, name).map_err(unusable(&self.path))?;
        let folder = Folder { path, manifest, is_finished: false };
        let begun = create_private(&folder.path).and_then(|()| folder.write(UNFINISHED));
        begun.map_err(unusable(&folder.path))?;
        Ok(folder)
    }

    /// The folders that backups of this cluster have written, and that still have their names.
    pub(super) fn backups(&self) -> Vec<Folder> {
        self.of_founding().filter(|folder| self.has_same_past(folder)).collect()
    }

    /// The backups that a restore separates from this cluster. Their cluster may still run.
    pub(super) fn backups_of_other_pasts(&self) -> impl Iterator<Item = Folder> {
        self.of_founding().filter(|folder| !self.has_same_past(folder))
    }

    fn has_same_past(&self, folder: &Folder) -> bool {
        self.past.agrees_with(folder.manifest.past.as_ref().unwrap_or(&Past::default()))
    }

    fn of_founding(&self) -> impl Iterator<Item = Folder> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let folders = entries.filter_map(|entry| self.open(entry.file_name().to_str()?).ok()?);
        folders.filter(|folder| folder.manifest.backup.is_some())
    }
}

impl Folder {
    fn write(&self, file: &str) -> io::Result<()> {
        let new = inside(&self.path, NEW)?;
        let mut out = private_file().truncate(true).open(&new)?;
        out.write_all(&serde_json::to_vec_pretty(&self.manifest)?)?;
        out.write_all(b"\n")?;
        out.sync_all()?;
        fs::rename(new, self.path.join(file))?;
        sync(&self.path)
    }

    /// Notes the absent members, so that a later run can continue the fetch without them.
    pub(super) fn note(&mut self, absence: Option<Absence>) -> Result<(), AdminError> {
        self.manifest.dynkv_backup = if absence.is_some() { FORMAT } else { 1 };
        self.manifest.absent = absence;
        self.write(UNFINISHED).map_err(unusable(&self.path))
    }

    /// Writes the manifest under its final name.
    pub(super) fn finish(&mut self) -> Result<(), AdminError> {
        let written = self.write(FINISHED).and_then(|()| remove(&self.path, UNFINISHED));
        written.map_err(unusable(&self.path))?;
        self.is_finished = true;
        Ok(())
    }

    /// Whether it has all files of its set, each with its size. The files are not read.
    pub(super) fn looks_intact(&self) -> bool {
        let size = |path| inside(&self.path, path).and_then(fs::metadata).map(|it| it.len()).ok();
        let mut files = self.manifest.nodes.iter().flat_map(|part| &part.files);
        self.is_finished
            && self.manifest.why_not_one_set().is_none()
            && files.all(|file| size(&file.path) == Some(file.bytes))
    }

    /// The time since a file in the folder was last written.
    pub(super) fn idle(&self) -> Duration {
        let files = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let ages = files.filter_map(|file| file.metadata().ok()?.modified().ok());
        ages.map(|time| time.elapsed().unwrap_or_default()).min().unwrap_or(Duration::MAX)
    }

    /// Deletes the snapshot files that a backup has written. The folder counts as unfinished first,
    /// so that the next backup completes a deletion that was interrupted.
    pub(super) fn remove_files(&self) -> io::Result<()> {
        if self.is_finished {
            fs::rename(self.path.join(FINISHED), self.path.join(UNFINISHED))?;
            sync(&self.path)?;
        }
        for node in self.manifest.backup.iter().flat_map(|origin| &origin.members) {
            let file = target(&self.manifest.name, *node);
            remove(&self.path, &format!("{file}.partial"))?;
            remove(&self.path, &file)?;
        }
        Ok(())
    }

    /// Deletes the manifest, and then the folder if nothing else is in it.
    pub(super) fn remove_rest(&self) -> io::Result<()> {
        [NEW, UNFINISHED].iter().try_for_each(|file| remove(&self.path, file))?;
        fs::remove_dir(&self.path)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(target_os = "linux")]
    fn folder_that_cannot_be_synced_is_accepted() {
        assert!(std::fs::File::open("/proc").unwrap().sync_all().is_err());
        super::sync("/proc".as_ref()).unwrap();
    }
}
