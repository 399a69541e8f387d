//! The data directory of a node: its identity, its format and its lock.
//!
//! ```text
//!  DIR/node.json   format, cluster, node id, disk id, boot counter; replaced atomically at each start
//!  DIR/lock        locked while a process uses the directory
//!  DIR/store/      fjall
//!  DIR/store.aside-<disk>-<boot>/   a store that was an old copy, kept for the operator
//!  DIR/store.damaged-<disk>-<boot>/ a store that was rebuilt (`salvage`), kept likewise
//!  DIR/snapshots/   copies of the store (`snapshots`)
//!  DIR/last-backup  the time of the latest snapshot that has left the cluster
//! ```

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use dynkv_proto::{Level, is_store_name};
use dynkv_replica::env::Env;
use dynkv_ring::{FoundingId, NodeId};
use dynkv_store::{
    FjallStorage,
    durable::{create_dir_durably, replace, sync_folder},
    explain,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The highest format that this version knows. A directory gets it with [`Level::SAFETY`].
pub(crate) const FORMAT: u32 = 9;

/// The lowest format of a directory after this version has run a node on it, or written its store.
/// The last release opens it.
const FORMAT_OF_FLOOR: u32 = 8;

/// The folders of a conversion begin with this.
const CONVERTING: &str = "store.converting-";

/// A store that was set aside gets this prefix before its files are deleted.
pub(crate) const DELETING: &str = "deleting-";

/// The folder of the snapshots.
pub(crate) const SNAPSHOTS: &str = "snapshots";

/// The folder in which a store is rebuilt.
const REBUILDING: &str = "store.rebuilding";

/// A rebuilt store that is complete, until it has taken the place of the damaged one.
const REBUILT: &str = "store.rebuilt";

/// Why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// The directory, or a file in it, cannot be read or written.
    #[error("{path} in the data directory cannot be used: {}", explain(error))]
    Io {
        /// The directory or file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "the data directory {path} is in use by another process: stop that process, or give this node a directory of its own"
    )]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// A snapshot is to be restored to a directory that holds data.
    #[error(
        "{path} holds the data of a node: restore the snapshot to a new directory, and keep this one until the node serves"
    )]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to another node of the cluster.
    #[error(
        "the data directory {path} belongs to node {found}, and this is node {expected}: give each node a directory of its own"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// Whose it is.
        found: String,
        /// Who wanted it.
        expected: NodeId,
    },
    /// The directory belongs to a node of another cluster.
    #[error(
        "the data directory {path} belongs to cluster {found}, and this node's certificate names cluster {expected}: issue the certificate with the CA of {found}, or give a new node another directory"
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// Whose it is.
        found: String,
        /// Who wanted it.
        expected: String,
    },
    /// The directory has a format that this version does not know.
    #[error(
        "the data directory {path} has format {found}, and dynkv {} knows format {FORMAT}: start the node with the version that wrote it, or with a newer one. Nothing was changed",
        env!("CARGO_PKG_VERSION")
    )]
    Format {
        /// The directory.
        path: PathBuf,
        /// The format of the directory.
        found: u32,
    },
    /// `node.json` cannot be understood, or is missing beside a store.
    #[error(
        "{path} cannot be used: {reason}. The store beside it may be intact, so delete nothing: put back {path} from a copy of the directory"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A directory that is to be converted has no store.
    #[error("{path} holds no store: name the folder of one node, which contains node.json")]
    NoStore {
        /// The directory.
        path: PathBuf,
    },
}

/// The only part of `node.json` that all formats share, so it is read before the rest.
#[derive(Deserialize)]
struct Stamp {
    format: u32,
}

/// The contents of `node.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The format of the directory.
    pub format: u32,
    cluster: String,
    pub(crate) node: String,
    pub(crate) disk: u64,
    boot: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) founding: Option<FoundingId>,
    /// The members that a newer version has added.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

impl Identity {
    /// Raises the format to the one that the data of `level` needs. Never lowers it.
    pub fn raise_format(&mut self, level: Level) {
        let needed = if level >= Level::SAFETY { FORMAT } else { FORMAT_OF_FLOOR };
        self.format = self.format.max(needed);
    }
}

/// A locked data directory. Dropping the value releases the lock.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Random, drawn when the store was created.
    pub disk: u64,
    /// The number of starts, including this one.
    pub boot: u64,
    identity: Identity,
    _lock: File,
}

