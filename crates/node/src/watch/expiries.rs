//! Logs a watched key when one of its values expires, although its record does not change.
//!
//! The node remembers the next expiry of each key under a watched prefix. It learns them from one
//! scan of the prefix, and then from the log itself. If they do not fit into memory, it keeps the
//! earliest ones, and scans again before it needs the others.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_proto::Blob;
use dynkv_replica::record::{Record, bucket_prefix, record_key};
use dynkv_ring::PartitionId;
use dynkv_store::{ReadFor, Space, Storage, StorageError, read_apart};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    background::{Permit, Work},
    core::Core,
};

/// The bytes of all remembered expiries, and of all prefixes. Each bucket gets an equal share.
const BYTES_MAX: usize = 32 * 1024 * 1024;
const PREFIX_BYTES_MAX: usize = 1024 * 1024;

/// What an expiry or a prefix takes besides its key.
const ENTRY_BYTES: usize = 192;

/// The records and partitions that are read in one piece, counted together.
const PAGE_RECORDS: usize = 256;

/// A watch may have listed a key this long before its first poll names the prefix.
const LOOK_BACK: Duration = Duration::from_secs(10);

/// A scan for the expiries that did not fit begins at most this long before the first of them.
const RESCAN_LEAD_MS: u64 = 60_000;

/// A record that cannot be read is logged after this time, and so read again.
const RETRY_MS: u64 = 1000;

/// The background work that the pages of a repeated scan count as.
pub(super) const RESCAN_WORK: Work = Work::GarbageCollection;

/// The most urgent scans that are left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Left {
    Nothing,
    /// Their pages need a permit for [`RESCAN_WORK`].
    Rescans,
    FirstScans,
}

/// The expiries of all watched buckets.
pub(super) struct Expiries {
    core: Arc<Core>,
    buckets: Mutex<BTreeMap<String, Bucket>>,
}

/// All that the next run of the node needs to find the expiries of a bucket again.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedExpiries {
    prefixes: Vec<Blob>,
    logged_ms: Option<u64>,
}

struct Bucket {
    log: u64,
    begun_at: Instant,
    /// The entries of the log before this position are examined.
    position: u64,
    /// The remembered expiries up to this time are logged. `None` until the node knows the time.
    logged_ms: Option<u64>,
    /// None of them begins with another.
    prefixes: BTreeSet<Bytes>,
    prefix_bytes: usize,
    /// The prefixes that may name an erased key, because no poll has had them since the erasure.
    unsaved: BTreeSet<Bytes>,
    scans: VecDeque<Scan>,
    schedule: Schedule,
}

#[derive(Clone)]
struct Scan {
    prefix: Bytes,
    /// Earlier expiries are ignored. `None` before the first page of a new prefix.
    after_ms: Option<u64>,
    partition: u32,
    /// The record key at which it continues.
    from: Bytes,
    /// Whether the prefix was scanned to its end before.
    is_rescan: bool,
}

/// Record keys, each with its next expiry if it has one.
type Examined = Vec<(Bytes, Option<u64>)>;

/// The next expiry of each record, as far as the memory allows.
#[derive(Default)]
struct Schedule {
    by_time: BTreeSet<(u64, Bytes)>,
    by_record: BTreeMap<Bytes, u64>,
    bytes: usize,
    /// Expiries from this time on may be missing.
    horizon_ms: Option<u64>,
}

impl Schedule {
    fn set(&mut self, record: Bytes, expires_ms: Option<u64>) {
        if let Some(old_ms) = self.by_record.remove(&record) {
            self.by_time.remove(&(old_ms, record.clone()));
            self.bytes -= ENTRY_BYTES + record.len();
        }
        if let Some(ms) = expires_ms.filter(|ms| self.horizon_ms.is_none_or(|end| *ms < end)) {
            self.bytes += ENTRY_BYTES + record.len();
            self.by_time.insert((ms, record.clone()));
            self.by_record.insert(record, ms);
        }
    }

