//! What a disk stores about itself: its admission, its former ids, and whether it is an old copy.

use bytes::Bytes;
use dynkv_store::{Space, Storage, StorageError, Transaction, write_durably};

/// The key of the id of the admitted disk. The entry is on the disk itself, so a wiped disk does
/// not count as admitted, even under the same id.
pub(crate) const ADMITTED: Bytes = Bytes::from_static(b"admitted");

/// The key of the mark of an old copy. The next start sets such a disk aside.
const OLD: Bytes = Bytes::from_static(b"old-disk");

/// The key of the ids that this store has had, oldest first, as u64.
const IDS: Bytes = Bytes::from_static(b"disk-ids");

/// The key of the mark of a disk that replaces a lost one, until the lost copies are made again.
pub const REFILLING: Bytes = Bytes::from_static(b"refilling");

/// The value of that mark on a disk that has kept its id, but may have lost its latest writes.
pub const TORN: &[u8] = b"torn";

/// The key of the mark that a restore of the whole cluster leaves, until most hosts have met.
pub const AWAITS_HOSTS: Bytes = Bytes::from_static(b"awaits-hosts");

/// The key of the note of the members that have counted singly, and have caught up since.
pub const CAUGHT_UP: Bytes = Bytes::from_static(b"caught-up");

/// Whether an earlier run has marked the store as an old copy. Then set it aside, and start the
/// node with an empty store and a new disk id.
///
/// # Errors
/// If the store cannot be read.
pub fn is_old(storage: &dyn Storage) -> Result<bool, StorageError> {
    Ok(storage.get(Space::Meta, &OLD)?.is_some())
}

/// Whether `disk` was admitted.
pub fn is_admitted(storage: &dyn Storage, disk: u64) -> Result<bool, StorageError> {
    Ok(storage
        .get(Space::Meta, &ADMITTED)?
        .is_some_and(|admitted| admitted[..] == disk.to_be_bytes()))
}

/// Records that `disk` is admitted.
pub fn note_admitted(tx: &mut Transaction<'_>, disk: u64) {
    tx.put(Space::Meta, ADMITTED, Bytes::copy_from_slice(&disk.to_be_bytes()));
}

/// Marks this disk as an old copy, so that the next start sets it aside.
pub async fn note_old(storage: &dyn Storage) -> Result<(), StorageError> {
    write_durably(storage, vec![(Space::Meta, OLD, Some(Bytes::from_static(b"1")))]).await
}

/// The ids of the store that has or had the id `disk`, oldest first. A restored snapshot has a new
/// id that is not among the stored ones: it continues no other store.
pub fn ids(storage: &dyn Storage, disk: u64) -> Result<Vec<u64>, StorageError> {
    let stored = storage.get(Space::Meta, &IDS)?.unwrap_or_default();
    let ids: Vec<u64> = stored.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect();
    Ok(if ids.contains(&disk) { ids } else { vec![disk] })
}

/// Gives the store `disk` the id `new`, from the next start on.
pub async fn rename(storage: &dyn Storage, disk: u64, new: u64) -> Result<(), StorageError> {
    let ids = ids(storage, disk)?.into_iter().chain([new]).flat_map(u64::to_be_bytes).collect();
    write_durably(storage, vec![(Space::Meta, IDS, Some(ids))]).await
}

/// Whether this disk replaces a lost one, whose copies are not all made again.
pub fn is_refilling(storage: &dyn Storage) -> bool {
    !matches!(storage.get(Space::Meta, &REFILLING), Ok(None))
}