impl DataDir {
    /// Opens the directory `path` for `node` of `cluster`. Creates it with the disk id `new_disk`
    /// if it does not exist.
    pub fn open(
        path: &Path,
        cluster: &str,
        node: NodeId,
        new_disk: u64,
    ) -> Result<DataDir, DataDirError> {
        let identity_path = path.join("node.json");
        // Not even a lock is created in a directory of another format.
        if let Ok(bytes) = fs::read(&identity_path)
            && let Err(error @ DataDirError::Format { .. }) =
                read_identity(path, &identity_path, &bytes, cluster, node)
        {
            return Err(error);
        }
        create(path)?;
        let lock_path = path.join("lock");
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .map_err(|error| io(&lock_path, error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DataDirError::InUse { path: path.into() },
            TryLockError::Error(error) => io(&lock_path, error),
        })?;
        let identity = match fs::read(&identity_path) {
            Ok(bytes) => {
                let mut identity = read_identity(path, &identity_path, &bytes, cluster, node)?;
                identity.boot += 1;
                let store = path.join("store");
                if !store.exists() && path.join(REBUILT).exists() {
                    rename(path, &path.join(REBUILT), &store)?;
                }
                if FjallStorage::is_missing(&store).map_err(|error| io(&store, error))? {
                    // The data of the old disk id is gone. Under that id, other nodes would expect
                    // it here.
                    identity.disk = new_disk;
                }
                identity
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if path.join("store").exists() {
                    let reason = "it is missing, but there is a store beside it".into();
                    return Err(DataDirError::Damaged { path: identity_path, reason });
                }
                Identity {
                    format: FORMAT_OF_FLOOR,
                    cluster: cluster.into(),
                    node: node.to_string(),
                    disk: new_disk,
                    boot: 1,
                    founding: None,
                    unknown: serde_json::Map::new(),
                }
            }
            Err(error) => return Err(io(&identity_path, error)),
        };
        write_identity(path, &identity)?;
        // The engine does not sync the name of its folder.
        create_private(&path.join("store")).map_err(|error| io(path, error))?;
        Ok(DataDir {
            path: path.into(),
            disk: identity.disk,
            boot: identity.boot,
            identity,
            _lock: lock,
        })
    }

    /// Renames the store, which must be closed, so that an empty one with the disk id `new_disk`
    /// can take its place. Returns the new path.
    pub fn set_aside(&mut self, new_disk: u64) -> Result<PathBuf, DataDirError> {
        let aside = self.path.join(format!("store.aside-{:016x}-{}", self.disk, self.boot));
        self.identity.disk = new_disk;
        // The identity is written first. A crash before the rename leaves the old store under the
        // new id, and the next start sets it aside again. In the other order, it would leave an
        // empty store under the old id.
        write_identity(&self.path, &self.identity)?;
        fs::rename(self.store(), &aside).map_err(|error| io(&aside, error))?;
        create_private(&self.store()).map_err(|error| io(&self.path, error))?;
        self.disk = new_disk;
        Ok(aside)
    }

    /// Returns an empty folder in which the store can be rebuilt.
    pub(crate) fn begin_rebuild(&self) -> Result<PathBuf, DataDirError> {
        self.end_rebuild()?;
        let work = self.path.join(REBUILDING);
        create_private(&work).map_err(|error| io(&work, error))?;
        Ok(work)
    }

    /// Removes the files of a rebuild. They are copies of a store that still exists.
    pub(crate) fn end_rebuild(&self) -> Result<(), DataDirError> {
        let folders = [REBUILDING, REBUILT].map(|name| self.path.join(name));
        let mut found = folders.iter().filter(|folder| folder.exists());
        found.try_for_each(|folder| fs::remove_dir_all(folder).map_err(|error| io(folder, error)))
    }

    /// Puts `rebuilt` in the place of the store. Returns the new path of the former store.
    pub(crate) fn replace_store(
        &mut self,
        rebuilt: &Path,
        new_disk: Option<u64>,
    ) -> Result<PathBuf, DataDirError> {
        let kept = self.path.join(format!("store.damaged-{:016x}-{}", self.disk, self.boot));
        self.disk = new_disk.unwrap_or(self.disk);
        self.identity.disk = self.disk;
        self.identity.raise_format(Level::FLOOR);
        // The identity is written first: a store that lacks writes must never have the old id.
        write_identity(&self.path, &self.identity)?;
        self.swap(rebuilt, &kept)?;
        Ok(kept)
    }