    /// Forgets the latest expiries beyond `bytes_max`, except those that have passed at `now_ms`.
    fn trim(&mut self, bytes_max: usize, now_ms: u64) {
        while self.bytes > bytes_max
            && let Some((ms, record)) = self.by_time.last().filter(|(ms, _)| *ms > now_ms).cloned()
        {
            self.set(record, None);
            self.horizon_ms = Some(self.horizon_ms.map_or(ms, |end| end.min(ms)));
        }
    }

    fn pop_expired(&mut self, now_ms: u64) -> Option<Bytes> {
        let (_, record) = self.by_time.first().filter(|(ms, _)| *ms <= now_ms)?.clone();
        self.set(record.clone(), None);
        Some(record)
    }

    /// Whether it is time to scan for the forgotten expiries. If so, it accepts them again.
    fn reopen(&mut self, bytes_max: usize, now_ms: u64) -> bool {
        let has_room = self.bytes <= bytes_max / 2;
        self.horizon_ms.take_if(|end| has_room && *end <= now_ms + RESCAN_LEAD_MS).is_some()
    }
}

impl Bucket {
    fn new(log: u64, position: u64, logged_ms: Option<u64>) -> Bucket {
        Bucket {
            log,
            begun_at: Instant::now(),
            position,
            logged_ms,
            prefixes: BTreeSet::new(),
            prefix_bytes: 0,
            unsaved: BTreeSet::new(),
            scans: VecDeque::new(),
            schedule: Schedule::default(),
        }
    }

    fn covers(&self, key: &[u8]) -> bool {
        let mut before = self.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().is_some_and(|prefix| key.starts_with(prefix))
    }

    fn add_prefix(&mut self, prefix: Bytes, after_ms: Option<u64>) {
        let longer = self.prefixes.range(prefix.clone()..).take_while(|it| it.starts_with(&prefix));
        for longer in longer.cloned().collect::<Vec<_>>() {
            self.prefix_bytes -= ENTRY_BYTES + longer.len();
            self.prefixes.remove(&longer);
            self.unsaved.remove(&longer);
        }
        self.prefix_bytes += ENTRY_BYTES + prefix.len();
        self.prefixes.insert(prefix.clone());
        self.scans.push_back(Scan {
            prefix,
            after_ms,
            partition: 0,
            from: Bytes::new(),
            is_rescan: false,
        });
    }

    /// The time up to which all expiries are logged, also those that a scan has yet to find.
    fn complete_ms(&self) -> Option<u64> {
        let of_scans = self.scans.iter().filter_map(|scan| scan.after_ms);
        let horizon_ms = self.schedule.horizon_ms.map(|ms| ms.saturating_sub(1));
        of_scans.chain(horizon_ms).chain(self.logged_ms).min()
    }

    fn left(&self) -> Left {
        let left = |scan: &Scan| if scan.is_rescan { Left::Rescans } else { Left::FirstScans };
        self.scans.iter().map(left).max().unwrap_or(Left::Nothing)
    }

    fn rescan(&mut self, after_ms: Option<u64>) {
        let is_rescan = self.left() != Left::FirstScans;
        let scan = |prefix: &Bytes| Scan {
            is_rescan,
            prefix: prefix.clone(),
            after_ms,
            partition: 0,
            from: Bytes::new(),
        };
        self.scans = self.prefixes.iter().map(scan).collect();
    }
}

impl Expiries {
    pub(super) fn new(core: Arc<Core>) -> Expiries {
        Expiries { core, buckets: Mutex::default() }
    }

    /// Notes the log of a bucket and its end, unless it is known.
    pub(super) fn begin(&self, bucket: &str, log: u64, position: u64) {
        let mut buckets = self.buckets.lock();
        if buckets.get(bucket).is_none_or(|known| known.log != log) {
            buckets.insert(bucket.into(), Bucket::new(log, position, None));
        }
    }

    /// Logs the expiries under `prefix` from now on. Too many prefixes stand for the whole bucket.
    pub(super) fn cover(&self, bucket: &str, log: u64, prefix: &[u8]) {
        let share = PREFIX_BYTES_MAX / self.buckets.lock().len().max(1);
        self.with(bucket, log, |bucket| {
            bucket.unsaved.remove(prefix);
            if !bucket.covers(prefix) {
                let fits = bucket.prefix_bytes + ENTRY_BYTES + prefix.len() <= share;
                bucket.add_prefix(Bytes::copy_from_slice(if fits { prefix } else { &[] }), None);
            }
        });
    }

