//! Writes and removes records, and tells all that follows them.
//!
//! Invariant: only [`Records`] changes a record or its entry in the digest index, and it changes
//! both in one atomic batch. So the [trees](super::trees), the [sizes](super::sizes), the logs of
//! watches, the notes about expiries and the cache miss no change.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use bytes::Bytes;
use dynkv_proto::{Digest, State, TreePosition};
use dynkv_state::{Garbage, garbage_in};
use dynkv_store::{Apply, Durability, Space, Storage, StorageError, Transaction};
use tokio::sync::oneshot;

use crate::{
    Metrics,
    cache::Cache,
    changes::{Changes, SAVED_LOGS},
    expiring::Expiring,
    record::{Record, RecordAt, partition_of},
    sizes::{SAVED_SIZES, Sizes, Weight},
    trees::{
        TreeChange, Trees,
        index::{RecordSummary, index_key, index_value, place_of},
    },
};

/// The writer of a node's records.
pub struct Records {
    trees: Arc<Trees>,
    /// The changed keys, for watches.
    pub changes: Changes,
    /// The partitions with expiring values.
    pub expiring: Expiring<u32>,
    /// The partitions with records that expire as a whole, for garbage collection.
    pub ending: Expiring<u32>,
    /// The number of records that were deleted, or were created with a lifetime.
    doomed: AtomicU64,
    /// The sizes of the buckets.
    pub sizes: Sizes,
    /// The records that were read lately.
    pub cache: Cache,
    /// The number of changes whose outcome is not known yet.
    under_way: AtomicUsize,
    /// Whether the store may have saved logs of watches, which the next change makes wrong.
    has_saved_logs: AtomicBool,
    /// The same for saved sizes.
    has_saved_sizes: AtomicBool,
}

/// A record to write, with what [`Records`] must know of its state and of the one that it replaces.
pub struct NewRecord {
    pub(crate) record: Record,
    garbage: Garbage,
    weight: Weight,
    /// `None` if the replaced record cannot be read.
    replaced: Option<Weight>,
}

impl NewRecord {
    /// `state` must be that of `record`.
    pub fn new(record: Record, state: &State, replaced: Option<Weight>) -> NewRecord {
        NewRecord { record, garbage: garbage_in(state), weight: Weight::of(state), replaced }
    }
}

/// A change of a record whose transaction has no known outcome yet. If it is dropped without
/// [`committed`](RecordChange::committed), the change may be on disk or not.
#[must_use]
pub struct RecordChange {
    records: Arc<Records>,
    /// The key of the record.
    record: Bytes,
    tree: Option<TreeChange>,
    /// Whether readers can see a difference.
    is_visible: bool,
    committed: bool,
}

impl RecordChange {
    /// Reports that the transaction is committed.
    pub fn committed(mut self) {
        self.records.cache.end_change(&self.record);
        self.committed = true;
    }
}

