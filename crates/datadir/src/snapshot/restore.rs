//! Makes a data directory from a snapshot.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use dynkv_proto::{Features, Level, Recoveries, RecoveryChange, Revocation, Revocations};
use dynkv_replica::env::Env;
use dynkv_ring::{Change, Entry, FoundingId, History, NodeId};
use dynkv_store::{Filler, FjallOptions, FjallStorage, Space, StorageError, explain};
use thiserror::Error;

use crate::{
    disk::AWAITS_HOSTS,
    folder::{self, DataDirError},
    history::{HISTORY, NODES, merge_piece},
    migration,
    snapshot::file::Reader,
};

/// The issuer of the revocations that a restore adds. It is no member, so that all nodes add the
/// same entries, and the history gets each of them once.
const ISSUER: &str = "dynkv-restore";

/// How a snapshot is restored.
#[derive(Clone, Copy, Debug)]
pub enum RestoreAs<'a> {
    /// As a new disk with this random id: the node serves no partition before it has copied what it
    /// lacks from the other replicas.
    NewDisk(u64),
    /// As the disk from which the snapshot was taken.
    PartOf(WholeCluster<'a>),
}

/// The restore of a cluster whose nodes all return to the same moment.
#[derive(Clone, Copy, Debug)]
pub struct WholeCluster<'a> {
    /// Nodes refuse disks of another generation, so it must be the same on all nodes. Default:
    /// the one after that of the snapshot.
    pub generation: Option<u16>,
    /// Whether the node forgets the addresses of all others. It then finds them through its seeds
    /// alone, so the restored cluster can run beside the one from which the snapshot was taken.
    pub new_addresses: bool,
    /// The revocations that stay in force, also those that are newer than the snapshot.
    pub revoked: &'a [Revocation],
}

/// Why a snapshot was not restored. The directory holds no store then.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The file cannot be read, or is no complete snapshot.
    #[error("the snapshot {path} cannot be restored: {}", explain(error))]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The store cannot be written.
    #[error("the snapshot was not restored: {0}")]
    Store(#[from] StorageError),
    /// The generation would not tell the restored disks from those that the snapshot comes from.
    #[error("the snapshot is of generation {found}: restore it as a greater one")]
    Generation {
        /// The generation of the snapshot.
        found: u16,
    },
}

/// The content of a restored snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The id of the node whose store it is.
    pub node: String,
    /// When the snapshot was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// The number of records.
    pub records: u64,
    /// The generation that begins, if the whole cluster is restored.
    pub generation: Option<u16>,
    /// The names of the features that the snapshot lacked, and that the restore has enabled.
    pub enabled: Vec<String>,
}

/// The node from which the snapshot `file` was taken.
///
/// # Errors
/// [`RestoreError::File`].
pub fn snapshot_node(file: &Path) -> Result<NodeId, RestoreError> {
    let node = Reader::open(file)
        .and_then(|reader| reader.header.identity.node.parse().map_err(io::Error::other));
    node.map_err(|error| RestoreError::File { path: file.into(), error })
}

/// The number that `file` has in common with the other files of its snapshot, or 0.
///
/// # Errors
/// [`RestoreError::File`].
pub fn snapshot_set(file: &Path) -> Result<u64, RestoreError> {
    let set = Reader::open(file).map(|reader| reader.header.set);
    set.map_err(|error| RestoreError::File { path: file.into(), error })
}

/// The founding of the cluster from which the snapshot `file` was taken. Old files do not name it.
///
/// # Errors
/// [`RestoreError::File`].
pub fn snapshot_founding(file: &Path) -> Result<Option<FoundingId>, RestoreError> {
    let founding = Reader::open(file).map(|reader| reader.header.identity.founding);
    founding.map_err(|error| RestoreError::File { path: file.into(), error })
}

/// Makes the data directory `data_dir` from the snapshot `file`.
///
/// # Errors
/// [`RestoreError`].
pub fn restore_snapshot(
    file: &Path,
    data_dir: &Path,
    how: RestoreAs<'_>,
) -> Result<Restored, RestoreError> {
    restore(file, data_dir, how, None)
}