    /// Keeps the present prefixes off the disk, unless a poll names them again.
    pub(super) fn keep_off_disk(&self) {
        for bucket in self.buckets.lock().values_mut() {
            bucket.unsaved.clone_from(&bucket.prefixes);
        }
    }

    pub(super) fn save(&self) -> BTreeMap<String, SavedExpiries> {
        let saved = |(name, bucket): (&String, &Bucket)| {
            // The whole bucket stands for an unsaved prefix, whose watch may still resume.
            let prefixes = if bucket.unsaved.is_empty() {
                bucket.prefixes.iter().cloned().map(Blob).collect()
            } else {
                vec![Blob::default()]
            };
            (name.clone(), SavedExpiries { prefixes, logged_ms: bucket.complete_ms() })
        };
        self.buckets.lock().iter().map(saved).collect()
    }

    pub(super) fn restore(&self, name: String, log: u64, position: u64, saved: SavedExpiries) {
        let mut bucket = Bucket::new(log, position, saved.logged_ms);
        saved.prefixes.into_iter().for_each(|prefix| bucket.add_prefix(prefix.0, saved.logged_ms));
        self.buckets.lock().insert(name, bucket);
    }

    fn with<T>(&self, name: &str, log: u64, work: impl FnOnce(&mut Bucket) -> T) -> Option<T> {
        self.buckets.lock().get_mut(name).filter(|bucket| bucket.log == log).map(work)
    }

    /// Examines the new entries of each log and one page of its scans, and logs what has expired.
    /// Repeated scans advance only with a permit. Only one task may call it.
    pub(super) async fn advance(&self, permit: Option<Permit<'_>>) -> Left {
        let logs: Vec<_> =
            self.buckets.lock().iter().map(|(name, bucket)| (name.clone(), bucket.log)).collect();
        let (share, mut left) = (BYTES_MAX / logs.len().max(1), Left::Nothing);
        for (name, log) in logs {
            let of_bucket = self.advance_bucket(&name, log, share, permit.is_some()).await;
            left = left.max(of_bucket.unwrap_or(Left::Nothing));
        }
        let remembered = |bucket: &Bucket| bucket.schedule.by_time.len() as i64;
        self.core.metrics.watch_expiries.set(self.buckets.lock().values().map(remembered).sum());
        left
    }

    async fn advance_bucket(
        &self,
        name: &str,
        log: u64,
        share: usize,
        may_rescan: bool,
    ) -> Option<Left> {
        let changes = &self.core.replica.records.changes;
        // Before the end of the log: a poll hides the values of later entries that have expired.
        let now = self.core.now();
        let position = self.with(name, log, |bucket| bucket.position)?;
        let Some((end, entries)) = changes.tail(name, log, position) else {
            self.buckets.lock().retain(|other, bucket| other != name || bucket.log != log);
            return None;
        };
        let now_ms = now?.earliest_ms;
        let (logged_ms, changed, scan) = self.with(name, log, |bucket| {
            let look_back_ms = bucket.begun_at.elapsed().min(LOOK_BACK).as_millis() as u64;
            let since_ms = now_ms.saturating_sub(look_back_ms);
            let logged_ms = *bucket.logged_ms.get_or_insert(since_ms);
            for scan in &mut bucket.scans {
                scan.after_ms.get_or_insert(since_ms.min(logged_ms));
            }
            let complete_ms = bucket.complete_ms();
            if entries.is_none() || bucket.scans.is_empty() && bucket.schedule.reopen(share, now_ms)
            {
                self.core.metrics.watch_expiry_rescans.inc();
                bucket.rescan(complete_ms);
            }
            let watched = entries.iter().flatten().filter(|(.., key)| bucket.covers(key));
            let changed = watched.map(|(_, at, key)| record_key(PartitionId(*at), name, key));
            let mut scans = bucket.scans.iter().enumerate();
            let scan = scans.find(|(_, scan)| may_rescan || !scan.is_rescan);
            (logged_ms, changed.collect::<BTreeSet<_>>(), scan.map(|(at, it)| (at, it.clone())))
        })?;
        let remember = |examined: Examined| {
            self.with(name, log, |bucket| {
                examined.into_iter().for_each(|(record, ms)| bucket.schedule.set(record, ms));
                bucket.schedule.trim(share, now_ms);
            })
        };
        for records in Vec::from_iter(changed).chunks(PAGE_RECORDS).map(<[_]>::to_vec) {
            remember(self.read(move |storage| examine(storage, records, logged_ms, now_ms)).await?);
        }
        let mut has_failed = false;
        if let Some((at, scan)) = scan {
            let (bucket, is_rescan) = (name.to_owned(), scan.is_rescan);
            let partitions = self.core.cluster.view().membership.partitions().ids().count() as u32;
            let read = move |storage: &dyn Storage| scan_page(storage, &bucket, partitions, scan);
            let page = match is_rescan {
                true => {
                    self.core.read_apart(RESCAN_WORK, move |it| read(&*it.storage)).await.ok()?
                }
                false => self.read(read).await?,
            };
            has_failed = page.is_err();
            // After an error, the next check tries again.
            if let Ok((examined, rest)) = page {
                remember(examined);
                self.with(name, log, |bucket| {
                    bucket.scans.remove(at);
                    bucket.scans.extend(rest);
                })?;
            }
        }
        self.with(name, log, |bucket| {
            (bucket.position, bucket.logged_ms) = (end, Some(now_ms));
            while let Some(record) = bucket.schedule.pop_expired(now_ms) {
                changes.note(&record, true);
            }
            bucket.schedule.trim(share, now_ms);
            if has_failed { Left::Nothing } else { bucket.left() }
        })
    }

