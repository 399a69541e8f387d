//! The keys that have changed lately on this node, for each bucket that clients watch.
//!
//! A log has every change of a record of its bucket since it began, except the oldest ones. A
//! change is appended after its commit, so a read that follows the entry sees the change.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use dynkv_proto::{Blob, WatchPoll};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    Metrics,
    record::{parse_record_key, partition_of},
};

/// The bytes of all logs. Each log gets an equal share.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// What an entry takes besides its key.
const ENTRY_BYTES: usize = 64;

/// The buckets that have a log.
pub const LOGS_MAX: usize = 4096;

/// A log ends after this time without a poll.
const UNUSED_MAX: Duration = Duration::from_secs(3600);

/// The entries that one poll examines. The storage thread may wait meanwhile.
const SCAN_MAX: usize = 4096;

/// The key of the saved logs in `Space::Meta`.
pub const SAVED_LOGS: &[u8] = b"watch-logs";

/// The logs of all watched buckets.
pub struct Changes {
    /// Whether there is any log. All that a write costs while no client watches.
    is_used: AtomicBool,
    logs: Mutex<BTreeMap<String, Log>>,
    metrics: Arc<Metrics>,
}

struct Log {
    id: u64,
    /// The position of the next entry.
    end: u64,
    entries: VecDeque<Entry>,
    /// Entries before this position are not saved, because their keys may have been erased.
    saved_from: u64,
    bytes: usize,
    /// The polls that wait, by prefix.
    waiting: BTreeMap<Bytes, Vec<Waiter>>,
    used_at: Instant,
}

/// The position, the partition and the key of a change.
pub(crate) type Entry = (u64, u32, Blob);

/// A log between two runs of its node.
#[derive(Serialize, Deserialize)]
pub struct SavedLog {
    /// The watched bucket.
    pub bucket: String,
    /// The id by which cursors name the log.
    pub id: u64,
    end: u64,
    entries: VecDeque<Entry>,
}

struct Waiter {
    poll: Arc<WatchPoll>,
    /// Gets the position up to which no entry has matched.
    wake: oneshot::Sender<u64>,
}

/// What a log has for a poll.
pub enum Found {
    /// The log does not reach back to the position, or is another one.
    Gap,
    /// The matching entries with their positions, and the position after those examined.
    Keys(Vec<(u64, Bytes)>, u64),
    /// Nothing yet. Receives the position from which to look again.
    Wait(oneshot::Receiver<u64>),
}

impl Log {
    fn new(id: u64, end: u64, entries: VecDeque<Entry>) -> Log {
        let bytes = entries.iter().map(|(.., key)| ENTRY_BYTES + key.len()).sum();
        Log {
            id,
            end,
            entries,
            saved_from: 0,
            bytes,
            waiting: BTreeMap::new(),
            used_at: Instant::now(),
        }
    }

    /// The entries from `position` on. `None` if the log does not have that position.
    fn since(&self, position: u64) -> Option<impl Iterator<Item = &Entry>> {
        let found = self.entries.binary_search_by_key(&position, |(position, ..)| *position);
        let index = found.ok().or((position == self.end).then_some(self.entries.len()))?;
        Some(self.entries.range(index..))
    }

    /// Drops the oldest entries beyond `bytes_max`. The latest stays, however long its key is.
    fn trim(&mut self, bytes_max: usize, metrics: &Metrics) {
        while self.bytes > bytes_max
            && self.entries.len() > 1
            && let Some((.., key)) = self.entries.pop_front()
        {
            self.bytes -= ENTRY_BYTES + key.len();
            metrics.watch_log_dropped.inc();
        }
    }

    /// Wakes the polls that wait for this key. Visits few prefixes, however many there are.
    fn wake(&mut self, partition: u32, key: &[u8]) {
        let (end, mut bound) = (self.end, key);
        while let Some((prefix, waiters)) = self
            .waiting
            .range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(bound)))
            .next_back()
        {
            let common = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common < prefix.len() {
                bound = &key[..common];
                continue;
            }
            for waiter in waiters.extract_if(.., |w| w.poll.partitions.contains(partition)) {
                let _ = waiter.wake.send(end);
            }
            if waiters.is_empty() {
                self.waiting.remove(&key[..common]);
            }
            let Some(shorter) = common.checked_sub(1) else { return };
            bound = &key[..shorter];
        }
    }
}

impl Changes {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Changes {
        Changes { is_used: AtomicBool::new(false), logs: Mutex::default(), metrics }
    }