/// Makes the data directory of `node`, which was absent from a backup of the whole cluster.
///
/// It gets a new disk with only the history in `file`, the snapshot of any other node. So it joins
/// no other cluster than the restored one.
///
/// # Errors
/// [`RestoreError`].
pub fn restore_absent(
    file: &Path,
    data_dir: &Path,
    node: NodeId,
    cluster: WholeCluster<'_>,
) -> Result<Restored, RestoreError> {
    restore(file, data_dir, RestoreAs::PartOf(cluster), Some(node))
}

/// Adds the start of a generation, by default the next one, to the history of `node`.
///
/// # Errors
/// [`RestoreError`].
pub fn begin_generation(
    history: &mut History,
    node: &str,
    generation: Option<u16>,
) -> Result<u16, RestoreError> {
    let found = Recoveries::fold(history).generation();
    let generation = generation.unwrap_or(found.saturating_add(1));
    if generation <= found {
        return Err(RestoreError::Generation { found });
    }
    append(history, node, RecoveryChange::Restored(generation).to_change())?;
    Ok(generation)
}

/// Adds those of the revocations that the history lacks.
fn keep_revoked(history: &mut History, revoked: &[Revocation]) -> Result<(), StorageError> {
    let mut known = Revocations::default();
    known.learn(history);
    for revocation in revoked {
        if known.insert(revocation.clone()) {
            append(history, ISSUER, revocation.to_change())?;
        }
    }
    Ok(())
}

fn append(history: &mut History, issuer: &str, change: Change) -> Result<(), StorageError> {
    let time = history.latest_time().unwrap_or(0).saturating_add(1);
    let entry = Entry::new(time, issuer.parse().map_err(damaged)?, change);
    history.insert(entry.map_err(damaged)?).map(drop).map_err(damaged)
}

fn damaged(error: impl std::fmt::Display) -> StorageError {
    StorageError::Damaged { reason: format!("the membership history: {error}") }
}

fn restore(
    file: &Path,
    data_dir: &Path,
    how: RestoreAs<'_>,
    absent: Option<NodeId>,
) -> Result<Restored, RestoreError> {
    let unreadable = |error| RestoreError::File { path: file.into(), error };
    let mut reader = Reader::open(file).map_err(unreadable)?;
    let mut identity = reader.header.identity.clone();
    let mut keeps_addresses = true;
    match how {
        RestoreAs::NewDisk(disk) => identity.disk = disk,
        RestoreAs::PartOf(cluster) => keeps_addresses = !cluster.new_addresses,
    }
    let env = Env::system();
    if let Some(node) = absent {
        (identity.node, identity.disk) = (node.to_string(), env.random().max(1));
    }
    let set = Some(reader.header.set).filter(|set| *set != 0);
    identity.raise_format(Level::FLOOR);
    let mut restored = Restored {
        node: identity.node.clone(),
        time_ms: reader.header.time_ms,
        records: 0,
        generation: None,
        enabled: Vec::new(),
    };
    folder::restore(data_dir, &identity, |path| {
        let mut new = Filler::new(FjallStorage::open(path, &FjallOptions::default())?);
        let mut history = History::new();
        while let Some((space, key, value)) = reader.next().map_err(unreadable)? {
            if space == Space::Meta && key.starts_with(&HISTORY) {
                merge_piece(&mut history, &value).map_err(damaged)?;
                continue;
            }
            let are_addresses = space == Space::Meta && key == NODES;
            let is_kept = if are_addresses { keeps_addresses } else { absent.is_none() };
            if is_kept {
                restored.records += u64::from(space == Space::Records);
                new.put(space, key, value)?;
            }
        }
        if !history.is_empty() {
            restored.enabled.extend(Features::fold(&history).missing().map(|feature| feature.name));
            migration::complete(&mut history).map_err(damaged)?;
            if let RestoreAs::PartOf(WholeCluster { generation, revoked, .. }) = how {
                keep_revoked(&mut history, revoked)?;
                let generation = begin_generation(&mut history, &identity.node, generation)?;
                restored.generation = Some(generation);
                if let Some(set) = set {
                    let nonce = env.random() as u32;
                    let from = RecoveryChange::RestoredFrom { generation, set, nonce };
                    append(&mut history, &identity.node, from.to_change())?;
                }
                new.put(Space::Meta, AWAITS_HOSTS, Bytes::from_static(b"1"))?;
            }
            new.put(Space::Meta, HISTORY, history.to_bytes().into())?;
        }
        new.write()?;
        Ok::<(), RestoreError>(())
    })?;
    Ok(restored)
}
