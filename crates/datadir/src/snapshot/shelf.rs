//! The snapshots and the stores that were set aside, as files in a data directory.
//!
//! All methods wait for the disk. A name becomes part of a path only after it was checked, and no
//! method follows a symbolic link to a snapshot, to a store or out of a store.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use dynkv_proto::{
    FetchEntry, RunState, SnapshotInfo, StoreAside, TakeSnapshot, is_snapshot_name, is_store_name,
};
use dynkv_ring::NodeId;
use dynkv_store::durable::replace;

use crate::{
    folder::{DELETING, SNAPSHOTS},
    snapshot::file::{Header, Reader},
};

/// The extension of a complete snapshot.
const COMPLETE: &str = "snapshot";
/// The extension of a snapshot that is being written.
pub const PARTIAL: &str = "partial";

/// The file with the time of the latest backup, in milliseconds since 1970.
const LAST_BACKUP: &str = "last-backup";

/// With the name of a store after it: the empty file in a store that a client has copied.
const FETCHED: &str = "fetched-";

/// Limit for the snapshots in a list, and for the stores.
const LISTED_MAX: usize = 1000;

/// Limit for the files and folders of a store. Their list must fit into one message.
const ENTRIES_MAX: usize = 50_000;

/// The data directory of a node.
#[derive(Clone)]
pub struct Shelf {
    /// The path of the directory.
    pub root: PathBuf,
    /// The node that it belongs to.
    pub node: NodeId,
}

/// A snapshot or a store, as it was found.
pub struct Content {
    /// The file of the snapshot, or the folder of the store.
    pub path: PathBuf,
    /// When a snapshot was taken, in milliseconds since 1970; 0 for a store.
    pub time_ms: u64,
    /// Its files and folders.
    pub entries: Vec<FetchEntry>,
    /// The header and the last eight bytes of a snapshot, which are its checksum.
    pub snapshot: Option<(Header, [u8; 8])>,
}

impl Shelf {
    /// The folder of the snapshots.
    pub fn folder(&self) -> PathBuf {
        self.root.join(SNAPSHOTS)
    }

    /// The file of a snapshot, with and without the node's id in its name. New files have the id,
    /// so that those of all nodes can be copied to one folder.
    pub fn files_of(&self, name: &str) -> [PathBuf; 2] {
        [format!("{name}.{}.{COMPLETE}", self.node), format!("{name}.{COMPLETE}")]
            .map(|file| self.folder().join(file))
    }

    /// The file or folder with this name, if there is one.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        let kind = |path: &Path| fs::symlink_metadata(path).ok();
        if is_store_name(name) {
            return Some(self.root.join(name)).filter(|it| kind(it).is_some_and(|it| it.is_dir()));
        }
        let files = self.files_of(name).into_iter().filter(|_| is_snapshot_name(name));
        files.into_iter().find(|path| kind(path).is_some_and(|it| it.is_file()))
    }

    /// The complete snapshots.
    pub fn snapshots(&self) -> Vec<SnapshotInfo> {
        let files = fs::read_dir(self.folder()).into_iter().flatten().flatten();
        let info = |file: fs::DirEntry| {
            let name = file.file_name().to_str()?.split('.').next()?.to_owned();
            let path = self.find(&name).filter(|path| *path == file.path())?;
            Some(SnapshotInfo {
                name,
                time_ms: Reader::open(&path).ok()?.header.time_ms,
                bytes: file.metadata().ok()?.len(),
                state: RunState::Done,
                error: String::new(),
                path: absolute(&path),
            })
        };
        files.filter_map(info).take(LISTED_MAX).collect()
    }

    /// The complete files that backups have taken.
    pub fn files_of_backups(&self) -> Vec<PathBuf> {
        let is_of_backup = |path: &PathBuf| {
            Reader::open(path).is_ok_and(|file| TakeSnapshot::is_backup_set(file.header.set))
        };
        self.snapshots().iter().filter_map(|it| self.find(&it.name)).filter(is_of_backup).collect()
    }

    /// The stores that were set aside. One that cannot be read has the size 0.
    pub fn stores(&self) -> Vec<StoreAside> {
        let folders = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let names = folders.filter_map(|folder| folder.file_name().into_string().ok());
        let info = |name: String| {
            let path = self.find(&name)?;
            let (time_ms, bytes) = Content::of_store(&path)
                .map_or((0, 0), |content| (content.time_ms, content.bytes()));
            Some(StoreAside::new(name, time_ms, bytes, absolute(&path), is_fetched(&path)))
        };
        let names = names.filter(|name| is_store_name(name));
        let mut stores: Vec<_> = names.filter_map(info).take(LISTED_MAX).collect();
        stores.sort_by(|one, other| one.name.cmp(&other.name));
        stores
    }

    /// Removes the files that an earlier process has not completed.
    pub fn remove_partial(&self) {
        for file in fs::read_dir(self.folder()).into_iter().flatten().flatten() {
            if file.file_name().to_string_lossy().ends_with(&format!(".{}.{PARTIAL}", self.node)) {
                // The next start tries again.
                drop(fs::remove_file(file.path()));
            }
        }
    }

    /// Deletes a store. Under its name it is complete or gone, also after a crash.
    pub fn remove_store(&self, name: &str) -> io::Result<()> {
        let doomed = self.root.join(format!("{DELETING}{name}"));
        fs::rename(self.root.join(name), &doomed)?;
        File::open(&self.root)?.sync_all()?;
        fs::remove_dir_all(doomed)
    }

    /// The time that [`note_backup`] has written, or 0.
    pub fn backup_ms(&self) -> u64 {
        let text = fs::read_to_string(self.root.join(LAST_BACKUP));
        text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }
}

