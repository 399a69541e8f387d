//! The hints of this node, and their totals.

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use dynkv_ring::NodeId;
use dynkv_store::{Space, Storage, StorageError, Transaction};
use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tokio::sync::Notify;

use crate::{
    Metrics,
    expiring::Expiring,
    hints::{
        layout::{Hint, QUEUE, QueueEntry, hint_key, parse_queue_key, queue_key, record_key_of},
        queue::{Moment, QueueRange},
    },
    partitions::MergeError,
    record::{Record, partition_of},
};

/// Why a hint was not stored.
#[derive(Clone, Debug, Error)]
pub enum HintError {
    /// The hints have reached their limit.
    #[error(
        "{bytes} bytes of hints are kept, the limit is {limit}: another node must keep this one"
    )]
    Full {
        /// The bytes of the stored hints.
        bytes: u64,
        /// Their limit.
        limit: u64,
    },
    /// This node is leaving the cluster.
    #[error("this node is leaving and keeps no more hints: another node must keep this one")]
    Leaving,
    /// The marks of the state do not allow a merge.
    #[error(transparent)]
    Refused(MergeError),
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<MergeError> for HintError {
    fn from(error: MergeError) -> HintError {
        match error {
            MergeError::Storage(error) => HintError::Storage(error),
            refused => HintError::Refused(refused),
        }
    }
}

/// The number and size of the hints for one target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub hints: u64,
    pub bytes: u64,
}

/// A change of the totals whose transaction has no known outcome yet. If it is dropped without
/// being [committed](HintChange::committed), the change may be on disk or not, and the stored hints
/// are counted again.
///
/// The totals change at once, not with the acknowledgement, because writes that wait for the disk
/// are acknowledged after later ones that do not. Otherwise, the removal of a hint could be counted
/// before its creation, and leave a hint in the totals that does not exist.
#[must_use]
pub struct HintChange {
    store: Arc<Hints>,
    /// Whether this is the first hint for the target.
    first: bool,
    committed: bool,
}

impl HintChange {
    pub(super) fn new(
        store: &Arc<Hints>,
        record_key: &[u8],
        target: NodeId,
        hints: i64,
        bytes: i64,
    ) -> HintChange {
        store.writes_under_way.fetch_add(1, Ordering::SeqCst);
        let first = store.count(partition_of(record_key), target, hints, bytes);
        HintChange { store: store.clone(), first, committed: false }
    }

    /// Reports that the transaction is committed, though perhaps not on disk yet.
    pub fn committed(mut self) {
        self.committed = true;
        if self.first {
            self.store.wake.notify_one();
        }
    }
}

impl Drop for HintChange {
    fn drop(&mut self) {
        if !self.committed {
            self.store.stale.store(true, Ordering::SeqCst);
        }
        self.store.writes.fetch_add(1, Ordering::SeqCst);
        self.store.writes_under_way.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The store of hints.
pub struct Hints {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) metrics: Arc<Metrics>,
    book: Mutex<BTreeMap<NodeId, Totals>>,
    /// The number of hints for each partition and target.
    by_partition: Mutex<BTreeMap<u32, BTreeMap<NodeId, u64>>>,
    /// Whether a write failed, so that the totals may be wrong.
    stale: AtomicBool,
    /// Writes whose outcome is not known yet.
    writes_under_way: AtomicU64,
    /// Writes with a known outcome.
    writes: AtomicU64,
    pub(super) next_sequence: AtomicU64,
    /// For each target: when the latest delivery began, and up to which sequence it has succeeded.
    pub(super) delivered: Mutex<BTreeMap<NodeId, (Moment, u64)>>,
    /// Hints whose queue entry cannot be read, so that their target is unknown.
    unreadable: AtomicU64,
    /// Whether new hints are refused.
    closed: AtomicBool,
    pub limit_bytes: u64,
    /// Notified of the first hint for a target, and when an operator requests delivery.
    pub wake: Notify,
    /// The error of the latest delivery to each target, if it failed.
    outcomes: Mutex<BTreeMap<NodeId, String>>,
    /// The parts of the queues that have expiring values.
    pub expiring: Expiring<QueueRange>,
}

impl Hints {
    /// Counts the stored hints.
    pub(crate) fn load(
        storage: Arc<dyn Storage>,
        metrics: Arc<Metrics>,
        limit_bytes: u64,
    ) -> Result<Hints, StorageError> {
        let hints = Hints {
            storage,
            metrics,
            book: Mutex::default(),
            by_partition: Mutex::default(),
            stale: AtomicBool::new(true),
            writes_under_way: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            next_sequence: AtomicU64::new(1),
            delivered: Mutex::default(),
            unreadable: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            limit_bytes,
            wake: Notify::new(),
            outcomes: Mutex::default(),
            expiring: Expiring::new(),
        };
        hints.recount_if_stale()?;
        Ok(hints)
    }

