//! Checks that the records and the digest index agree, one piece at a time.

use std::{ops::ControlFlow, sync::Arc, vec::IntoIter};

use bytes::Bytes;
use dynkv_proto::Conflict;
use dynkv_ring::PartitionCount;
use dynkv_store::{Space, StorageError};
use tokio::sync::oneshot;

use crate::{
    Replica,
    partitions::MergeError,
    record::{Key, parse_record_key},
    repair::summary_of,
    trees::index::{Indexed, RecordSummary},
};

/// After this many bytes of one page, the scrub pauses. Hashing them takes a fraction of a
/// millisecond.
pub const CHUNK_BYTES: u64 = 1024 * 1024;

/// The result of verifying a record.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// A record of this length, which is 0 if it was removed meanwhile.
    Whole(u64),
    /// The record fails a checksum, or cannot be decoded.
    Damaged,
    /// The index entry without its record. [`is_lost`] tells what that means.
    OnlyEntry,
}

type Verified = (Key, Result<Found, StorageError>);

/// Verifies the records that the index names, until they have [`CHUNK_BYTES`]. Also returns the
/// remaining entries.
pub fn verify_some(
    replica: &Arc<Replica>,
    mut entries: IntoIter<Indexed>,
    partitions: PartitionCount,
) -> (Vec<Verified>, IntoIter<Indexed>) {
    let (mut verified, mut read_bytes) = (Vec::new(), 0);
    while read_bytes < CHUNK_BYTES
        && let Some(entry) = entries.next()
    {
        let Some((bucket, key)) = parse_record_key(&entry.record) else { continue };
        let key = Key::new(bucket, key, partitions);
        let found = verify_record(replica, &key, entry.summary);
        if let Ok(Found::Whole(bytes)) = found {
            read_bytes += bytes;
        }
        verified.push((key, found));
    }
    (verified, entries)
}

/// Reads and verifies a record that the index names.
fn verify_record(
    replica: &Arc<Replica>,
    key: &Key,
    indexed: RecordSummary,
) -> Result<Found, StorageError> {
    match replica.read_intact(key) {
        Ok(Some(record)) => {
            // Usually, the record was written in the meantime. Otherwise the check corrects the
            // index.
            if summary_of(&record)? != indexed.coarse() {
                replica.check(key);
            }
            Ok(Found::Whole(record.stored_bytes()))
        }
        // The read has noted a damaged record for repair.
        Err(StorageError::Damaged { .. } | StorageError::Newer { .. }) => Ok(Found::Damaged),
        Ok(None) => match replica.trees.committed_summary(&key.at())? {
            Some(_) => Ok(Found::OnlyEntry),
            None => Ok(Found::Whole(0)),
        },
        Err(error) => Err(error),
    }
}

/// Whether the index names a record that does not exist. If so, the record is noted for repair.
///
/// A transaction decides, because other reads can see half of a batch: a collected record is gone,
/// and its index entry is not yet.
pub async fn is_lost(replica: &Arc<Replica>, key: &Key) -> Result<bool, MergeError> {
    let (sender, checked) = oneshot::channel();
    replica.merge_checked(key, None, Conflict::Siblings, |outcome| drop(sender.send(outcome)))?;
    match checked.await.unwrap_or(Err(StorageError::Closed.into())) {
        Ok(_) => Ok(false),
        Err(MergeError::Storage(StorageError::Damaged { .. })) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Records that were listed and looked up in the index.
pub struct Listed {
    /// The number of records.
    pub records: usize,
    /// Their bytes, including their keys.
    pub bytes: u64,
    /// The first record that was not listed.
    pub next: Option<Bytes>,
    /// A description of each error.
    pub errors: Vec<String>,
}

/// Lists at most `max` records from `from` on, and looks them up in the index.
pub fn look_up_records(
    replica: &Arc<Replica>,
    from: Bytes,
    max: usize,
    partitions: PartitionCount,
) -> Listed {
    let (mut names, mut bytes, mut next, mut errors) = (Vec::new(), 0, None, Vec::new());
    let scanned = replica.storage.scan(Space::Records, &[], &from, &mut |record, value| {
        if names.len() == max || bytes >= CHUNK_BYTES {
            next = Some(record);
            return ControlFlow::Break(());
        }
        bytes += (record.len() + value.len()) as u64;
        names.push(record);
        ControlFlow::Continue(())
    });
    if let Err(error) = scanned {
        // A block cannot be read, so its records and its end are unknown. The scrub continues with
        // the next partition.
        let last = names.last().unwrap_or(&from);
        let partition = last.first_chunk().map_or(0, |partition| u16::from_be_bytes(*partition));
        tracing::error!(partition, %error, "the records of a partition cannot be listed");
        errors.push(format!(
            "the records of partition {partition} cannot be listed ({error}). Reads of single keys still work, and anti-entropy repairs what they cannot read. Check the disk (`dmesg`, `smartctl`)"
        ));
        next = partition.checked_add(1).map(|next| Bytes::copy_from_slice(&next.to_be_bytes()));
    }
    for record in &names {
        let Some((bucket, key)) = parse_record_key(record) else {
            errors.push("a record is stored under a key of an unknown form".into());
            continue;
        };
        let key = Key::new(bucket, key, partitions);
        match replica.trees.committed_summary(&key.at()) {
            Ok(Some(_)) => {}
            Ok(None) => replica.check(&key),
            Err(error) => errors.push(format!("the digest index: {error}")),
        }
    }
    Listed { records: names.len(), bytes, next, errors }
}

#[cfg(test)]
mod tests {
    use dynkv_store::write_durably;

    use super::*;
    use crate::{
        repair::tests::{key, merge, replica, state},
        trees::index::{index_key, place_of},
    };

    #[tokio::test]
    async fn half_of_a_removal_is_no_damage() {
        for is_removal in [true, false] {
            let replica = replica();
            let key = key(1);
            let delete = async |space, key| {
                write_durably(&*replica.storage, vec![(space, key, None)]).await.unwrap();
            };
            merge(&replica, &key, state(&[1])).unwrap();
            let indexed = replica.trees.committed_summary(&key.at()).unwrap().unwrap();
            delete(Space::Records, key.record.clone()).await;
            assert_eq!(verify_record(&replica, &key, indexed).unwrap(), Found::OnlyEntry);
            if is_removal {
                delete(Space::Digests, index_key(place_of(&key.at()), &key.record)).await;
            }
            assert_eq!(is_lost(&replica, &key).await.unwrap(), !is_removal);
            assert_eq!(replica.damaged.contains(&key.record), !is_removal);
        }
    }
}
