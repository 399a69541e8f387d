//! Simulated disks. They lose unsynced data in a crash, fail, fill up, and can be copied.
//!
//! A batch is visible once it is committed, and durable once it is synced. Since a journal is
//! written in order, a crash keeps all synced batches and a random number of those that follow.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_node::storage::{
    Apply, Committed, DiskProblem, Done, Durability, Overlay, Purpose, ReadFor, Space, Storage,
    StorageError, StorageStats, Transaction, Visit,
};
use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tracing::Instrument;

use crate::gate::Gate;

type Map = BTreeMap<(Space, Bytes), Bytes>;

/// A disk. It outlives the nodes that use it.
#[derive(Clone)]
pub struct Disk(Arc<Mutex<State>>);

struct State {
    random: StdRng,
    /// Identity of the data directory.
    label: Label,
    /// The content that reads see.
    current: Map,
    /// The durable content.
    synced: Map,
    /// Committed batches that are not durable yet, in order.
    unsynced: Vec<Overlay>,
    /// Number of the current mount. Earlier mounts have lost access.
    mount: u64,
    /// A cell, because reads change it.
    errors: Cell<Option<DiskErrors>>,
    full: bool,
    sickness: Option<Sickness>,
    /// When the write began that a hanging disk does not complete.
    hangs_since: Option<Instant>,
    speed: Speed,
    /// The time for which each read waits; zero for the usual waits.
    reads_wait: Duration,
    /// The entries that are not cached, and how many of them transactions have read.
    cold: RefCell<BTreeSet<(Space, Bytes)>>,
    cold_reads: Cell<usize>,
    is_in_memory: bool,
}

/// Identity of a data directory. It is copied and lost with the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    /// Random id, drawn when the directory is created.
    pub id: u64,
    /// Number of times a node has started on the directory.
    pub boots: u64,
}

/// A kind of disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    /// A read of a record, also before a write.
    Read,
    /// A commit of a batch.
    Write,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::Read => "read",
            Operation::Write => "write",
        })
    }
}

/// A countdown to operations that fail. Runs have different countdowns, so that each operation
/// fails in one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskErrors {
    /// The kind of operation that fails.
    pub operation: Operation,
    /// Number of operations that succeed first.
    pub after: u32,
    /// Number of operations that fail then.
    pub times: u32,
}

/// A lasting fault of a disk, which the node notices as it would on a real one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// Values are refused, also those of repairs. Deletes and bookkeeping find space.
    NearlyFull,
    /// No sync completes, and later writes wait behind it. Reads come from the page cache.
    Hanging,
}

/// After this time a real store refuses all writes.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// Durations of disk operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Speed {
    /// Time to commit a batch to memory.
    pub commit: Duration,
    /// Time to sync.
    pub sync: Duration,
}

impl Speed {
    /// A fast, healthy disk.
    pub const USUAL: Speed =
        Speed { commit: Duration::from_micros(20), sync: Duration::from_micros(500) };
}

/// A copy of a disk's durable content.
#[derive(Clone)]
pub struct Snapshot(Label, Map);

impl Snapshot {
    /// Prepares the copy of `node` for a restore of the whole cluster.
    pub fn begin_generation(&mut self, node: &str) {
        let mut history = dynkv_ring::History::new();
        for ((space, key), value) in &self.1 {
            if *space == Space::Meta && key.starts_with(b"history") {
                let piece = dynkv_ring::History::from_bytes(value).expect("it is intact");
                history.merge(&piece).expect("it has room");
            }
        }
        dynkv_datadir::snapshot::begin_generation(&mut history, node, None).expect("it is intact");
        self.1.insert((Space::Meta, Bytes::from_static(b"history")), history.to_bytes().into());
    }
}

impl Disk {
    /// An empty disk.
    pub fn new(seed: u64) -> Disk {
        let mut random = StdRng::seed_from_u64(seed);
        let label = Label { id: random.random(), boots: 0 };
        Disk(Arc::new(Mutex::new(State {
            random,
            label,
            current: Map::new(),
            synced: Map::new(),
            unsynced: Vec::new(),
            mount: 0,
            errors: Cell::new(None),
            full: false,
            sickness: None,
            hangs_since: None,
            speed: Speed::USUAL,
            reads_wait: Duration::ZERO,
            cold: RefCell::default(),
            cold_reads: Cell::new(0),
            is_in_memory: false,
        })))
    }

