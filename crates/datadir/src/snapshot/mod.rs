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
pub fn snapshot_entries(
    path: &std::path::Path,
) -> std::io::Result<impl Iterator<Item = std::io::Result<Entry>>> {
    let mut reader = file::Reader::open(path)?;
    Ok(std::iter::from_fn(move || reader.next().transpose()))
}
