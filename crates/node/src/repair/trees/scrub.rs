//! The scrub: a walk through all stored data that checks trees, index, records and hints.
//!
//! Each node repeats it slowly ([`upkeep`](super::upkeep)), and an operator can request a fast one
//! ([`verify`](super::verify)).
//!
//! The scrub reads the index, then each record by its key. So a block that the store cannot read
//! costs only the records in it, not those after it. Records that the index does not name would be
//! missed, so a second part lists all records and looks them up in the index.

use std::{ops::ControlFlow, sync::Arc, time::Duration, vec::IntoIter};

use bytes::Bytes;
use dynkv_proto::{Conflict, VerifyPhase};
use dynkv_ring::PartitionCount;
use tokio::{sync::oneshot, time::sleep};

use crate::{
    core::Core,
    partitions::MergeError,
    replica::{
        Replica,
        hints::check::{Checked, check_page},
        record::{Key, parse_record_key},
        repair::summary_of,
        trees::{
            build::{Progress, ToCheck},
            index::{Indexed, RecordSummary},
        },
    },
    support::{
        background::{Permit, Work},
        storage::{Space, StorageError},
    },
};

/// The pause after an error.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// After this many bytes of one page, the scrub pauses. Hashing them takes a fraction of a
/// millisecond.
pub(super) const CHUNK_BYTES: u64 = 1024 * 1024;
const CHUNK_PAUSE: Duration = Duration::from_millis(1);

/// The position of a scrub. It ends after the hints and then starts again.
#[derive(Default)]
pub(super) struct Walk {
    at: Position,
}

enum Position {
    /// Reading the records that the index names, after this partition.
    Records(Option<u32>),
    /// Listing all records, from this one on.
    Index(Bytes),
    /// Reading the hints, from this key on.
    Hints(Bytes),
}

impl Default for Position {
    fn default() -> Position {
        Position::Records(None)
    }
}

/// Receives the findings of a scrub.
pub(super) trait Observer {
    /// A record that the index names, with its length, and whether it is whole.
    fn record(&mut self, record: &Bytes, bytes: u64, whole: bool);
    /// Records that were listed and looked up in the index, with their length.
    fn listed(&mut self, records: u64, bytes: u64);
    fn hints(&mut self, checked: &Checked);
    /// Something that could not be read.
    fn error(&mut self, error: String);
}

/// The result of one step of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It has checked this many records or hints.
    Advanced(usize),
    /// It must wait until a tree is built, or until other work is done.
    Blocked,
    /// It has reached its end.
    Finished,
}

impl Walk {
    /// The phase and the partition. It has no key, which would outlast the erasure of its record.
    pub(super) fn to_bytes(&self) -> Bytes {
        match &self.at {
            Position::Records(None) => Bytes::new(),
            Position::Records(Some(done)) => {
                [&[0], &(*done as u16).to_be_bytes()[..]].concat().into()
            }
            Position::Index(from) => [&[1], from.get(..2).unwrap_or_default()].concat().into(),
            Position::Hints(_) => Bytes::from_static(&[2]),
        }
    }

    /// Unknown bytes stand for the beginning.
    pub(super) fn from_bytes(bytes: &[u8]) -> Walk {
        let at = match *bytes {
            [0, high, low] => Position::Records(Some(u16::from_be_bytes([high, low]).into())),
            [1, ref partition @ ..] => Position::Index(Bytes::copy_from_slice(partition)),
            [2] => Position::Hints(Bytes::new()),
            _ => Position::default(),
        };
        Walk { at }
    }

    pub(super) fn phase(&self) -> VerifyPhase {
        match self.at {
            Position::Records(_) => VerifyPhase::Records,
            Position::Index(_) => VerifyPhase::Index,
            Position::Hints(_) => VerifyPhase::Hints,
        }
    }

    /// Checks at most `max` records or hints, and fewer at the end of a partition.
    pub(super) async fn advance(
        &mut self,
        core: &Core,
        max: usize,
        observer: &mut impl Observer,
    ) -> Step {
        let Some(permit) = core.background.permit(Work::TreeUpkeep).await else {
            return Step::Blocked;
        };
        match &self.at {
            Position::Records(done) => self.records(core, *done, max, observer, permit).await,
            Position::Index(from) => self.listed(core, from.clone(), max, observer).await,
            Position::Hints(from) => self.hints(core, from.clone(), max, observer).await,
        }
    }