    /// Lets the node say that it has no disk. Wipe this one whenever the node stops.
    pub fn set_in_memory(&self) {
        self.state().is_in_memory = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Gives a node access to the disk, and takes it from the previous user. `gate` can pause the
    /// disk for this node.
    pub fn mount(&self, gate: Gate) -> (Arc<SimStorage>, Label) {
        let mut state = self.state();
        state.mount += 1;
        state.label.boots += 1;
        let storage = Arc::new(SimStorage {
            disk: self.clone(),
            mount: state.mount,
            queue: Mutex::new(VecDeque::new()),
            queued: Notify::new(),
            mounted_at: Instant::now(),
        });
        tokio::spawn(write_batches(Arc::downgrade(&storage), gate));
        (storage, state.label)
    }

    /// The machine loses power. Unsynced batches are lost, except for a random number of the
    /// oldest. Returns the number of lost batches.
    pub fn crash(&self) -> usize {
        let mut state = self.state();
        state.mount += 1;
        state.errors.set(None);
        let unsynced = std::mem::take(&mut state.unsynced);
        let kept = state.random.random_range(0..=unsynced.len());
        let lost = unsynced.len() - kept;
        for batch in unsynced.into_iter().take(kept) {
            apply(&mut state.synced, batch);
        }
        state.current = state.synced.clone();
        lost
    }

    /// The process is killed. The operating system keeps everything that was committed.
    pub fn kill(&self) {
        let mut state = self.state();
        state.mount += 1;
        state.errors.set(None);
    }

    /// Replaces the disk by an empty one.
    pub fn wipe(&self) {
        let label = Label { id: self.state().random.random(), boots: 0 };
        self.restore(&Snapshot(label, Map::new()));
    }

    /// Copies the durable content.
    pub fn snapshot(&self) -> Snapshot {
        let state = self.state();
        Snapshot(state.label, state.synced.clone())
    }

    /// The copy with the identity of a new data directory.
    pub fn as_new_disk(&self, Snapshot(label, content): Snapshot) -> Snapshot {
        Snapshot(Label { id: self.state().random.random(), ..label }, content)
    }

    /// Replaces the content by a copy.
    pub fn restore(&self, snapshot: &Snapshot) {
        let mut state = self.state();
        state.mount += 1;
        state.unsynced.clear();
        state.label = snapshot.0;
        state.synced = snapshot.1.clone();
        state.current = snapshot.1.clone();
    }

    /// Stores an entry, as if an earlier run had written it.
    pub fn insert(&self, space: Space, key: Bytes, value: Bytes) {
        let mut state = self.state();
        state.synced.insert((space, key.clone()), value.clone());
        state.current.insert((space, key), value);
    }

    /// Flips a bit in about one of `one_in` entries of `space`. Returns the number of damaged
    /// entries.
    pub fn flip_bits(&self, space: Space, one_in: u32) -> usize {
        self.damage(space, one_in, |bytes, random| {
            let mut bytes = bytes.to_vec();
            let bit = random.random_range(0..bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            Some(bytes.into())
        })
    }

    /// Removes about one of `one_in` entries of `space`. Returns the number of removed entries.
    pub fn drop_entries(&self, space: Space, one_in: u32) -> usize {
        self.damage(space, one_in, |_, _| None)
    }

    fn damage(
        &self,
        space: Space,
        one_in: u32,
        mut change: impl FnMut(&Bytes, &mut StdRng) -> Option<Bytes>,
    ) -> usize {
        let mut state = self.state();
        let State { random, current, synced, .. } = &mut *state;
        let mut damaged = Overlay::new();
        for (key, value) in current.iter().filter(|((of, _), _)| *of == space) {
            if random.random_range(0..one_in) == 0 {
                damaged.insert(key.clone(), change(value, random));
            }
        }
        let count = damaged.len();
        apply(synced, damaged.clone());
        apply(current, damaged);
        count
    }

    /// Lets operations fail, until the next mount at the latest.
    pub fn set_errors(&self, errors: Option<DiskErrors>) {
        self.state().errors.set(errors);
    }

    /// Sets whether the disk is full. Then every write fails and leaves nothing on the disk.
    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Begins or ends a lasting fault.
    pub fn set_sickness(&self, sickness: Option<Sickness>) {
        let mut state = self.state();
        (state.sickness, state.hangs_since) = (sickness, None);
    }

    /// The entries in `space` whose keys begin with `prefix`.
    pub fn content(&self, space: Space, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        let state = self.state();
        let found = state.current.range((space, Bytes::copy_from_slice(prefix))..);
        let found = found.take_while(|((of, key), _)| *of == space && key.starts_with(prefix));
        found.map(|((_, key), value)| (key.clone(), value.clone())).collect()
    }

    /// Number of entries in `space`.
    pub fn count(&self, space: Space) -> usize {
        self.state().current.keys().filter(|(of, _)| *of == space).count()
    }

    /// Sets the speed from now on.
    pub fn set_speed(&self, speed: Speed) {
        self.state().speed = speed;
    }

    /// Lets each read that another thread does wait this long, with a probability of one half. Zero
    /// restores the usual waits.
    pub fn set_reads_wait(&self, wait: Duration) {
        self.state().reads_wait = wait;
    }

    /// Empties the cache of records and hints. Returns how many of them transactions have had to
    /// read from the disk since the last call, while all other writes waited.
    pub fn empty_cache(&self) -> usize {
        let state = self.state();
        let is_data = |(space, _): &&(Space, Bytes)| matches!(space, Space::Records | Space::Hints);
        state.cold.replace(state.current.keys().filter(is_data).cloned().collect());
        state.cold_reads.take()
    }
}

fn apply(map: &mut Map, batch: Overlay) {
    for (key, value) in batch {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

/// The storage of one node, from its start to its end.
pub struct SimStorage {
    disk: Disk,
    mount: u64,
    queue: Mutex<VecDeque<(Durability, Apply)>>,
    queued: Notify,
    mounted_at: Instant,
}

/// A committed or failed batch, with its callbacks: those that wait for the commit, and those that
/// wait for the sync.
struct Committing {
    in_memory: Vec<Done>,
    on_disk: Vec<Done>,
    result: Result<(), StorageError>,
}

impl State {
    /// Counts an operation, and returns whether it fails.
    fn fails(&self, operation: Operation) -> bool {
        let Some(errors) = self.errors.get().filter(|errors| errors.operation == operation) else {
            return false;
        };
        let (after, times) = match (errors.after, errors.times) {
            (0, times) => (0, times.saturating_sub(1)),
            (after, times) => (after - 1, times),
        };
        self.errors.set(Some(DiskErrors { after, times, ..errors }));
        errors.after == 0 && errors.times > 0
    }

    fn stalled(&self) -> Option<DiskProblem> {
        let taken = self.hangs_since?.elapsed();
        (taken >= STALLED_AFTER).then_some(DiskProblem::Stalled { seconds: taken.as_secs() })
    }

    /// Brings an entry into the cache. Returns whether it was cold.
    fn warm(&self, space: Space, key: &[u8]) -> bool {
        let mut cold = self.cold.borrow_mut();
        !cold.is_empty() && cold.remove(&(space, Bytes::copy_from_slice(key)))
    }

    fn try_read(&self) -> Result<(), StorageError> {
        if self.fails(Operation::Read) { Err(failed("a simulated read error")) } else { Ok(()) }
    }
}

/// In each period, reads wait for the disk for this long at the end. Clients wait longer before
/// they ask another node. With much shorter waits, some planted bugs are hardly ever caught.
const READS_WAIT: Duration = Duration::from_millis(50);
const READS_WAIT_PERIOD: Duration = Duration::from_millis(900);

const NEARLY_FULL: DiskProblem = DiskProblem::NearlyFull { free_bytes: 0, reserve_bytes: 1 };

/// Number of entries that a scan reads at a time.
const SCANNED: usize = 64;

fn failed(reason: &str) -> StorageError {
    StorageError::Failed { reason: reason.into() }
}

impl Committed for State {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.try_read()?;
        self.cold_reads.set(self.cold_reads.get() + usize::from(self.warm(space, key)));
        Ok(self.current.get(&(space, Bytes::copy_from_slice(key))).cloned())
    }
}

impl SimStorage {
    /// The disk's state, if this mount still has access.
    fn state(&self) -> Result<MutexGuard<'_, State>, StorageError> {
        let state = self.disk.state();
        if state.mount == self.mount { Ok(state) } else { Err(StorageError::Closed) }
    }

    /// How long a read that begins now waits for the disk; `None` if it does not.
    fn read_wait(&self) -> Option<Duration> {
        let mut state = self.disk.state();
        if !state.reads_wait.is_zero() {
            let is_slow = state.random.random_bool(0.5);
            return Some(if is_slow { state.reads_wait } else { Duration::ZERO });
        }
        let passed = self.mounted_at.elapsed().as_micros() % READS_WAIT_PERIOD.as_micros();
        let left = READS_WAIT_PERIOD - Duration::from_micros(passed as u64);
        (left <= READS_WAIT).then_some(left)
    }

    /// Returns when the disk no longer hangs, or this mount has lost access.
    async fn unblocked(&self) {
        let hangs = |mut state: MutexGuard<'_, State>| {
            let hangs = state.sickness == Some(Sickness::Hanging);
            state.hangs_since = hangs.then(|| state.hangs_since.unwrap_or_else(Instant::now));
            hangs
        };
        while self.state().is_ok_and(hangs) {
            sleep(Duration::from_millis(100)).await;
        }
    }

    fn take_queue(&self) -> VecDeque<(Durability, Apply)> {
        std::mem::take(&mut *self.queue.lock())
    }

    /// Runs and commits a batch. Some failed batches are on the disk nevertheless, and the writer
    /// cannot tell.
    fn commit(&self, batch: VecDeque<(Durability, Apply)>) -> Result<Committing, StorageError> {
        let mut state = self.state()?;
        let mut overlay = Overlay::new();
        let (mut in_memory, mut on_disk) = (Vec::new(), Vec::new());
        for (durability, apply) in batch {
            let done = apply(&mut Transaction::new(&*state, &mut overlay));
            match durability {
                Durability::Memory | Durability::Later => in_memory.push(done),
                Durability::Disk => on_disk.push(done),
            }
        }
        let (full, fails) = (state.full, state.fails(Operation::Write));
        let lands = !full && (!fails || state.random.random_bool(0.5));
        if lands {
            apply(&mut state.current, overlay.clone());
            state.unsynced.push(overlay);
        }
        let result = match (full, fails) {
            (true, _) => Err(failed("no space left on the simulated disk")),
            (false, true) => Err(failed("a simulated write error")),
            (false, false) => Ok(()),
        };
        Ok(Committing { in_memory, on_disk, result })
    }

    fn sync(&self, batches: usize) -> Result<(), StorageError> {
        let mut state = self.state()?;
        let batches = batches.min(state.unsynced.len());
        for batch in state.unsynced.drain(..batches).collect::<Vec<_>>() {
            apply(&mut state.synced, batch);
        }
        Ok(())
    }
}

/// Does the work of a real node's storage thread: one batch at a time, with all its callbacks.
async fn write_batches(storage: std::sync::Weak<SimStorage>, gate: Gate) {
    loop {
        gate.passed().await;
        let Some(strong) = storage.upgrade() else { return };
        let batch = strong.take_queue();
        let Ok(speed) = strong.state().map(|state| state.speed) else { return };
        if batch.is_empty() {
            // As in the real store, unsynced batches reach the disk within milliseconds.
            let idle = tokio::time::timeout(Duration::from_millis(5), strong.queued.notified())
                .await
                .is_err();
            if idle {
                let Ok(unsynced) = strong.state().map(|state| state.unsynced.len()) else { return };
                if unsynced > 0 {
                    tokio::time::sleep(speed.sync).await;
                    strong.unblocked().await;
                    gate.passed().await;
                    if strong.sync(unsynced).is_err() {
                        return;
                    }
                } else {
                    // Wait for the next write. The timeout ends this task after the mount has lost
                    // access.
                    drop(
                        tokio::time::timeout(Duration::from_secs(10), strong.queued.notified())
                            .await,
                    );
                }
            }
            continue;
        }
        tokio::time::sleep(speed.commit).await;
        gate.passed().await;
        let Ok(Committing { in_memory, on_disk, result }) = strong.commit(batch) else { return };
        in_memory.into_iter().for_each(|done| done(result.clone()));
        if on_disk.is_empty() {
            continue;
        }
        let Ok(unsynced) = strong.state().map(|state| state.unsynced.len()) else { return };
        tokio::time::sleep(speed.sync).await;
        strong.unblocked().await;
        gate.passed().await;
        if strong.sync(unsynced).is_err() {
            return;
        }
        on_disk.into_iter().for_each(|done| done(result.clone()));
    }
}

impl Storage for SimStorage {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let state = self.state()?;
        state.warm(space, key);
        state.get(space, key)
    }