/// Notes in a data directory when the latest backup of its cluster was taken.
///
/// # Errors
/// Those of the operating system.
pub fn note_backup(data_dir: &Path, time_ms: u64) -> io::Result<()> {
    replace(data_dir, LAST_BACKUP, format!("{time_ms}\n").as_bytes()).map(drop)
}

/// The mark has the store's name, because an operator may put a fetched store back into use. When
/// that store is set aside again, it has further writes, and another name.
fn mark_of(store: &Path) -> PathBuf {
    store.join(format!("{FETCHED}{}", store.file_name().unwrap_or_default().display()))
}

/// Whether [`note_fetched`] was called for this store.
pub(super) fn is_fetched(store: &Path) -> bool {
    mark_of(store).exists()
}

/// Marks a store as fetched. The mark is inside the store, so it is deleted with the store.
pub fn note_fetched(store: &Path) -> io::Result<()> {
    if !is_fetched(store) {
        File::create_new(mark_of(store))?;
    }
    File::open(store)?.sync_all()
}

/// `path` as a message shows it to an operator on another machine.
pub fn absolute(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| PathBuf::from(path));
    absolute.display().to_string()
}

impl Content {
    /// Looks at the snapshot in the file `path`.
    pub fn of_snapshot(path: &Path) -> io::Result<Content> {
        // One open file for all of it, because the name may get another snapshot at any time.
        let mut file = File::open(path)?;
        let (bytes, seal) = (file.metadata()?.len(), last_bytes(&mut file)?);
        file.rewind()?;
        let header = Reader::of(file)?.header;
        Ok(Content {
            path: path.into(),
            time_ms: header.time_ms,
            entries: vec![FetchEntry::new(String::new(), Some(bytes))],
            snapshot: Some((header, seal)),
        })
    }

    /// Lists the store in the folder `path`.
    pub fn of_store(path: &Path) -> io::Result<Content> {
        let mut content =
            Content { path: path.into(), time_ms: 0, entries: Vec::new(), snapshot: None };
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(path.join(&folder))? {
                let entry = entry?;
                // Unlike `fs::metadata`, this does not follow a link.
                let found = entry.metadata()?;
                let below = format!("{folder}{}", entry.file_name().to_string_lossy());
                if found.is_dir() {
                    folders.push(format!("{below}/"));
                } else if !found.is_file() {
                    let reason = format!("{below} in it is a link or a special file");
                    return Err(io::Error::other(reason));
                } else if below.starts_with(FETCHED) {
                    continue;
                } else if let Ok(time) = found.modified()?.duration_since(UNIX_EPOCH) {
                    content.time_ms = content.time_ms.max(time.as_millis() as u64);
                }
                if content.entries.len() == ENTRIES_MAX {
                    return Err(io::Error::other(format!("it has over {ENTRIES_MAX} files")));
                }
                content
                    .entries
                    .push(FetchEntry::new(below, found.is_file().then_some(found.len())));
            }
        }
        content.entries.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(content)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.entries.iter().filter_map(|entry| entry.bytes).sum()
    }

    /// Reads a part of a file. `None` if the file is not the one that was found.
    pub fn read(
        &self,
        entry: &FetchEntry,
        offset: u64,
        length: u64,
    ) -> io::Result<Option<Vec<u8>>> {
        let path = match self.snapshot {
            Some(_) => self.path.clone(),
            None => self.path.join(&entry.path),
        };
        if !fs::symlink_metadata(&path).is_ok_and(|found| found.is_file()) {
            return Ok(None);
        }
        let mut file = File::open(path)?;
        if Some(file.metadata()?.len()) != entry.bytes {
            return Ok(None);
        }
        if let Some((_, seal)) = &self.snapshot
            && last_bytes(&mut file)? != *seal
        {
            return Ok(None);
        }
        let mut piece = vec![0; length as usize];
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut piece)?;
        Ok(Some(piece))
    }
}

fn last_bytes(file: &mut File) -> io::Result<[u8; 8]> {
    let mut bytes = [0; 8];
    file.seek(SeekFrom::End(-8))?;
    file.read_exact(&mut bytes).map(|()| bytes)
}