    fn swap(&self, new: &Path, old: &Path) -> Result<(), DataDirError> {
        restrict(new);
        rename(&self.path, new, &self.path.join(REBUILT))?;
        rename(&self.path, &self.store(), old)?;
        rename(&self.path, &self.path.join(REBUILT), &self.store())
    }

    /// Opens the directory of any node, which must have a store.
    pub fn open_existing(path: &Path) -> Result<DataDir, DataDirError> {
        let file = path.join("node.json");
        let damaged = |reason: String| DataDirError::Damaged { path: file.clone(), reason };
        let has_store = !FjallStorage::is_missing(&path.join("store")).unwrap_or(false);
        if !has_store && !path.join(REBUILT).exists() {
            return Err(DataDirError::NoStore { path: path.into() });
        }
        let bytes = fs::read(&file).map_err(|error| io(&file, error))?;
        let Identity { cluster, node, .. } =
            serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
        let node = node.parse::<NodeId>().map_err(|error| damaged(error.to_string()))?;
        DataDir::open(path, &cluster, node, Env::system().random())
    }

    /// The folder for a converted store. It has the work of an interrupted conversion, unless the
    /// node has run since.
    pub(crate) fn begin_conversion(&self) -> Result<PathBuf, DataDirError> {
        let (earlier, work) = (self.converting(self.boot - 1), self.converting(self.boot));
        if earlier.exists() {
            rename(&self.path, &earlier, &work)?;
        }
        self.remove_copies().map(|()| work)
    }

    /// Puts the converted store in the place of the store, and deletes that.
    pub(crate) fn end_conversion(&mut self) -> Result<(), DataDirError> {
        self.raise_format(Level::FLOOR)?;
        self.swap(&self.converting(self.boot), &self.converting(0))?;
        self.remove_copies()
    }

    fn converting(&self, boot: u64) -> PathBuf {
        self.path.join(format!("{CONVERTING}{boot}"))
    }

    /// Removes the remains of rebuilds, conversions and deletions. The store must be intact.
    pub fn remove_copies(&self) -> Result<(), DataDirError> {
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(CONVERTING) && entry.path() != self.converting(self.boot) {
                fs::remove_dir_all(entry.path()).map_err(|error| io(&entry.path(), error))?;
            } else if name.strip_prefix(DELETING).is_some_and(is_store_name)
                && let Err(error) = fs::remove_dir_all(entry.path())
            {
                // A damaged store may resist for good, and the node does not need it.
                let path = entry.path();
                tracing::warn!("{} cannot be deleted ({error}): remove it by hand", path.display());
            }
        }
        self.end_rebuild()
    }

    /// The contents of `node.json`, for a copy of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The founding to which the node belongs, also if its store is lost.
    pub fn founding(&self) -> Option<FoundingId> {
        self.identity.founding
    }

    /// Notes the founding to which the node belongs.
    pub fn set_founding(&mut self, founding: FoundingId) -> Result<(), DataDirError> {
        self.update(Identity { founding: Some(founding), ..self.identity.clone() })
    }

    /// Notes the present id of the store.
    pub fn set_disk(&mut self, disk: u64) -> Result<(), DataDirError> {
        self.update(Identity { disk, ..self.identity.clone() })
    }

    /// Keeps versions that would misread the data of `level` from opening the directory.
    pub fn raise_format(&mut self, level: Level) -> Result<(), DataDirError> {
        let mut identity = self.identity.clone();
        identity.raise_format(level);
        self.update(identity)
    }

    /// Adopts `identity` only once it is on the disk, so that a failed write is repeated.
    fn update(&mut self, identity: Identity) -> Result<(), DataDirError> {
        if identity != self.identity {
            write_identity(&self.path, &identity)?;
            (self.disk, self.identity) = (identity.disk, identity);
        }
        Ok(())
    }

    /// The paths of the stores that were set aside; at most 16.
    pub fn stores_aside(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let aside = entries.filter(|entry| is_store_name(&entry.file_name().to_string_lossy()));
        aside.take(16).map(|entry| entry.path().display().to_string()).collect()
    }

    /// The path of the store.
    pub fn store(&self) -> PathBuf {
        self.path.join("store")
    }
}