impl Drop for RecordChange {
    fn drop(&mut self) {
        if self.is_visible {
            self.records.changes.note(&self.record, self.committed);
        }
        if !self.committed {
            self.records.sizes.forget(partition_of(&self.record));
            // The change may have included the deletion of the saved sizes.
            self.records.has_saved_sizes.store(true, Ordering::SeqCst);
        }
        if let Some(tree) = self.tree.take().filter(|_| self.committed) {
            tree.committed();
        }
        // Last, because the logs are saved when no change is under way.
        self.records.under_way.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Records {
    pub(crate) fn new(trees: Arc<Trees>, metrics: Arc<Metrics>) -> Arc<Records> {
        Arc::new(Records {
            trees,
            changes: Changes::new(metrics),
            expiring: Expiring::new(),
            ending: Expiring::new(),
            doomed: AtomicU64::new(0),
            sizes: Sizes::new(),
            cache: Cache::new(),
            under_way: AtomicUsize::new(0),
            has_saved_sizes: AtomicBool::new(false),
            has_saved_logs: AtomicBool::new(false),
        })
    }

    /// Writes a record and its index entry, in place of a record with the digest `old`.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the state cannot be decoded, and as [`Transaction::try_put`].
    /// Nothing is written then.
    pub fn put(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        old: Option<Digest>,
        new: &NewRecord,
    ) -> Result<RecordChange, StorageError> {
        let summary = RecordSummary { digest: new.record.digest()?, garbage: new.garbage };
        // The tombstone of a busy map keeps the ids of its changes, and so most of its length.
        if new.weight.is_tombstone {
            tx.try_put_tombstone(Space::Records, at.record.clone(), new.record.encode())?;
        } else {
            tx.try_put(Space::Records, at.record.clone(), new.record.encode())?;
        }
        // The tree still counts a record that the disk has lost. The sizes may, too.
        let lost = if old.is_none() { self.trees.indexed(tx, at).ok().flatten() } else { None };
        let change = self.put_digest(tx, at, old.or(lost), summary);
        if new.garbage.leaves_nothing || old.is_none() && new.garbage.last_cutoff_ms > 0 {
            self.doomed.fetch_add(1, Ordering::Relaxed);
        }
        self.sizes.change(
            &at.record,
            new.replaced.as_ref().filter(|_| lost.is_none()),
            &new.weight,
        );
        Ok(change)
    }

    /// About how many records this run has written that garbage collection will have to remove.
    pub fn doomed(&self) -> u64 {
        self.doomed.load(Ordering::Relaxed)
    }

    /// Writes only the index entry of a record, in place of one with the digest `old`. For
    /// corrections of the index.
    pub(crate) fn put_digest(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        old: Option<Digest>,
        new: RecordSummary,
    ) -> RecordChange {
        let place = place_of(at);
        self.put_entry(tx, place, at, new);
        let tree = self.trees.change(tx, place, old, Some(new.digest));
        self.begin(tx, &at.record, Some(tree))
    }

    /// Writes a record whose bytes were freed, or only its exact index entry. The digest must be
    /// the one that the index has, so that neither the tree nor a watch needs to know.
    pub fn put_hollow(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        new: Option<&NewRecord>,
        summary: RecordSummary,
    ) -> Result<RecordChange, StorageError> {
        if let Some(new) = new {
            tx.try_put(Space::Records, at.record.clone(), new.record.encode())?;
        }
        let mut change = self.begin(tx, &at.record, None);
        change.is_visible = false;
        if let Some(new) = new {
            self.sizes.change(&at.record, new.replaced.as_ref(), &new.weight);
        }
        self.put_entry(tx, place_of(at), at, summary);
        Ok(change)
    }

    /// Removes a record with the digest `old`, and its index entry. `weight` is that of its state,
    /// if the caller has read it.
    pub fn remove(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        old: Digest,
        weight: Option<&Weight>,
    ) -> RecordChange {
        let place = place_of(at);
        tx.delete(Space::Digests, index_key(place, &at.record));
        let tree = self.trees.change(tx, place, Some(old), None);
        let change = self.begin(tx, &at.record, Some(tree));
        tx.delete(Space::Records, at.record.clone());
        self.sizes.change(&at.record, weight, &Weight::default());
        change
    }

    /// Removes a record that has no index entry.
    pub fn remove_unindexed(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        record: &Bytes,
    ) -> RecordChange {
        let change = self.begin(tx, record, None);
        tx.delete(Space::Records, record.clone());
        self.sizes.change(record, None, &Weight::default());
        change
    }

    /// Waits until the changes that have begun are as durable as this, or have failed.
    pub async fn wait_for_changes(
        &self,
        storage: &dyn Storage,
        durability: Durability,
    ) -> Result<(), StorageError> {
        if self.under_way.load(Ordering::SeqCst) == 0 {
            return Ok(());
        }
        run(storage, durability, Box::new(|_| {})).await
    }

    /// Takes over the sizes of the last run, if it has saved them. `run` is the disk and the boot
    /// of this one. No record may have changed yet.
    pub fn load_sizes(&self, storage: &dyn Storage, run: (u64, u64)) {
        if let Ok(Some(bytes)) = storage.get(Space::Meta, SAVED_SIZES) {
            self.has_saved_sizes.store(true, Ordering::SeqCst);
            self.sizes.load(&bytes, run);
        }
    }

    /// Saves the sizes at the end of a clean stop, so that the next run need not count them.
    pub async fn save_sizes(self: &Arc<Self>, storage: &dyn Storage, this: (u64, u64)) {
        let records = self.clone();
        let save = Box::new(move |tx: &mut Transaction<'_>| {
            let is_settled = records.under_way.load(Ordering::SeqCst) == 0;
            if let Some(bytes) = records.sizes.to_bytes(this).filter(|_| is_settled) {
                records.has_saved_sizes.store(true, Ordering::SeqCst);
                tx.put(Space::Meta, SAVED_SIZES.into(), bytes.into());
            }
        });
        let saved = match self.wait_for_changes(storage, Durability::Disk).await {
            Ok(()) => run(storage, Durability::Memory, save).await,
            failed => failed,
        };
        if let Err(error) = saved {
            tracing::warn!(%error, "the sizes of buckets were not saved: the next start counts them");
        }
    }

    /// Lets the next change of a record delete the saved logs of watches. Returns whether the logs
    /// have all earlier changes. To save them, call this within the transaction.
    pub fn guard_saved_logs(&self) -> bool {
        self.has_saved_logs.store(true, Ordering::SeqCst);
        self.under_way.load(Ordering::SeqCst) == 0
    }

    fn put_entry(
        &self,
        tx: &mut Transaction<'_>,
        place: TreePosition,
        at: &RecordAt,
        summary: RecordSummary,
    ) {
        self.expiring.note(partition_of(&at.record), summary.garbage.freeable_ms);
        self.ending.note(partition_of(&at.record), summary.garbage.last_cutoff_ms);
        tx.put(Space::Digests, index_key(place, &at.record), index_value(summary));
    }

    /// Must precede the change of the sizes, so that a page which misses that waits for its commit.
    fn begin(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        record: &Bytes,
        tree: Option<TreeChange>,
    ) -> RecordChange {
        self.under_way.fetch_add(1, Ordering::SeqCst);
        self.cache.begin_change(record);
        if self.has_saved_logs.swap(false, Ordering::SeqCst) {
            tx.delete(Space::Meta, SAVED_LOGS.into());
        }
        if self.has_saved_sizes.swap(false, Ordering::SeqCst) {
            tx.delete(Space::Meta, SAVED_SIZES.into());
        }
        let (records, record) = (self.clone(), record.clone());
        RecordChange { records, record, tree, is_visible: true, committed: false }
    }
}

/// Runs a transaction, and waits for its outcome.
async fn run(
    storage: &dyn Storage,
    durability: Durability,
    work: Box<dyn FnOnce(&mut Transaction<'_>) + Send>,
) -> Result<(), StorageError> {
    let (sender, outcome) = oneshot::channel();
    let apply: Apply = Box::new(move |tx| {
        work(tx);
        Box::new(move |result| drop(sender.send(result)))
    });
    storage.submit(durability, apply)?;
    outcome.await.unwrap_or(Err(StorageError::Closed))
}