    /// Counts the stored hints if the totals may be wrong. Does nothing while a write is in
    /// progress, because the scan may or may not see it; the next call tries again.
    pub fn recount_if_stale(&self) -> Result<(), StorageError> {
        if !self.stale.load(Ordering::SeqCst) {
            return Ok(());
        }
        let writes = self.writes.load(Ordering::SeqCst);
        if self.writes_under_way.load(Ordering::SeqCst) > 0 {
            return Ok(());
        }
        let mut counted: BTreeMap<NodeId, Totals> = BTreeMap::new();
        let mut by_partition = BTreeMap::<u32, BTreeMap<NodeId, u64>>::new();
        let (mut next_sequence, mut unreadable) = (1, 0);
        self.storage.scan(Space::Hints, QUEUE, &[], &mut |key, value| {
            match parse_queue_key(&key).and_then(|key| Ok((key, QueueEntry::decode(value)?))) {
                Ok(((target, sequence), entry)) => {
                    let totals = counted.entry(target).or_default();
                    totals.hints += 1;
                    let partition =
                        partition_of(&record_key_of(&entry.hint_key).unwrap_or_default());
                    *by_partition.entry(partition).or_default().entry(target).or_default() += 1;
                    totals.bytes += u64::from(entry.bytes);
                    next_sequence = next_sequence.max(sequence.saturating_add(1));
                }
                Err(_) => unreadable += 1,
            }
            ControlFlow::Continue(())
        })?;
        let mut book = self.book();
        let quiet = self.writes_under_way.load(Ordering::SeqCst) == 0
            && self.writes.load(Ordering::SeqCst) == writes;
        if !quiet {
            return Ok(());
        }
        self.unreadable.store(unreadable, Ordering::SeqCst);
        if unreadable > 0 {
            tracing::error!(
                unreadable,
                "hints cannot be read and will not be delivered: comparisons and reads will repair their keys"
            );
            self.metrics.hints_damaged.inc_by(unreadable);
        }
        self.next_sequence.fetch_max(next_sequence, Ordering::SeqCst);
        self.gauge(&counted);
        *book = counted;
        *self.by_partition.lock() = by_partition;
        self.stale.store(false, Ordering::SeqCst);
        Ok(())
    }

    fn book(&self) -> MutexGuard<'_, BTreeMap<NodeId, Totals>> {
        // Only plain arithmetic: a panic elsewhere leaves the totals whole.
        self.book.lock()
    }

    /// Refuses new hints from now on.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// The totals for each target.
    pub fn totals(&self) -> BTreeMap<NodeId, Totals> {
        self.book().clone()
    }

    /// The committed hint for `target` about a key.
    pub fn read(&self, record_key: &[u8], target: &NodeId) -> Result<Option<Hint>, StorageError> {
        // Usually there are no hints, and this saves a read.
        if !self.book().contains_key(target) {
            return Ok(None);
        }
        decode(self.storage.get(Space::Hints, &hint_key(record_key, target))?)
    }

    /// Like [`read`](Hints::read), but within a transaction.
    pub fn get(
        &self,
        tx: &Transaction<'_>,
        record_key: &[u8],
        target: &NodeId,
    ) -> Result<Option<Hint>, StorageError> {
        decode(tx.get(Space::Hints, &hint_key(record_key, target))?)
    }

    /// All targets with hints, as of the transactions that have run. `None` while that is unknown.
    pub fn targets(&self) -> Option<Vec<NodeId>> {
        self.are_known().then(|| self.book().keys().copied().collect())
    }

    /// Like [`targets`](Hints::targets), for the hints of one partition.
    pub fn targets_in(&self, partition: u32) -> Option<Vec<NodeId>> {
        self.are_known().then(|| {
            let by_partition = self.by_partition.lock();
            by_partition.get(&partition).into_iter().flat_map(BTreeMap::keys).copied().collect()
        })
    }

    /// Whether this node certainly has no hint of a partition.
    pub fn has_none_in(&self, partition: u32) -> bool {
        self.targets_in(partition).is_some_and(|targets| targets.is_empty())
    }

    fn are_known(&self) -> bool {
        !self.stale.load(Ordering::SeqCst) && self.unreadable.load(Ordering::SeqCst) == 0
    }

    /// Replaces the record of `hint` by `record`, from which garbage or expired bytes were removed.
    pub fn shorten(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        record_key: &[u8],
        target: NodeId,
        hint: &Hint,
        record: Record,
    ) -> Result<HintChange, StorageError> {
        let bytes = record.state.len() as i64 - hint.record.state.len() as i64;
        self.write(
            tx,
            record_key,
            &target,
            Hint { record, sequence: hint.sequence, since_ms: hint.since_ms },
        )?;
        Ok(HintChange::new(self, record_key, target, 0, bytes))
    }