    fn is_in_memory(&self) -> bool {
        self.disk.state().is_in_memory
    }

    fn reads_may_wait(&self) -> bool {
        self.read_wait().is_some()
    }

    /// Half of all values, so that replicas replace records both with and without reading them.
    fn is_index_quicker(&self, value_bytes: usize) -> bool {
        // Slow reads slow the index, too. Within a transaction the disk is locked, but a replica
        // asks before its transaction.
        let is_slow = self.disk.0.try_lock().is_some_and(|state| !state.reads_wait.is_zero());
        value_bytes.is_multiple_of(2) && !is_slow
    }

    fn read_elsewhere(&self, _: ReadFor, read: Box<dyn FnOnce() + Send>) {
        let wait = self.read_wait().unwrap_or_default();
        let read = async move {
            sleep(wait).await;
            read();
        };
        tokio::spawn(read.in_current_span());
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.state()?.try_read()?;
        let mut start = Bound::Included((space, Bytes::copy_from_slice(prefix.max(from))));
        // Read in small portions and without holding the lock, because `visit` may read, too.
        loop {
            let entries: Vec<_> = {
                let state = self.state()?;
                let range = state.current.range((start, Bound::Unbounded));
                let wanted = range
                    .take_while(|((found, key), _)| *found == space && key.starts_with(prefix));
                wanted.take(SCANNED).map(|((_, key), value)| (key.clone(), value.clone())).collect()
            };
            let Some((last, _)) = entries.last() else { return Ok(()) };
            start = Bound::Excluded((space, last.clone()));
            for (key, value) in entries {
                if visit(key, value) == ControlFlow::Break(()) {
                    return Ok(());
                }
            }
        }
    }

