//! Opens the store of a node, and rebuilds it from its readable entries if it is damaged.
//!
//! Two invariants, for which `docs/internals/storage.md` has the argument:
//!
//! - A store keeps its disk id only if it has every synced write.
//! - Its marks are not newer than any of its records and hints.

pub mod offline;
#[cfg(test)]
mod tests;

use std::path::Path;

use dynkv_replica::{
    copied::COPIED,
    hints::layout::{HINTS, Hint, QueueEntry, parse_hint_key, queue_key},
    partitions::MARKS,
    record::{Record, RecordAt, parse_record_key},
    repair::summary_of,
    sizes::SAVED_SIZES,
    trees::{
        SAVED,
        index::{index_key, index_value, place_of},
    },
};
use dynkv_ring::Position;
use dynkv_store::{Filler, FjallOptions, FjallStorage, Remains, Space, Storage, StorageError};

use crate::folder::{DataDir, DataDirError};

/// Opens the store. If it has lost data, the directory gets the disk id `new_disk`.
pub fn open(
    data_dir: &mut DataDir,
    options: &FjallOptions,
    new_disk: u64,
) -> Result<Result<FjallStorage, StorageError>, DataDirError> {
    let store = data_dir.store();
    match FjallStorage::open(&store, options) {
        Err(StorageError::Damaged { reason }) => {
            tracing::error!(%reason, "the store is damaged, and is rebuilt if it can be read: check the disk (`dmesg`, `smartctl`)");
        }
        opened => return Ok(opened),
    }
    let work = data_dir.begin_rebuild()?;
    let rebuilt = work.join("store");
    let copied = Remains::open(&store, &work.join("scratch"))
        .and_then(|remains| rebuild(&remains, &rebuilt, options));
    if let Ok(is_whole) = copied {
        let kept = data_dir.replace_store(&rebuilt, (!is_whole).then_some(new_disk))?;
        let outcome = match is_whole {
            true => "nothing was lost",
            false => "it counts as a new disk, and copies what it lacks from the other replicas",
        };
        tracing::warn!(kept = %kept.display(), "the store was rebuilt: {outcome}");
    }
    data_dir.end_rebuild()?;
    Ok(copied.and_then(|_| FjallStorage::open(&store, options)))
}

/// Writes a new store. Returns whether it is certain that nothing was lost.
fn rebuild(old: &Remains, path: &Path, options: &FjallOptions) -> Result<bool, StorageError> {
    let mut new = Filler::new(FjallStorage::open(path, options)?);
    let meta = copy_meta(old, &mut new)?;
    let hints = copy_hints(old, &mut new)?;
    let records = copy_records(old, &mut new)?;
    new.write()?;
    Ok(!old.lacks_batches() && meta && hints && (records || has_all_indexed(old, &new.storage)?))
}

fn copy_meta(old: &Remains, new: &mut Filler) -> Result<bool, StorageError> {
    old.scan(Space::Meta, |key, value| {
        // These describe records that may be missing now.
        if [SAVED, SAVED_SIZES, COPIED].iter().any(|prefix| key.starts_with(prefix)) {
            return Ok(());
        }
        let is_marks = key.starts_with(MARKS);
        let value = if is_marks { old.get_before_loss(Space::Meta, &key)? } else { Some(value) };
        value.map_or(Ok(()), |value| new.put(Space::Meta, key, value))
    })
}

/// Copies the hints, and makes a queue for them.
fn copy_hints(old: &Remains, new: &mut Filler) -> Result<bool, StorageError> {
    let (mut sequence, mut all_decoded) = (0, true);
    let all_read = old.scan(Space::Hints, |hint_key, value| {
        let (Ok((_, target)), Ok(hint)) = (parse_hint_key(&hint_key), Hint::decode(value)) else {
            all_decoded &= !hint_key.starts_with(HINTS);
            return Ok(());
        };
        // A hint whose removal was lost may have the number of a later one.
        sequence += 1;
        let (bytes, since_ms) = (hint.record.state.len() as u32, hint.since_ms);
        new.put(Space::Hints, hint_key.clone(), Hint { sequence, ..hint }.encode())?;
        let entry = QueueEntry { bytes, since_ms, hint_key };
        new.put(Space::Hints, queue_key(&target, sequence), entry.encode())
    })?;
    Ok(all_read && all_decoded)
}

/// Copies the records, and makes an index for them.
fn copy_records(old: &Remains, new: &mut Filler) -> Result<bool, StorageError> {
    old.scan(Space::Records, |record, value| {
        new.put(Space::Records, record.clone(), value.clone())?;
        let Some((bucket, key)) = parse_record_key(&record) else { return Ok(()) };
        let at = RecordAt { record, position: Position::of(&bucket, &key) };
        let key = index_key(place_of(&at), &at.record);
        let summary = match Record::decode(value).and_then(|record| summary_of(&record)) {
            Ok(summary) => Some(index_value(summary)),
            Err(_) => old.get(Space::Digests, &key)?,
        };
        summary.map_or(Ok(()), |summary| new.put(Space::Digests, key, summary))
    })
}

/// Whether the bad blocks held only records that were healed, replaced or deleted since.
fn has_all_indexed(old: &Remains, new: &FjallStorage) -> Result<bool, StorageError> {
    let mut has_all = true;
    let all_read = old.scan::<StorageError>(Space::Digests, |key, _| {
        has_all = has_all && new.get(Space::Digests, &key)?.is_some();
        Ok(())
    })?;
    Ok(all_read && has_all)
}