/// Makes a directory at `path` from a copy. `fill` writes the store to the path that it gets.
///
/// # Errors
/// That of `fill`, or [`DataDirError`] if the directory cannot be written or is not empty. It holds
/// no store then.
pub(crate) fn restore<E: From<DataDirError>>(
    path: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<(), E> {
    create(path)?;
    let (identity_path, store) = (path.join("node.json"), path.join("store"));
    if identity_path.exists() || store.exists() {
        return Err(DataDirError::NotEmpty { path: path.into() }.into());
    }
    let partial = path.join("store.partial");
    let clear = || match fs::remove_dir_all(&partial) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io(&partial, error)),
        _ => Ok(()),
    };
    // An interrupted attempt may have left something.
    clear()?;
    if let Err(error) = fill(&partial) {
        // The first error says more than a second one.
        drop(clear());
        return Err(error);
    }
    restrict(&partial);
    fs::rename(&partial, &store).map_err(|error| io(&store, error))?;
    // The identity is written last: without it, no node starts on the store.
    Ok(write_identity(path, identity)?)
}

/// Creates a data directory. A folder with other files keeps its mode, because it may be a home
/// directory or `/tmp`. The folders with data in it are private in any case.
fn create(path: &Path) -> Result<(), DataDirError> {
    create_dir_durably(path).map_err(|error| io(path, error))?;
    let mut entries = fs::read_dir(path).map_err(|error| io(path, error))?.flatten();
    if entries.all(|entry| entry.file_name() == "lost+found") {
        restrict(path);
    }
    Ok(())
}

/// Creates a folder unless it exists, and closes it to all but its owner.
pub fn create_private(path: &Path) -> io::Result<()> {
    create_dir_durably(path).map(|()| restrict(path))
}

/// Closes a file or folder to all but its owner. A failure is only logged: some volumes belong to
/// another user, or have no modes.
pub fn restrict(path: &Path) {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let closed = fs::metadata(path).and_then(|found| match found.permissions().mode() {
            mode if mode & 0o077 == 0 => Ok(()),
            mode => fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077)),
        });
        if let Err(error) = closed {
            let path = path.display();
            tracing::warn!("other users may read {path} ({error}): give it to this user");
        }
    }
    #[cfg(not(unix))]
    let _ = path;
}

/// Renames a folder to a name in `dir`, durably.
fn rename(dir: &Path, from: &Path, to: &Path) -> Result<(), DataDirError> {
    fs::rename(from, to).and_then(|()| sync_folder(dir)).map_err(|error| io(to, error))
}

fn io(path: &Path, error: io::Error) -> DataDirError {
    DataDirError::Io { path: path.into(), error }
}

fn read_identity(
    dir: &Path,
    file: &Path,
    bytes: &[u8],
    cluster: &str,
    node: NodeId,
) -> Result<Identity, DataDirError> {
    let damaged = |error: serde_json::Error| DataDirError::Damaged {
        path: file.into(),
        reason: error.to_string(),
    };
    let stamp: Stamp = serde_json::from_slice(bytes).map_err(damaged)?;
    if !(1..=FORMAT).contains(&stamp.format) {
        return Err(DataDirError::Format { path: dir.into(), found: stamp.format });
    }
    let identity: Identity = serde_json::from_slice(bytes).map_err(damaged)?;
    if identity.cluster != cluster {
        let (found, expected) = (identity.cluster, cluster.into());
        return Err(DataDirError::OtherCluster { path: dir.into(), found, expected });
    }
    if identity.node != node.as_str() {
        return Err(DataDirError::OtherNode {
            path: dir.into(),
            found: identity.node,
            expected: node,
        });
    }
    Ok(identity)
}