    /// Reads on another thread. `None` if the store is closed.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Storage) -> T + Send + 'static,
    ) -> Option<T> {
        let storage = self.core.replica.storage.clone();
        let read = move || read(&*storage);
        read_apart(&*self.core.replica.storage, ReadFor::Background, read).await.ok()
    }
}

/// The first expiry of a stored record after `after_ms`. A damaged record is logged when it is
/// healed.
fn next_expiry(stored: Bytes, after_ms: u64) -> Option<u64> {
    let state = Record::decode(stored).and_then(|record| record.decode_state()).ok()?;
    state
        .visible()
        .filter_map(|(_, version)| version.expires_ms())
        .filter(|ms| *ms > after_ms)
        .min()
}

fn examine(storage: &dyn Storage, records: Vec<Bytes>, after_ms: u64, now_ms: u64) -> Examined {
    let examined = records.into_iter().map(|record| {
        let expires_ms = match storage.get(Space::Records, &record) {
            Ok(stored) => stored.and_then(|stored| next_expiry(stored, after_ms)),
            Err(_) => Some(now_ms + RETRY_MS),
        };
        (record, expires_ms)
    });
    examined.collect()
}

/// The expiries on the next page of a scan, and the rest of the scan.
fn scan_page(
    storage: &dyn Storage,
    bucket: &str,
    partitions: u32,
    scan: Scan,
) -> Result<(Examined, Option<Scan>), StorageError> {
    let (mut examined, mut steps, mut from) = (Vec::new(), 0, scan.from.clone());
    for partition in scan.partition..partitions {
        let prefix = [&bucket_prefix(PartitionId(partition), bucket)[..], &scan.prefix].concat();
        let mut rest = (steps >= PAGE_RECORDS).then(Bytes::new);
        if rest.is_none() {
            storage.scan(
                Space::Records,
                &prefix,
                &std::mem::take(&mut from),
                &mut |at, stored| {
                    // Copied, because the key may be part of a large block.
                    let record = || Bytes::copy_from_slice(&at);
                    if steps >= PAGE_RECORDS {
                        rest = Some(record());
                        return ControlFlow::Break(());
                    }
                    steps += 1;
                    let expires_ms = next_expiry(stored, scan.after_ms.unwrap_or(0));
                    examined.extend(expires_ms.map(|ms| (record(), Some(ms))));
                    ControlFlow::Continue(())
                },
            )?;
        }
        if let Some(from) = rest {
            return Ok((examined, Some(Scan { partition, from, ..scan })));
        }
        steps += 1;
    }
    Ok((examined, None))
}
