//! Lists the keys of a bucket in many partitions.
//!
//! The keys are found first, without their values, so a partition without such keys costs one seek.
//! Then only the records of the page are read. Other requests run between the pieces of both steps.
//!
//! A page has every record of its partitions up to `through`, whichever limit has cut it short.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use dynkv_proto::{Blob, ListMany, ListedKey, ReplicaListMany, ReplicaListManyReply, Stamp};
use dynkv_ring::PartitionId;

use crate::{
    record::{bucket_prefix, record_key},
    replica::{
        list::{PAGE_BYTES, bound, list_entry},
        store::Replica,
    },
    storage::{Space, StorageError},
};

/// The partitions searched in one piece.
const PIECE_PARTITIONS: usize = 32;

/// The records read in one piece, and the bytes after which it ends earlier.
const PIECE_RECORDS: usize = 64;
const PIECE_BYTES: usize = 256 * 1024;

/// The place of a key in a listing: its [group](ListMany::group), and the key.
pub(crate) type ListPlace = (u32, Blob);

/// The earlier of two ends of a page. `None` is the end of the listing.
pub(crate) fn earlier(one: Option<ListPlace>, other: Option<ListPlace>) -> Option<ListPlace> {
    one.into_iter().chain(other).min()
}

/// A page in the making.
struct Scan {
    request: ListMany,
    now_ms: u64,
    limit: usize,
    /// The most keys taken from one partition.
    quota: usize,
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
    pub(crate) async fn list_many(
        self: &Arc<Self>,
        ReplicaListMany { page, partitions, .. }: ReplicaListMany,
        now_ms: u64,
    ) -> Result<ReplicaListManyReply, StorageError> {
        let began: Vec<(u32, u64)> =
            partitions.iter().map(|it| (it, self.configurations.serving(it))).collect();
        let served =
            began.iter().filter(|(_, epoch)| ![Stamp::LACKS_DATA, Stamp::NO_EPOCH].contains(epoch));
        let mut scan = Scan::new(page, served.map(|(partition, _)| *partition).collect(), now_ms);
        while !scan.is_done() {
            // Also before the first piece, so that a coordinator's requests to other nodes leave.
            tokio::task::yield_now().await;
            let piece = move |replica: &Replica| scan.advance(replica).map(|()| scan);
            scan = self.read_without_delay(piece).await?;
        }
        let epoch = |(partition, epoch)| match scan.unreadable.contains(&partition) {
            true => Stamp::LACKS_DATA,
            false => self.configurations.epoch_after_read(partition, epoch),
        };
        let epochs = began.into_iter().map(epoch).collect();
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
        Scan {
            request,
            now_ms,
            limit,
            quota,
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
        for _ in 0..PIECE_PARTITIONS {
            let Some(partition) = self.unsearched.pop_front() else { break };
            match &self.through {
                Some((last, _)) if *last < self.request.group(partition) => self.unsearched.clear(),
                _ => self.search(replica, partition)?,
            }
        }
        Ok(())
    }

    fn search(&mut self, replica: &Replica, partition: u32) -> Result<(), StorageError> {
        let Scan { request, unread, through, .. } = self;
        let (list, group) = (&request.list, request.group(partition));
        let after = list.after.as_ref().filter(|_| group == request.group(list.partition));
        let head = bucket_prefix(PartitionId(partition), &list.bucket);
        let whole = |tail: &[u8]| [&head[..], bound(tail)].concat();
        let from = whole(after.map_or(&request.from, |after| after.max(&request.from)));
        let (mut taken, mut last) = (0, None);
        replica.storage.scan_keys(Space::Records, &whole(&list.prefix), &from, &mut |stored| {
            let place = (group, Blob::from(Bytes::copy_from_slice(&stored[head.len()..])));
            if after == Some(&place.1) {
                return ControlFlow::Continue(());
            }
            if request.before.as_ref().is_some_and(|before| place.1 >= *before)
                || through.as_ref().is_some_and(|through| place > *through)
            {
                return ControlFlow::Break(());
            }
            if taken == self.quota {
                *through = last.take();
                return ControlFlow::Break(());
            }
            (taken, last) = (taken + 1, Some(place.clone()));
            unread.insert(place, partition);
            if unread.len() > self.limit {
                unread.pop_last();
                *through = earlier(through.take(), unread.keys().next_back().cloned());
            }
            ControlFlow::Continue(())
        })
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