    fn write(
        &self,
        tx: &mut Transaction<'_>,
        record_key: &[u8],
        target: &NodeId,
        hint: Hint,
    ) -> Result<(), StorageError> {
        let key = hint_key(record_key, target);
        // A state fits into a frame, so it is at most 64 MiB long.
        let bytes = hint.record.state.len() as u32;
        let entry = QueueEntry { bytes, since_ms: hint.since_ms, hint_key: key.clone() };
        tx.try_put(Space::Hints, key, hint.encode())?;
        tx.put(Space::Hints, queue_key(target, hint.sequence), entry.encode());
        Ok(())
    }

    /// Removes a hint that consists of garbage only.
    pub fn remove(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        record_key: &[u8],
        target: NodeId,
        hint: &Hint,
    ) -> HintChange {
        tx.delete(Space::Hints, hint_key(record_key, &target));
        tx.delete(Space::Hints, queue_key(&target, hint.sequence));
        HintChange::new(self, record_key, target, -1, -(hint.record.state.len() as i64))
    }

    /// Writes `record` as the hint for `target`, in place of `before`.
    pub(crate) fn put(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        record_key: &[u8],
        target: NodeId,
        before: Option<&Hint>,
        record: Record,
        now_ms: u64,
    ) -> Result<HintChange, HintError> {
        let (sequence, since_ms) = match before {
            Some(hint) => (hint.sequence, hint.since_ms),
            None => (self.next_sequence.fetch_add(1, Ordering::Relaxed), now_ms),
        };
        if before.is_none() && self.closed.load(Ordering::SeqCst) {
            return Err(HintError::Leaving);
        }
        let old_bytes = before.map_or(0, |hint| hint.record.state.len() as i64);
        let bytes = record.state.len() as i64;
        let kept: u64 = self.book().values().map(|totals| totals.bytes).sum();
        if bytes > old_bytes && kept.saturating_add_signed(bytes - old_bytes) > self.limit_bytes {
            self.metrics.hints_refused_full.inc();
            return Err(HintError::Full { bytes: kept, limit: self.limit_bytes });
        }
        let state = record.decode_state().ok();
        self.write(tx, record_key, &target, Hint { sequence, since_ms, record })?;
        let change = HintChange::new(
            self,
            record_key,
            target,
            i64::from(before.is_none()),
            bytes - old_bytes,
        );
        // After the totals, so that the note is not taken for that of a delivered hint.
        let at_ms = state.as_ref().map_or(0, dynkv_proto::State::first_freeable_ms);
        self.expiring.note(QueueRange::of(target, sequence), at_ms);
        Ok(change)
    }

    /// Drops the notes about expiring values for targets that have no hints.
    pub fn forget_expiries_of_delivered(&self) {
        let book = self.book();
        if !self.stale.load(Ordering::SeqCst) {
            self.expiring.forget(|range| !book.contains_key(&range.target));
        }
    }

    /// Changes the totals. Returns whether this is the first hint for `target`.
    fn count(&self, partition: u32, target: NodeId, hints: i64, bytes: i64) -> bool {
        let (mut book, mut by_partition) = (self.book(), self.by_partition.lock());
        let targets = by_partition.entry(partition).or_default();
        match targets.get(&target).unwrap_or(&0).saturating_add_signed(hints) {
            0 => targets.remove(&target),
            count => targets.insert(target, count),
        };
        let totals = book.entry(target).or_default();
        let first = totals.hints == 0;
        totals.hints = totals.hints.saturating_add_signed(hints);
        totals.bytes = totals.bytes.saturating_add_signed(bytes);
        if totals.hints == 0 {
            book.remove(&target);
        }
        self.gauge(&book);
        first
    }

    fn gauge(&self, book: &BTreeMap<NodeId, Totals>) {
        self.metrics.hints.set(book.values().map(|totals| totals.hints as i64).sum());
        self.metrics.hint_bytes.set(book.values().map(|totals| totals.bytes as i64).sum());
    }

    pub fn note_outcome(&self, target: NodeId, outcome: Option<String>) {
        let mut outcomes = self.outcomes.lock();
        match outcome {
            Some(error) => drop(outcomes.insert(target, error)),
            None => drop(outcomes.remove(&target)),
        }
    }

    /// The error of the latest delivery to `target`. Empty if it succeeded.
    pub fn outcome(&self, target: &NodeId) -> String {
        let outcomes = self.outcomes.lock();
        outcomes.get(target).cloned().unwrap_or_default()
    }
}

fn decode(stored: Option<Bytes>) -> Result<Option<Hint>, StorageError> {
    stored.map(Hint::decode).transpose()
}
