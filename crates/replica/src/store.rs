//! The records of one node.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{Digest, Stamp, State};
use dynkv_store::{ReadFor, Space, Storage, StorageError, read_apart};
use dynkv_vclock::HybridClock;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Metrics,
    actor::Actors,
    crowded::Crowded,
    damaged::Damaged,
    env::Env,
    forwards::Forwards,
    hanging::WaitingReads,
    hints::Hints,
    partitions::{Partitions, Standing},
    promises::Promises,
    put_ids::PutIds,
    record::{Key, Record, RecordAt},
    records::Records,
    trees::Trees,
    unread::SkipPause,
};

/// The local store, with all that is needed to write new versions.
pub struct Replica {
    /// The store, which has all of the following on disk.
    pub storage: Arc<dyn Storage>,
    /// The states that wait for other nodes.
    pub hints: Arc<Hints>,
    /// The writer of the records.
    pub records: Arc<Records>,
    /// The Merkle trees and the digest index.
    pub trees: Arc<Trees>,
    /// This node's part in each partition.
    pub partitions: Arc<Partitions>,
    /// The records that wait to be healed.
    pub damaged: Damaged,
    /// The keys that need a round of garbage collection soon.
    pub crowded: Crowded,
    /// The maps with a [`JoinStep`](dynkv_state::JoinStep).
    pub due_joins: Crowded,
    /// The ballots that this node has promised.
    pub promises: Promises,
    /// Where recent conditional puts were forwarded.
    pub forwards: Forwards,
    pub(crate) env: Arc<Env>,
    pub(super) waiting_reads: WaitingReads,
    pub(super) skip_pause: SkipPause,
    pub(super) actors: Actors,
    pub(super) clock: Mutex<HybridClock>,
    pub(super) put_ids: Mutex<PutIds>,
    /// The counters of all these parts.
    pub metrics: Arc<Metrics>,
}

impl Replica {
    /// Reads the totals of the hints and the saved trees from `storage`.
    pub fn load(
        storage: Arc<dyn Storage>,
        partitions: Arc<Partitions>,
        env: Arc<Env>,
        hint_bytes_max: u64,
    ) -> Result<Arc<Replica>, StorageError> {
        let metrics = Arc::new(Metrics::default());
        let hints = Arc::new(Hints::load(storage.clone(), metrics.clone(), hint_bytes_max)?);
        let trees = Arc::new(Trees::load(storage.clone(), metrics.clone())?);
        Ok(Arc::new(Replica {
            storage,
            hints,
            records: Records::new(trees.clone(), metrics.clone()),
            trees,
            partitions,
            damaged: Damaged::new(metrics.clone()),
            crowded: Crowded::default(),
            due_joins: Crowded::default(),
            promises: Promises::new(),
            forwards: Forwards::new(),
            waiting_reads: WaitingReads::default(),
            skip_pause: SkipPause::default(),
            actors: Actors::new(env.clone()),
            clock: Mutex::new(HybridClock::new()),
            put_ids: Mutex::new(PutIds::new(Instant::now())),
            env,
            metrics,
        }))
    }

    /// The incarnation of the versions that this process writes now.
    pub fn incarnation(&self) -> u64 {
        self.actors.incarnation()
    }

    /// The epoch at which this node serves `key`, and the marks to send with its state. Must be
    /// taken before the state is read.
    pub fn stamp(&self, key: &Key) -> Stamp {
        let reading = self.partitions.begin_own_read(key.partition.0);
        Standing::of_read(reading).stamp(reading.marks())
    }

    /// Runs a function that reads. If the store expects reads to wait for the disk, another thread
    /// runs it, so that this one can serve other requests.
    pub async fn read_without_delay<T: Send + 'static, E: From<StorageError> + Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Replica) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        if !self.storage.reads_may_wait() {
            return read(self);
        }
        self.metrics.reads_elsewhere.inc();
        let replica = self.clone();
        read_apart(&*self.storage, ReadFor::Request, move || read(&replica)).await?
    }

    /// Brings records and their index entries into the store's cache, if reads may wait. A
    /// transaction that reads many records would otherwise delay all writes behind it.
    pub async fn fetch(self: &Arc<Self>, records: Vec<RecordAt>) {
        if records.is_empty() || !self.storage.reads_may_wait() {
            return;
        }
        let replica = self.clone();
        let read = move || {
            for at in records {
                drop(replica.storage.get(Space::Records, &at.record));
                drop(replica.trees.committed_summary(&at));
            }
        };
        // The transaction meets each error again.
        drop(read_apart(&*self.storage, ReadFor::Background, read).await);
    }

    /// The record of `key`.
    pub fn read(&self, key: &Key) -> Result<Option<Record>, StorageError> {
        let read = self
            .storage
            .get(Space::Records, &key.record)
            .and_then(|bytes| bytes.map(Record::decode).transpose());
        if matches!(read, Err(StorageError::Damaged { .. })) {
            self.damaged.note(&key.record);
        }
        read
    }

    /// The decoded state of a record of this node, with every value verified.
    pub fn verify(&self, record: &Record, record_key: &Bytes) -> Result<State, StorageError> {
        let state = record.decode_state().and_then(intact);
        if matches!(state, Err(StorageError::Damaged { .. })) {
            self.damaged.note(record_key);
        }
        state
    }
}

pub(super) fn digest(state: &Bytes) -> Result<Digest, StorageError> {
    State::digest(state).map_err(|error| StorageError::Damaged { reason: error.to_string() })
}

pub(super) fn intact(state: State) -> Result<State, StorageError> {
    if state.is_intact() { Ok(state) } else { Err(damaged_value()) }
}

pub(super) fn damaged_value() -> StorageError {
    StorageError::Damaged { reason: "a stored value fails its checksum".into() }
}
