//! The counts of all partitions and the use of quotas, guarded by one lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use bytes::Bytes;
use dynkv_proto::BucketSize;
use dynkv_ring::PartitionId;
use dynkv_store::{Space, Storage, StorageError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    record::{Record, partition_of, partition_prefix, split_record_key},
    sizes::{
        count::{CLASSES, Count},
        weight::{Quota, Weight},
    },
};

/// The key of the saved counts in [`Space::Meta`].
pub const SAVED_SIZES: &[u8] = b"sizes";

/// Limit for the counts of all partitions, of about 200 bytes each. Beyond it, a partition counts
/// further buckets together, except those with a quota.
const COUNTS_MAX: usize = 128 * 1024;

/// Limit for the slots of all counts, of 40 bytes each, and for those of one count.
const ALL_SLOTS_MAX: usize = 512 * 1024;
const SLOTS_MAX: usize = 512;

/// A page is read again if more keys of its partition have changed meanwhile.
const WRITTEN_MAX: usize = 4096;

/// A page takes no further record once it has this many bytes.
const PAGE_BYTES: usize = 1024 * 1024;

type Counts = BTreeMap<Box<[u8]>, Count>;

/// The sizes of the buckets on this node.
pub struct Sizes {
    book: Mutex<Book>,
    /// Notified when a partition must be counted again.
    pub wake: Notify,
}

struct Book {
    /// The partitions that are counted, and the one being counted.
    partitions: BTreeMap<u32, Partition>,
    counting: Option<Counting>,
    /// The number of counts in all partitions.
    counts: usize,
    counts_max: usize,
    /// The limit for the slots of one count.
    slots_max: usize,
    /// The bytes in use and the quota, for each bucket that has one.
    quotas: BTreeMap<Box<[u8]>, (u64, u64)>,
    /// The time at which the bytes in use had not expired.
    quotas_at_ms: u64,
}

#[derive(Default)]
struct Partition {
    buckets: Counts,
    /// All records of the buckets that have no count. While it has any, only a bucket with a quota
    /// gets a new count, because the records of another bucket may be here already.
    rest: Count,
    /// Whether changes of this partition change the bytes in use of quotas.
    is_in_quotas: bool,
}

impl Partition {
    /// The counts of the `wanted` buckets, or of all if the set is empty. It walks the shorter
    /// list, because writes wait for the lock, and quotas need this several times a second.
    fn counts_of(&self, wanted: &BTreeSet<&[u8]>) -> Vec<(&[u8], &Count)> {
        if wanted.is_empty() || wanted.len() >= self.buckets.len() {
            let all = self.buckets.iter().map(|(name, count)| (&**name, count));
            return all.filter(|(name, _)| wanted.is_empty() || wanted.contains(name)).collect();
        }
        let found = wanted.iter().filter_map(|name| self.buckets.get_key_value(*name));
        found.map(|(name, count)| (&**name, count)).collect()
    }
}

struct Counting {
    partition: u32,
    /// The first key that was not read yet.
    next: Bytes,
    /// The changes from `next` on, while a page is being read.
    written: Option<BTreeMap<Bytes, Weight>>,
}

/// Consecutive records of a partition.
pub struct Page {
    pub(super) records: BTreeMap<Bytes, Weight>,
    /// The key at which the next page begins; `None` for the last page.
    pub(super) next: Option<Bytes>,
}

