//! Lists the keys of a bucket in many partitions.
//!
//! The keys are found first, without their values, so a partition without such keys costs one seek.
//! Then only the records of the page are read. Other requests run between the pieces of both steps.
//!
//! Where most records are dead, the search of an ordered page reads the values, and passes over
//! the dead records. A page has every live record of its partitions up to `through`, whichever
//! limit has cut it short.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use dynkv_proto::{Blob, BucketSize, ListMany, ListedKey, ReplicaListMany, ReplicaListManyReply};
use dynkv_ring::PartitionId;
use dynkv_store::{Space, StorageError};

use crate::{
    list::{PAGE_BYTES, bound, list_entry},
    partitions::Standing,
    record::{Record, bucket_prefix, record_key},
    store::Replica,
};

/// The partitions searched in one piece.
const PIECE_PARTITIONS: usize = 32;

/// The records read in one piece, and the bytes after which it ends earlier.
const PIECE_RECORDS: usize = 64;
const PIECE_BYTES: usize = 256 * 1024;

/// A page passes over this many dead records for each key of its limit. Each partition has an equal
/// share of them, within these bounds. A piece ends after the upper bound, too.
const DEAD_PER_KEY: usize = 64;
const DEAD_MIN: usize = 32;
const DEAD_MAX: usize = 512;

/// A search reads values only if the live ones have at most this size for each record.
const SEARCHED_BYTES_MAX: u64 = 2048;

/// The place of a key in a listing: its [group](ListMany::group), and the key.
pub type ListPlace = (u32, Blob);

/// The earlier of two ends of a page. `None` is the end of the listing.
pub fn earlier(one: Option<ListPlace>, other: Option<ListPlace>) -> Option<ListPlace> {
    one.into_iter().chain(other).min()
}

/// A page in the making.
struct Scan {
    request: ListMany,
    now_ms: u64,
    limit: usize,
    /// The most keys taken from one partition.
    quota: usize,
    /// The most dead records passed over in one partition.
    dead_quota: usize,
    unsearched: VecDeque<u32>,
    /// The first keys found, with their partitions.
    unread: BTreeMap<ListPlace, u32>,
    through: Option<ListPlace>,
    keys: Vec<ListedKey>,
    bytes: usize,
    /// The partitions of which a record cannot be read.
    unreadable: Vec<u32>,
}

impl Replica {
    /// A page of keys. Values that expire until `now_ms` are not live.
    pub async fn list_many(
        self: &Arc<Self>,
        ReplicaListMany { page, partitions, .. }: ReplicaListMany,
        now_ms: u64,
    ) -> Result<ReplicaListManyReply, StorageError> {
        let began =
            Vec::from_iter(partitions.iter().map(|it| (it, self.partitions.begin_own_read(it))));
        let served = began.iter().filter(|(_, it)| Standing::of_read(*it).epoch().is_some());
        let mut scan = Scan::new(page, served.map(|(partition, _)| *partition).collect(), now_ms);
        while !scan.is_done() {
            // Also before the first piece, so that a coordinator's requests to other nodes leave.
            tokio::task::yield_now().await;
            let piece = move |replica: &Replica| scan.advance(replica).map(|()| scan);
            scan = self.read_without_delay(piece).await?;
        }
        let standing = |(partition, reading)| {
            if scan.unreadable.contains(&partition) {
                Standing::LacksData
            } else {
                self.partitions.end_read(partition, reading)
            }
        };
        let epochs = began.into_iter().map(standing).map(Standing::to_number).collect();
        Ok(ReplicaListManyReply::new(scan.keys, scan.through, epochs))
    }
}

impl Scan {
    fn new(request: ListMany, partitions: VecDeque<u32>, now_ms: u64) -> Scan {
        let limit = request.list.limit.clamp(1, ListMany::LIMIT_MAX) as usize;
        // Hashes spread the keys of an ordered page evenly, so hardly a partition has three
        // standard deviations more than the mean. If one does, the page is shorter.
        let mean = limit.div_ceil(partitions.len().max(1));
        let quota = if request.ordered { mean + 3 * mean.isqrt() + 3 } else { usize::MAX };
        let dead_quota = (DEAD_PER_KEY * limit / partitions.len().max(1)).clamp(DEAD_MIN, DEAD_MAX);
        Scan {
            request,
            now_ms,
            limit,
            quota,
            dead_quota,
            unsearched: partitions,
            unread: BTreeMap::new(),
            through: None,
            keys: Vec::new(),
            bytes: 0,
            unreadable: Vec::new(),
        }
    }

    fn is_done(&self) -> bool {
        self.unsearched.is_empty() && self.unread.is_empty()
    }