    async fn records(
        &mut self,
        core: &Core,
        done: Option<u32>,
        max: usize,
        observer: &mut impl Observer,
        _permit: Permit<'_>,
    ) -> Step {
        let trees = &core.replica.trees;
        let partition = match trees.next_to_check(done) {
            ToCheck::Partition(partition) => partition,
            ToCheck::Unbuilt => return Step::Blocked,
            ToCheck::NoMore => {
                self.at = Position::Index(Bytes::new());
                return Step::Advanced(0);
            }
        };
        let build = move |replica: &Arc<Replica>| replica.trees.build_page(partition, max);
        let built = core.read_apart(Work::TreeUpkeep, build).await.flatten();
        let (progress, page) = match built {
            Ok((Progress::Disturbed, _)) => return Step::Blocked,
            Ok(read) => read,
            Err(error) => {
                tracing::warn!(partition, %error, "the digest index cannot be read");
                observer.error(format!("the digest index of partition {partition}: {error}"));
                self.at = Position::Records(Some(partition));
                return Step::Advanced(0);
            }
        };
        let partitions = core.cluster.view().membership.partitions();
        let (count, mut page) = (page.len(), page.into_iter());
        while page.len() > 0 {
            let verify = move |replica: &Arc<Replica>| verify_some(replica, page, partitions);
            let Ok((verified, rest)) = core.read_apart(Work::TreeUpkeep, verify).await else {
                return Step::Blocked;
            };
            for (key, found) in verified {
                let checked = match found {
                    Ok(Found::Whole(bytes)) => Ok((bytes, true)),
                    Ok(Found::Damaged) => Ok((0, false)),
                    Ok(Found::OnlyEntry) => {
                        is_lost(&core.replica, &key).await.map(|is_lost| (0, !is_lost))
                    }
                    Err(error) => Err(error.into()),
                };
                match checked {
                    Ok((bytes, whole)) => observer.record(&key.record, bytes, whole),
                    Err(error) => {
                        observer.error(format!("a record of partition {partition}: {error}"));
                    }
                }
            }
            page = rest;
            if page.len() > 0 {
                sleep(CHUNK_PAUSE).await;
            }
        }
        if progress == Progress::Done {
            self.at = Position::Records(Some(partition));
        }
        Step::Advanced(count)
    }

    /// Checks that the index names every record.
    async fn listed(
        &mut self,
        core: &Core,
        from: Bytes,
        max: usize,
        observer: &mut impl Observer,
    ) -> Step {
        let partitions = core.cluster.view().membership.partitions();
        let look_up = move |replica: &Arc<Replica>| look_up_records(replica, from, max, partitions);
        let Ok(listed) = core.read_apart(Work::TreeUpkeep, look_up).await else {
            return Step::Blocked;
        };
        listed.errors.into_iter().for_each(|error| observer.error(error));
        observer.listed(listed.records as u64, listed.bytes);
        self.at = listed.next.map_or_else(|| Position::Hints(Bytes::new()), Position::Index);
        Step::Advanced(listed.records)
    }

    async fn hints(
        &mut self,
        core: &Core,
        from: Bytes,
        max: usize,
        observer: &mut impl Observer,
    ) -> Step {
        let check =
            move |replica: &Arc<Replica>| check_page(&*replica.storage, &from, max, CHUNK_BYTES);
        let read = core.read_apart(Work::TreeUpkeep, check).await.flatten();
        let (checked, next) = read.unwrap_or_else(|error| {
            observer.error(format!("the store of hints: {error}"));
            (Checked::default(), None)
        });
        observer.hints(&checked);
        let went = if next.is_some() { Step::Advanced(checked.seen) } else { Step::Finished };
        self.at = next.map_or_else(Position::default, Position::Hints);
        went
    }
}

/// The result of [`verify_record`].
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// A record of this length, which is 0 if it was removed meanwhile.
    Whole(u64),
    Damaged,
    /// The index entry without its record. [`is_lost`] tells what that means.
    OnlyEntry,
}

type Verified = (Key, Result<Found, StorageError>);

/// Verifies the records that the index names, until they have [`CHUNK_BYTES`]. Also returns the
/// remaining entries.
fn verify_some(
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
async fn is_lost(replica: &Arc<Replica>, key: &Key) -> Result<bool, MergeError> {
    let (sender, checked) = oneshot::channel();
    replica.merge_checked(key, None, Conflict::Siblings, |outcome| drop(sender.send(outcome)))?;
    match checked.await.unwrap_or(Err(StorageError::Closed.into())) {
        Ok(_) => Ok(false),
        Err(MergeError::Storage(StorageError::Damaged { .. })) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Records that were listed and looked up in the index.
struct Listed {
    records: usize,
    bytes: u64,
    /// The first record that was not listed.
    next: Option<Bytes>,
    errors: Vec<String>,
}

/// Lists at most `max` records from `from` on, and looks them up in the index.
fn look_up_records(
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
    use super::*;
    use crate::{
        replica::{
            repair::tests::{key, merge, replica, state},
            trees::index::{index_key, place_of},
        },
        support::storage::write_durably,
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