    fn submit(&self, durability: Durability, apply: Apply) -> Result<(), StorageError> {
        if let Some(problem) = self.state()?.stalled() {
            return Err(problem.into());
        }
        self.queue.lock().push_back((durability, apply));
        self.queued.notify_one();
        Ok(())
    }

    fn submit_reading(
        &self,
        keys: &[(Space, Bytes)],
        durability: Durability,
        apply: Apply,
    ) -> Result<(), StorageError> {
        for (space, key) in keys {
            self.state()?.warm(*space, key);
        }
        self.submit(durability, apply)
    }

    fn problem(&self) -> Option<DiskProblem> {
        let state = self.state().ok()?;
        let is_nearly_full = state.sickness == Some(Sickness::NearlyFull);
        state.stalled().or(is_nearly_full.then_some(NEARLY_FULL))
    }

    fn check_space(&self, _: Purpose) -> Result<(), DiskProblem> {
        // Real nodes refuse new values before the disk is full, unless other programs fill it too
        // quickly. Both cases are simulated, on alternate mounts.
        match self.state() {
            Ok(state) if state.full && self.mount.is_multiple_of(2) => Err(NEARLY_FULL),
            Ok(state) if state.sickness == Some(Sickness::NearlyFull) => Err(NEARLY_FULL),
            _ => Ok(()),
        }
    }

    fn stats(&self) -> StorageStats {
        StorageStats::default()
    }

    fn close(&self) {
        let mut state = self.disk.state();
        if state.mount == self.mount {
            let unsynced = std::mem::take(&mut state.unsynced);
            unsynced.into_iter().for_each(|batch| apply(&mut state.synced, batch));
            state.mount += 1;
        }
    }
}