    /// Does one piece of the work.
    fn advance(&mut self, replica: &Replica) -> Result<(), StorageError> {
        if self.unsearched.is_empty() {
            return self.read(replica);
        }
        let mut dead = 0;
        for _ in 0..PIECE_PARTITIONS {
            let Some(partition) = self.unsearched.pop_front() else { break };
            match &self.through {
                Some((last, _)) if *last < self.request.group(partition) => self.unsearched.clear(),
                _ => dead += self.search(replica, partition)?,
            }
            if dead >= DEAD_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Finds the first keys of a partition. Returns the number of dead records that it has passed.
    fn search(&mut self, replica: &Replica, partition: u32) -> Result<usize, StorageError> {
        let Scan { request, unread, through, now_ms, .. } = self;
        let (list, group) = (&request.list, request.group(partition));
        let after = list.after.as_ref().filter(|_| group == request.group(list.partition));
        let head = bucket_prefix(PartitionId(partition), &list.bucket);
        let whole = |tail: &[u8]| [&head[..], bound(tail)].concat();
        let from = whole(after.map_or(&request.from, |after| after.max(&request.from)));
        let after_page = through.as_ref().filter(|(last, _)| *last == group);
        let after_page = after_page.map(|(_, key)| [&head[..], key, &[0]].concat());
        let ends = after_page.into_iter().chain(request.before.as_ref().map(|key| whole(key)));
        let before = ends.min().unwrap_or_default();
        let (mut taken, mut dead, mut last) = (0, 0, None);
        let mut visit = |stored: &[u8], is_dead: bool| {
            let place = (group, Blob::from(Bytes::copy_from_slice(&stored[head.len()..])));
            if after == Some(&place.1) {
                return ControlFlow::Continue(());
            }
            if through.as_ref().is_some_and(|through| place > *through) {
                return ControlFlow::Break(());
            }
            if taken == self.quota || dead == self.dead_quota {
                *through = last.take();
                return ControlFlow::Break(());
            }
            last = Some(place.clone());
            if is_dead {
                dead += 1;
                return ControlFlow::Continue(());
            }
            taken += 1;
            unread.insert(place, partition);
            if unread.len() > self.limit {
                unread.pop_last();
                *through = earlier(through.take(), unread.keys().next_back().cloned());
            }
            ControlFlow::Continue(())
        };
        let (storage, prefix) = (&replica.storage, whole(&list.prefix));
        let size = || replica.records.sizes.of(partition, &list.bucket, *now_ms);
        if request.ordered && is_mostly_dead(&size()) {
            storage.scan_before(
                Space::Records,
                &prefix,
                &from,
                &before,
                &mut |stored, value| visit(&stored, is_dead(value, *now_ms)),
            )?;
        } else {
            storage.scan_keys_before(Space::Records, &prefix, &from, &before, &mut |stored| {
                visit(stored, false)
            })?;
        }
        Ok(dead)
    }

    fn read(&mut self, replica: &Replica) -> Result<(), StorageError> {
        let bytes_max = self.bytes + PIECE_BYTES;
        for _ in 0..PIECE_RECORDS {
            let Some((place, partition)) = self.unread.pop_first() else { break };
            if self.through.as_ref().is_some_and(|through| place > *through) {
                self.unread.clear();
                break;
            }
            let stored = record_key(PartitionId(partition), &self.request.list.bucket, &place.1);
            // Garbage collection may have removed the record since the search.
            if let Some(value) = replica.storage.get(Space::Records, &stored)? {
                self.bytes += stored.len() + value.len();
                match list_entry(&place.1, value, self.now_ms) {
                    Ok(entry) => self.keys.push(entry),
                    Err(_) => {
                        replica.damaged.note(&stored);
                        self.unreadable.push(partition);
                    }
                }
            }
            if self.bytes >= PAGE_BYTES && !self.unread.is_empty() {
                self.through = Some(place);
            }
            if self.bytes >= bytes_max {
                break;
            }
        }
        Ok(())
    }
}

/// Whether a search is cheaper if it reads the values. This decides nothing about its result.
fn is_mostly_dead(size: &BucketSize) -> bool {
    let has_more_dead = size.tombstones > size.keys || size.expired_bytes > size.bytes;
    has_more_dead && size.bytes <= SEARCHED_BYTES_MAX * (size.keys + size.tombstones)
}

/// Whether a record can be read, and has no value that a reader would get.
fn is_dead(value: Bytes, now_ms: u64) -> bool {
    let state = Record::decode(value).and_then(|record| record.decode_state());
    state.is_ok_and(|state| state.visible_at(now_ms).next().is_none())
}