    /// Notes the outcome of a change of a record.
    pub fn note(&self, record: &Bytes, is_committed: bool) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let Some((bucket, key)) = parse_record_key(record) else { return };
        let mut logs = self.logs.lock();
        if !is_committed {
            // The change may still appear.
            logs.remove(&bucket);
            return;
        }
        let share = BYTES_MAX / logs.len().max(1);
        let Some(log) = logs.get_mut(&bucket) else { return };
        let partition = partition_of(record);
        log.wake(partition, &key);
        log.bytes += ENTRY_BYTES + key.len();
        // Copied, because the key may be part of a large frame.
        log.entries.push_back((log.end, partition, Bytes::copy_from_slice(&key).into()));
        log.end += 1;
        log.trim(share, &self.metrics);
    }

    /// The id and the end of a bucket's log. Begins one if necessary; `None` if there are
    /// [`LOGS_MAX`] logs with waiting polls.
    pub fn start(&self, bucket: &str, new_id: impl FnOnce() -> u64) -> Option<(u64, u64)> {
        let mut logs = self.logs.lock();
        if !logs.contains_key(bucket) {
            if logs.len() >= LOGS_MAX {
                let idle = logs.iter().filter(|(_, log)| log.waiting.is_empty());
                let oldest = idle.min_by_key(|(_, log)| log.used_at)?.0.clone();
                logs.remove(&oldest);
            }
            let share = BYTES_MAX / (logs.len() + 1);
            for log in logs.values_mut().filter(|log| log.bytes > share / 2) {
                log.trim(share, &self.metrics);
                log.entries.shrink_to_fit();
            }
            logs.insert(bucket.into(), Log::new(new_id(), 0, VecDeque::new()));
            self.is_used.store(true, Ordering::SeqCst);
        }
        let log = logs.get_mut(bucket)?;
        log.used_at = Instant::now();
        Some((log.id, log.end))
    }

    /// At most `limit` entries for `poll` from `position` on.
    pub fn find(
        &self,
        poll: &Arc<WatchPoll>,
        position: u64,
        limit: usize,
        may_wait: bool,
    ) -> Found {
        let mut logs = self.logs.lock();
        let Some(log) = logs.get_mut(&poll.bucket).filter(|log| log.id == poll.log) else {
            return Found::Gap;
        };
        log.used_at = Instant::now();
        let Some(entries) = log.since(position) else { return Found::Gap };
        let (mut keys, mut next) = (Vec::new(), log.end);
        for (scanned, (position, partition, key)) in entries.enumerate() {
            if keys.len() == limit || scanned == SCAN_MAX {
                next = *position;
                break;
            }
            if key.starts_with(&poll.prefix) && poll.partitions.contains(*partition) {
                keys.push((*position, key.0.clone()));
            }
        }
        if !may_wait || !keys.is_empty() || next < log.end {
            return Found::Keys(keys, next);
        }
        let (wake, woken) = oneshot::channel();
        let waiters = log.waiting.entry(poll.prefix.0.clone()).or_default();
        waiters.push(Waiter { poll: poll.clone(), wake });
        Found::Wait(woken)
    }

    /// The end of a log, and its entries from `position` on, unless some were dropped. `None` if
    /// the log has ended. Does not count as a use.
    pub fn tail(&self, bucket: &str, id: u64, position: u64) -> Option<(u64, Option<Vec<Entry>>)> {
        let logs = self.logs.lock();
        let log = logs.get(bucket).filter(|log| log.id == id)?;
        Some((log.end, log.since(position).map(|entries| entries.cloned().collect())))
    }

    /// Keeps the present entries off the disk. Wakes all polls, so that those of quiet prefixes
    /// pass these entries, too.
    pub fn keep_off_disk(&self) {
        for log in self.logs.lock().values_mut() {
            log.saved_from = log.end;
        }
        self.wake_all();
    }

    /// Copies all logs, as far as they may be saved.
    pub fn save(&self) -> Vec<SavedLog> {
        let saved = |(bucket, log): (&String, &Log)| SavedLog {
            bucket: bucket.clone(),
            id: log.id,
            end: log.end,
            entries: log.entries.iter().filter(|(at, ..)| *at >= log.saved_from).cloned().collect(),
        };
        self.logs.lock().iter().map(saved).collect()
    }

    /// Continues a log of the last run. Returns its end.
    ///
    /// The positions jump by a random distance. If a copy of the disk continues the same log later,
    /// a position of this run is a gap there.
    pub fn restore(&self, saved: SavedLog, random: u64) -> u64 {
        let SavedLog { bucket, id, end, mut entries } = saved;
        // It matches no poll, and keeps the old end a valid position.
        entries.push_back((end, u32::MAX, Blob::default()));
        let end = end.saturating_add(1 + (random >> 24));
        self.logs.lock().insert(bucket, Log::new(id, end, entries));
        self.is_used.store(true, Ordering::SeqCst);
        end
    }

    /// Wakes one poll, unless a change has done so.
    pub fn wake(&self, poll: &Arc<WatchPoll>) {
        let mut logs = self.logs.lock();
        let Some(log) = logs.get_mut(&poll.bucket) else { return };
        let end = log.end;
        let Some(waiters) = log.waiting.get_mut(&poll.prefix.0) else { return };
        for waiter in waiters.extract_if(.., |waiter| Arc::ptr_eq(&waiter.poll, poll)) {
            let _ = waiter.wake.send(end);
        }
        if waiters.is_empty() {
            log.waiting.remove(&poll.prefix.0);
        }
    }

    /// Wakes all polls.
    pub fn wake_all(&self) {
        for log in self.logs.lock().values_mut() {
            for waiter in std::mem::take(&mut log.waiting).into_values().flatten() {
                let _ = waiter.wake.send(log.end);
            }
        }
    }

    /// Ends the logs that no client uses, and updates the metrics. Returns whether logs are left.
    pub fn expire(&self) -> bool {
        let (mut logs, now) = (self.logs.lock(), Instant::now());
        logs.retain(|_, log| now < log.used_at + UNUSED_MAX);
        self.is_used.store(!logs.is_empty(), Ordering::SeqCst);
        self.metrics.watch_logs.set(logs.len() as i64);
        self.metrics.watch_log_bytes.set(logs.values().map(|log| log.bytes as i64).sum());
        !logs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use dynkv_ring::PartitionId;
    use proptest::prelude::*;

    use super::*;
    use crate::record::record_key;

    fn changes() -> Changes {
        let changes = Changes::new(Arc::default());
        assert_eq!(changes.start("b", || 7), Some((7, 0)));
        changes
    }

    fn poll(prefix: &str) -> Arc<WatchPoll> {
        let (bucket, prefix) = ("b".into(), prefix.to_owned().into());
        let partitions = [0].into_iter().collect();
        Arc::new(WatchPoll {
            bucket,
            prefix,
            partitions,
            log: 7,
            position: 0,
            reserved: (),
            wait_ms: 0,
        })
    }

    fn note(changes: &Changes, key: &str) {
        changes.note(&record_key(PartitionId(0), "b", key.as_bytes()), true);
    }

    proptest! {
        #[test]
        fn change_wakes_exactly_its_prefixes(
            prefixes in prop::collection::vec("[ab]{0,4}", 0..12),
            key in "[ab]{1,4}",
        ) {
            let changes = changes();
            let waits = prefixes.iter().map(|prefix| changes.find(&poll(prefix), 0, 9, true));
            let waits: Vec<_> = waits.collect();
            note(&changes, &key);
            for (prefix, found) in prefixes.iter().zip(waits) {
                let Found::Wait(mut woken) = found else { panic!("the log was empty") };
                prop_assert_eq!(woken.try_recv().ok(), key.starts_with(prefix).then_some(0));
            }
        }
    }

    #[test]
    fn overflow_is_a_gap_but_not_for_quiet_polls() {
        let (changes, quiet) = (changes(), poll("quiet"));
        let Found::Wait(mut woken) = changes.find(&quiet, 0, 9, true) else { panic!("empty") };
        let key = "k".repeat(16 * 1024);
        (0..1100).for_each(|_| note(&changes, &key));
        assert!(changes.logs.lock()["b"].bytes <= BYTES_MAX);
        assert!(matches!(changes.find(&poll(""), 0, 9, true), Found::Gap));
        changes.wake(&quiet);
        assert_eq!(woken.try_recv(), Ok(1100));
    }

    #[test]
    fn restored_copies_share_only_the_saved_positions() {
        let before = changes();
        note(&before, "old");
        let [one, other] = [1, 2].map(|run: u64| {
            let changes = Changes::new(Arc::default());
            let end = changes.restore(before.save().remove(0), run << 40);
            note(&changes, "new");
            (changes, end)
        });
        let keys = |position| match one.0.find(&poll(""), position, 9, false) {
            Found::Keys(keys, _) => Some(keys.len()),
            _ => None,
        };
        assert_eq!([0, 1, one.1, other.1].map(keys), [Some(2), Some(1), Some(1), None]);
    }

    #[test]
    fn unsaved_entries_are_a_gap_in_the_next_run() {
        let before = changes();
        note(&before, "erased");
        before.keep_off_disk();
        note(&before, "later");
        let keys = |changes: &Changes, position| match changes.find(&poll(""), position, 9, false) {
            Found::Keys(keys, _) => Some(keys.len()),
            _ => None,
        };
        assert_eq!(keys(&before, 0), Some(2));
        let after = Changes::new(Arc::default());
        after.restore(before.save().remove(0), 1 << 40);
        assert_eq!([keys(&after, 0), keys(&after, 1)], [None, Some(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_write_or_disuse_ends_a_log() {
        let changes = changes();
        changes.note(&record_key(PartitionId(0), "b", b"k"), false);
        assert_eq!(changes.start("b", || 8), Some((8, 0)));
        assert!(matches!(changes.find(&poll(""), 0, 9, true), Found::Gap));
        assert!(changes.expire());
        tokio::time::advance(UNUSED_MAX).await;
        assert!(!changes.expire() && !changes.is_used.load(Ordering::SeqCst));
    }
}