fn write_identity(dir: &Path, identity: &Identity) -> Result<(), DataDirError> {
    let write = || replace(dir, "node.json", &serde_json::to_vec_pretty(identity)?);
    write().map(drop).map_err(|error| io(&dir.join("node.json"), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> NodeId {
        text.parse().expect("a good id")
    }

    fn open(dir: &Path, cluster: &str, node: &str) -> Result<DataDir, DataDirError> {
        DataDir::open(dir, cluster, id(node), 77)
    }

    #[test]
    fn restart_increments_boot_and_keeps_disk_id() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), "c", "n1").unwrap();
        assert_eq!((first.disk, first.boot), (77, 1));
        drop(FjallStorage::open(&first.store(), &Default::default()).unwrap());
        drop(first);
        let second = DataDir::open(dir.path(), "c", id("n1"), 88).unwrap();
        assert_eq!((second.disk, second.boot), (77, 2));
    }

    #[test]
    fn missing_or_set_aside_store_gets_new_disk_id() {
        let dir = tempfile::tempdir().unwrap();
        let mut data_dir = open(dir.path(), "c", "n1").unwrap();
        fs::write(data_dir.store().join("f"), "old").unwrap();
        let aside = data_dir.set_aside(88).unwrap();
        assert_eq!(fs::read_to_string(aside.join("f")).unwrap(), "old");
        assert_eq!((data_dir.disk, fs::read_dir(data_dir.store()).unwrap().count()), (88, 0));
        assert_eq!(data_dir.founding(), None);
        data_dir.set_founding(FoundingId::new(7)).unwrap();
        drop(data_dir);
        let data_dir = DataDir::open(dir.path(), "c", id("n1"), 99).unwrap();
        assert_eq!((data_dir.disk, data_dir.founding()), (99, Some(FoundingId::new(7))));
    }

    #[test]
    fn failed_write_of_the_founding_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let (mut data_dir, founding) = (open(dir.path(), "c", "n1").unwrap(), FoundingId::new(7));
        let obstacle = dir.path().join("node.json.new");
        fs::create_dir(&obstacle).unwrap();
        data_dir.set_founding(founding).unwrap_err();
        fs::remove_dir(obstacle).unwrap();
        data_dir.set_founding(founding).unwrap();
        drop(data_dir);
        assert_eq!(open(dir.path(), "c", "n1").unwrap().founding(), Some(founding));
    }

    #[test]
    fn foreign_directory_is_refused_and_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let held = open(dir.path(), "c", "n1").unwrap();
        assert!(matches!(open(dir.path(), "c", "n1"), Err(DataDirError::InUse { .. })));
        drop(held);
        assert!(matches!(open(dir.path(), "c", "n2"), Err(DataDirError::OtherNode { .. })));
        assert!(matches!(open(dir.path(), "other", "n1"), Err(DataDirError::OtherCluster { .. })));

        let file = dir.path().join("node.json");
        let newer = fs::read_to_string(&file).unwrap().replace("\"format\": 8", "\"format\": 10");
        fs::write(&file, &newer).unwrap();
        fs::remove_file(dir.path().join("lock")).unwrap();
        assert!(matches!(open(dir.path(), "c", "n1"), Err(DataDirError::Format { found: 10, .. })));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        assert_eq!(fs::read_to_string(&file).unwrap(), newer);
        fs::write(&file, "{").unwrap();
        assert!(matches!(open(dir.path(), "c", "n1"), Err(DataDirError::Damaged { .. })));
        assert_eq!(fs::read_to_string(&file).unwrap(), "{");
    }

    #[test]
    fn format_rises_with_safety_and_never_falls() {
        let dir = tempfile::tempdir().unwrap();
        for (level, format) in [(Level::FLOOR, 8), (Level::SAFETY, 9), (Level::FLOOR, 9)] {
            open(dir.path(), "c", "n1").unwrap().raise_format(level).unwrap();
            assert_eq!(open(dir.path(), "c", "n1").unwrap().identity().format, format);
        }
    }

    #[test]
    fn store_without_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        assert!(matches!(open(dir.path(), "c", "n1"), Err(DataDirError::Damaged { .. })));
    }

    #[test]
    fn unknown_members_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), "c", "n1").unwrap());
        let file = dir.path().join("node.json");
        let member = r#""later": 18446744073709551615"#;
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace('{', &format!("{{{member},"))).unwrap();
        drop(open(dir.path(), "c", "n1").unwrap());
        assert!(fs::read_to_string(&file).unwrap().contains(member));
    }

    #[test]
    fn store_without_its_files_is_not_the_old_disk() {
        for gone in [&["version"][..], &["0.jnl"], &["version", "0.jnl", "lock", "keyspaces"]] {
            let dir = tempfile::tempdir().unwrap();
            let store = open(dir.path(), "c", "n1").unwrap().store();
            drop(FjallStorage::open(&store, &Default::default()).unwrap());
            for name in gone {
                fs::rename(store.join(name), dir.path().join(format!("gone-{name}"))).unwrap();
            }
            let disk = DataDir::open(dir.path(), "c", id("n1"), 88).unwrap().disk;
            let opens = FjallStorage::open(&store, &Default::default()).is_ok();
            // A single file can be put back, so the disk keeps its id.
            assert_eq!((disk, opens), if gone.len() == 1 { (77, false) } else { (88, true) });
        }
    }
}
