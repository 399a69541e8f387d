//! The files of snapshots: their format, their place in a data directory, and their restore.

pub mod file;
mod merged;
mod restore;
pub mod shelf;

pub use self::{
    merged::MergedSnapshots,
    restore::{
        RestoreAs, RestoreError, Restored, WholeCluster, begin_generation, restore_absent,
        restore_snapshot, snapshot_founding, snapshot_node, snapshot_set,
    },
    shelf::note_backup,
};

type Entry = (dynkv_store::Space, bytes::Bytes, bytes::Bytes);

/// The entries of a snapshot. Stop at the first error.
pub(crate) fn snapshot_entries(
    path: &std::path::Path,
) -> std::io::Result<impl Iterator<Item = std::io::Result<Entry>>> {
    let mut reader = file::Reader::open(path)?;
    Ok(std::iter::from_fn(move || reader.next().transpose()))
}

/// For the fuzzer: the bytes of all keys and values in a snapshot.
#[doc(hidden)]
pub fn count_snapshot_bytes(path: &std::path::Path) -> std::io::Result<usize> {
    let (mut reader, mut bytes) = (file::Reader::open(path)?, 0);
    while let Some((_, key, value)) = reader.next()? {
        bytes += key.len() + value.len();
    }
    Ok(bytes)
}