impl Page {
    /// Reads at most `max` records from `from` on. A damaged record counts as none: the write that
    /// heals it lets the partition be counted again.
    pub fn read(
        storage: &dyn Storage,
        partition: u32,
        from: &[u8],
        max: usize,
    ) -> Result<Page, StorageError> {
        let (mut page, mut bytes) = (Page { records: BTreeMap::new(), next: None }, 0);
        let prefix = partition_prefix(PartitionId(partition));
        storage.scan(Space::Records, &prefix, from, &mut |key, value| {
            bytes += value.len();
            let state = Record::decode(value).and_then(|record| record.decode_state());
            let is_full = page.records.len() + 1 >= max || bytes >= PAGE_BYTES;
            page.next = is_full.then(|| [&key[..], &[0]].concat().into());
            page.records.insert(key, state.as_ref().map(Weight::of).unwrap_or_default());
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(page)
    }
}

impl Book {
    /// Returns `None` if the counts of the partition are wrong from now on.
    fn replace(&mut self, record: &[u8], old: &Weight, new: &Weight) -> Option<()> {
        let Some(partition) = self.partitions.get_mut(&partition_of(record)) else {
            return Some(());
        };
        let (bucket, key) = split_record_key(record)?;
        let key_bytes = key.len() as u64;
        let mut quota = self.quotas.get_mut(bucket);
        if let Some((used, _)) = quota.as_deref_mut().filter(|_| partition.is_in_quotas) {
            let [old, new] = [old, new].map(|it| it.live_bytes(key_bytes, self.quotas_at_ms));
            *used = used.saturating_add(new).saturating_sub(old);
        }
        let count = match partition.buckets.get_mut(bucket) {
            Some(count) => count,
            None if quota.is_some()
                || partition.rest.is_empty() && self.counts < self.counts_max =>
            {
                self.counts += 1;
                partition.buckets.entry(bucket.into()).or_default()
            }
            None => return partition.rest.replace((old, new), key_bytes, self.slots_max),
        };
        count.replace((old, new), key_bytes, self.slots_max)?;
        if count.is_empty() {
            partition.buckets.remove(bucket);
            self.counts -= 1;
        }
        Some(())
    }

    fn forget(&mut self, partition: u32) {
        self.counts -= self.partitions.remove(&partition).map_or(0, |it| it.buckets.len());
        self.counting.take_if(|counting| counting.partition == partition);
    }

    fn counted(&self) -> impl Iterator<Item = (u32, &Partition)> {
        let counting = self.counting.as_ref().map(|counting| counting.partition);
        self.partitions
            .iter()
            .map(|(id, it)| (*id, it))
            .filter(move |(id, _)| Some(*id) != counting)
    }
}

impl Sizes {
    pub(crate) fn new() -> Sizes {
        Sizes::with_limit(COUNTS_MAX)
    }

    pub(super) fn with_limit(counts_max: usize) -> Sizes {
        let book = Book {
            partitions: BTreeMap::new(),
            counting: None,
            counts: 0,
            counts_max,
            slots_max: SLOTS_MAX,
            quotas: BTreeMap::new(),
            quotas_at_ms: 0,
        };
        Sizes { book: Mutex::new(book), wake: Notify::new() }
    }

    /// Counts a change, within its transaction. `old` is `None` if the replaced record is unknown.
    pub(crate) fn change(&self, record: &Bytes, old: Option<&Weight>, new: &Weight) {
        let (mut book, partition) = (self.book.lock(), partition_of(record));
        if let Some(counting) = &mut book.counting
            && counting.partition == partition
            && *record >= counting.next
        {
            counting.written.take_if(|written| written.len() >= WRITTEN_MAX);
            if let Some(written) = &mut counting.written {
                written.insert(record.clone(), new.clone());
            }
        } else if old.and_then(|old| book.replace(record, old, new)).is_none() {
            drop(book);
            self.forget(partition);
        }
    }

    /// Drops the counts of a partition, so that it is counted again.
    pub fn forget(&self, partition: u32) {
        self.book.lock().forget(partition);
        self.wake.notify_one();
    }

    /// The size of a bucket in a partition, as far as it is counted.
    pub(crate) fn of(&self, partition: u32, bucket: &str, now_ms: u64) -> BucketSize {
        let (book, mut size) = (self.book.lock(), BucketSize::default());
        let counts = book.partitions.get(&partition).map(|it| &it.buckets);
        if let Some(count) = counts.and_then(|counts| counts.get(bucket.as_bytes())) {
            count.add_to(&mut size, now_ms);
        }
        size
    }

    /// The partitions that are counted.
    pub fn counted(&self) -> BTreeSet<u32> {
        self.book.lock().counted().map(|(id, _)| id).collect()
    }

    /// Begins to note changes for the next page of a partition that is not counted, and returns
    /// the page's first key. Abandons the counting of any other partition.
    pub fn begin_page(&self, partition: u32) -> Bytes {
        let mut book = self.book.lock();
        let next = match book.counting.take() {
            Some(counting) if counting.partition == partition => counting.next,
            other => {
                book.forget(other.map_or(partition, |counting| counting.partition));
                book.forget(partition);
                book.partitions.insert(partition, Partition::default());
                Bytes::new()
            }
        };
        let written = Some(BTreeMap::new());
        book.counting = Some(Counting { partition, next: next.clone(), written });
        next
    }

    /// Counts the page that was begun last. Returns whether more pages are needed, or `None` if
    /// the page was of no use because of the changes meanwhile.
    pub fn take_page(&self, Page { mut records, next }: Page) -> Option<bool> {
        let mut book = self.book.lock();
        let mut written = book.counting.as_mut()?.written.take()?;
        written.retain(|key, _| next.as_ref().is_none_or(|next| key < next));
        records.append(&mut written);
        for (record, weight) in &records {
            // Only a key of an unknown form fails, and it belongs to no bucket.
            let _ = book.replace(record, &Weight::default(), weight);
        }
        book.counting = book.counting.take().zip(next).map(|(it, next)| Counting { next, ..it });
        Some(book.counting.is_some())
    }

    /// Joins slots that are no longer needed, and divides the limit of slots among the counts.
    pub fn tidy(&self, now_ms: u64) {
        let book = &mut *self.book.lock();
        let all = book.partitions.values_mut().flat_map(|it| it.buckets.values_mut());
        let timed: Vec<&mut Count> = all.filter(|count| count.slots() > 0).collect();
        book.slots_max = (ALL_SLOTS_MAX / timed.len().max(1)).clamp(CLASSES, SLOTS_MAX);
        timed.into_iter().for_each(|count| count.tidy(now_ms, book.slots_max));
    }

    /// Adds up the counted partitions for which `is_asked` holds. Returns them, the sizes of the
    /// `wanted` buckets (all, if the set is empty), and the size of any buckets without counts.
    pub fn sum(
        &self,
        is_asked: &dyn Fn(u32) -> bool,
        wanted: &BTreeSet<&[u8]>,
        now_ms: u64,
    ) -> (BTreeSet<u32>, Vec<(String, BucketSize)>, Option<BucketSize>) {
        let book = self.book.lock();
        // With each size, the number of partitions with a rest that have a count of its bucket.
        let mut sizes = BTreeMap::<&[u8], (BucketSize, usize)>::new();
        let (mut rest, mut with_rest) = (BucketSize::default(), 0);
        for (_, partition) in book.counted().filter(|(id, _)| is_asked(*id)) {
            let has_rest = usize::from(!partition.rest.is_empty());
            with_rest += has_rest;
            partition.rest.add_to(&mut rest, now_ms);
            for (bucket, count) in partition.counts_of(wanted) {
                let (size, beside_rest) = sizes.entry(bucket).or_default();
                count.add_to(size, now_ms);
                *beside_rest += has_rest;
            }
        }
        let named = sizes.into_iter().map(|(bucket, (mut size, beside_rest))| {
            size.is_partial = beside_rest < with_rest && !book.quotas.contains_key(bucket);
            (String::from_utf8_lossy(bucket).into_owned(), size)
        });
        let named = named.collect();
        (book.counted().map(|(id, _)| id).collect(), named, (with_rest > 0).then_some(rest))
    }

    /// Sets the quotas. Each of `quotas` is a bucket, its bytes in the partitions that are not
    /// `own`, and its quota. Later changes of the `own` partitions count at once.
    pub fn set_quotas(&self, quotas: &[(&str, u64, u64)], own: &BTreeSet<u32>, now_ms: u64) {
        let book = &mut *self.book.lock();
        if quotas.iter().any(|(bucket, ..)| !book.quotas.contains_key(bucket.as_bytes())) {
            // A bucket with a quota must not be among the rest.
            let with_rest = book.partitions.iter().filter(|(_, it)| !it.rest.is_empty());
            for partition in with_rest.map(|(id, _)| *id).collect::<Vec<_>>() {
                book.forget(partition);
                self.wake.notify_one();
            }
        }
        let names: BTreeSet<&[u8]> = quotas.iter().map(|(name, ..)| name.as_bytes()).collect();
        let quotas =
            quotas.iter().map(|&(name, used, quota)| (name.as_bytes().into(), (used, quota)));
        (book.quotas, book.quotas_at_ms) = (quotas.collect(), now_ms);
        for (id, partition) in &mut book.partitions {
            partition.is_in_quotas = own.contains(id);
            if !partition.is_in_quotas || names.is_empty() {
                continue;
            }
            for (bucket, count) in partition.counts_of(&names) {
                if let Some((used, _)) = book.quotas.get_mut(bucket) {
                    let mut size = BucketSize::default();
                    count.add_to(&mut size, now_ms);
                    *used = used.saturating_add(size.bytes);
                }
            }
        }
    }

    /// Each bucket with a quota, its bytes in use, and its quota.
    pub fn quotas(&self) -> Vec<(String, u64, u64)> {
        let book = self.book.lock();
        let name = |bucket: &[u8]| String::from_utf8_lossy(bucket).into_owned();
        book.quotas.iter().map(|(bucket, (used, quota))| (name(bucket), *used, *quota)).collect()
    }

    /// The quota of a record's bucket, if it has one.
    pub(crate) fn quota<'a>(&self, record: &'a [u8]) -> Option<Quota<'a>> {
        let (book, (bucket, key)) = (self.book.lock(), split_record_key(record)?);
        let &(used_bytes, quota_bytes) = book.quotas.get(bucket)?;
        let (key_bytes, now_ms) = (key.len() as u64, book.quotas_at_ms);
        Some(Quota { bucket, key_bytes, used_bytes, quota_bytes, now_ms })
    }

    /// Encodes the counts for the next run. `run` names the disk and the boot of this one.
    pub(crate) fn to_bytes(&self, run: (u64, u64)) -> Option<Vec<u8>> {
        let (book, mut bytes) = (self.book.lock(), Vec::new());
        let whole = book.counted().filter(|(_, partition)| partition.rest.is_empty());
        let counts: Vec<(u32, &Counts)> = whole.map(|(id, it)| (id, &it.buckets)).collect();
        ciborium::into_writer(&(run, counts), &mut bytes).ok().map(|()| bytes)
    }

    /// Takes over saved counts, if the run before `(disk, boot)` has saved them.
    pub(crate) fn load(&self, bytes: &[u8], (disk, boot): (u64, u64)) {
        type Saved = ((u64, u64), Vec<(u32, Counts)>);
        let Ok((run, counts)) = ciborium::from_reader::<Saved, _>(bytes) else { return };
        if run != (disk, boot.wrapping_sub(1)) {
            return;
        }
        let mut book = self.book.lock();
        for (partition, buckets) in counts {
            book.counts += buckets.len();
            book.partitions.insert(partition, Partition { buckets, ..Partition::default() });
        }
    }
}
