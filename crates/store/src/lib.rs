#![doc = include_str!("../README.md")]
//!
//! ## How it works
//!
//! Each read-modify-write of a record goes through [`Storage::submit`]. The operations run one
//! after the other, and each sees the writes of those before it, so records need no locks. Many
//! operations share one atomic batch and one fsync (group commit).
//!
//! ```text
//!  submit(apply) --> queue --> apply(tx) --> ... --> batch --> [fsync] --> done(result)
//!                              each in turn          one for all that were queued
//! ```

pub mod durable;
mod filler;
mod fjall;
mod memory;
mod problem;
mod room;
#[cfg(test)]
mod suite;
mod transaction;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::oneshot;

pub use filler::Filler;
pub use fjall::{FjallOptions, FjallStorage, Remains};
pub use memory::MemoryStorage;
use problem::mebibytes;
pub use problem::{DiskProblem, Purpose, explain};
use room::COMMIT_BYTES_MAX;
pub use transaction::{Committed, Overlay, Transaction};

/// The length of the longest key. The shortest key has one byte.
const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// The length of the longest value.
// The engine reads a value with one system call, which returns less than 2 GiB.
const VALUE_BYTES_MAX: usize = 2_000_000_000;

/// A separate key space. There are few, because each costs memory and files even when it is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// The records of keys (`docs/internals/storage.md` draws them).
    Records,
    /// What the node knows about itself and the cluster.
    Meta,
    /// Hints and their queue (`docs/internals/storage.md`).
    Hints,
    /// The digest of each record's state, ordered by ring position (`docs/internals/storage.md`).
    Digests,
}

impl Space {
    /// All key spaces.
    pub const ALL: [Space; 4] = [Space::Records, Space::Meta, Space::Hints, Space::Digests];
}

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// As [`Memory`](Durability::Memory), but a crash of the machine may lose the last second. For
    /// data that other nodes have as well and would send again.
    Later,
    /// Once the operating system has it. A crash of the process loses nothing, a crash of the
    /// machine the last few milliseconds.
    Memory,
    /// Once it is on disk.
    Disk,
}

/// Why a read or a write has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The disk or the engine failed. After a restart, a write with this outcome may be there or
    /// not.
    #[error("the store failed: {reason}")]
    Failed {
        /// The engine's reason.
        reason: String,
    },
    /// A record or a file fails its checksum, and its contents are not returned.
    #[error("a stored record is damaged: {reason}")]
    Damaged {
        /// What is damaged.
        reason: String,
    },
    /// A newer version has written the record. It is neither served, replaced nor deleted.
    #[error("a newer version has written a stored record, which is kept as it is: {reason}")]
    Newer {
        /// What this version does not know.
        reason: String,
    },
    /// The queue of writes is full. Nothing was written.
    #[error("{queued} writes are waiting for the disk: try again after a pause")]
    Busy {
        /// Length of the queue.
        queued: usize,
    },
    /// The operation has written 4 MiB already. Leave the value to another one.
    #[error("one commit cannot hold more values: write the others afterwards")]
    CommitFull,
    /// The store refuses writes at the moment. Nothing was written.
    #[error(transparent)]
    Refused(#[from] DiskProblem),
    /// The store is closed. Nothing was read or written.
    #[error("the store is closed: the node is stopping")]
    Closed,
    /// A key is empty, or a key or value is too long. None of the operation's writes took effect.
    #[error(
        "nothing was written, because a key has {key_bytes} bytes and its value {value_bytes}: \
         use keys of 1 to {KEY_BYTES_MAX} bytes, and values of at most {VALUE_BYTES_MAX} bytes"
    )]
    InvalidLength {
        /// The length of the key.
        key_bytes: usize,
        /// The length of its value; 0 for a delete.
        value_bytes: usize,
    },
}

impl StorageError {
    /// The reason given when the disk fails to read a block. A later read may succeed. Other nodes
    /// recognise this text when they heal a record.
    #[doc(hidden)]
    pub const UNREADABLE_BLOCK: &str =
        "a block of the store is unreadable; the node's next start rebuilds the store";
}

/// The purpose of a read. Requests and background work read on different threads, so that requests
/// never wait for long background reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFor {
    /// A request of a client.
    Request,
    /// Work that no client waits for. It may take milliseconds.
    Background,
}

/// Called with the outcome of the commit, before any later operation runs.
pub type Done = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// One read-modify-write. Returns the function to call with the outcome.
pub type Apply = Box<dyn FnOnce(&mut Transaction<'_>) -> Done + Send>;

/// Approximate sizes, for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// Records, including those of deleted keys.
    pub records: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// Bytes of the current records and hints. What the disk holds beyond them are journals, and
    /// old versions that the store has not removed yet.
    pub live_bytes: u64,
    /// Free bytes of the file system.
    pub free_bytes: u64,
}

/// How far a run of [`Storage::rewrite`] has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rewrite {
    /// The number of the run.
    pub number: u64,
    /// The bytes of the old files that are deleted.
    pub done_bytes: u64,
    /// The bytes of all old files. Zero while the run waits for its turn.
    pub total_bytes: u64,
    /// `None` until the run has ended. An error says why old values may be left.
    pub outcome: Option<Result<(), String>>,
}

/// The size of a store's journals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalStats {
    /// Their bytes on disk.
    pub bytes: u64,
    /// Their limit, in bytes.
    pub bytes_max: u64,
    /// How long they have been beyond the limit. Zero while they are within it.
    exceeded_for: Duration,
}

impl JournalStats {
    /// A burst of writes may exceed the limit until its flushes end.
    const TOLERATED: Duration = Duration::from_secs(10);

    /// A warning for the operator, if the journals stay beyond their limit.
    pub fn warning(&self) -> Option<String> {
        (self.exceeded_for >= Self::TOLERATED).then(|| {
            let (size, limit) = (mebibytes(self.bytes), mebibytes(self.bytes_max));
            format!("its journals take {size}, more than their limit of {limit}")
        })
    }
}

/// Called for each key and value of a scan. Decides whether the scan continues.
pub type Visit<'a> = dyn FnMut(Bytes, Bytes) -> std::ops::ControlFlow<()> + 'a;

/// A store of ordered byte strings.
pub trait Storage: Send + Sync + 'static {
    /// The committed value of `key`.
    ///
    /// # Errors
    /// [`StorageError::Failed`], [`StorageError::Damaged`].
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// The length of the committed value of `key`. A store may know it without reading the value.
    ///
    /// # Errors
    /// As [`get`](Storage::get).
    fn value_length(&self, space: Space, key: &[u8]) -> Result<Option<u64>, StorageError> {
        Ok(self.get(space, key)?.map(|value| value.len() as u64))
    }

    /// Whether the data ends with the process.
    fn is_in_memory(&self) -> bool {
        false
    }

    /// Whether a read may wait for the disk at the moment. Then the thread that serves requests
    /// leaves its reads to [`read_elsewhere`](Storage::read_elsewhere).
    fn reads_may_wait(&self) -> bool {
        false
    }

    /// Whether a value of this length in [`Space::Records`] is slow to read at the moment, while
    /// [its length](Transaction::value_length) and the entries of [`Space::Digests`] are not.
    fn is_index_quicker(&self, value_bytes: usize) -> bool {
        let _ = value_bytes;
        false
    }

    /// Runs a function that reads, on a thread that may wait. Drops it if the store is closed.
    fn read_elsewhere(&self, what_for: ReadFor, read: Box<dyn FnOnce() + Send>) {
        let _ = what_for;
        read();
    }

    /// Calls `visit` for the committed keys that begin with `prefix`, from `from` on, in byte
    /// order, until `visit` breaks.
    ///
    /// # Errors
    /// [`StorageError::Failed`], [`StorageError::Damaged`].
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError>;

    /// Like [`scan`](Storage::scan), but ends before the key `before`, unless that is empty. A
    /// store then need not step over the deleted keys after it.
    ///
    /// # Errors
    /// As [`scan`](Storage::scan).
    fn scan_before(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        before: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.scan(space, prefix, from, &mut |key, value| {
            if !before.is_empty() && *key >= *before {
                return std::ops::ControlFlow::Break(());
            }
            visit(key, value)
        })
    }

    /// Like [`scan_before`](Storage::scan_before), but need not read the values.
    ///
    /// # Errors
    /// As [`scan`](Storage::scan).
    fn scan_keys_before(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        before: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> std::ops::ControlFlow<()>,
    ) -> Result<(), StorageError> {
        self.scan_before(space, prefix, from, before, &mut |key, _| visit(&key))
    }

    /// Queues one operation. Never blocks, because the thread that serves requests calls it.
    ///
    /// If the operation writes a key or a value beyond the [limits](crate#limits), all its writes
    /// are dropped, and its [`Done`] gets [`StorageError::InvalidLength`].
    ///
    /// # Errors
    /// [`StorageError::Busy`], [`StorageError::Refused`] and [`StorageError::Closed`]. `apply` is
    /// dropped without having run.
    fn submit(&self, durability: Durability, apply: Apply) -> Result<(), StorageError>;

    /// Like [`submit`](Storage::submit), for an operation that will read `keys`. A slow disk then
    /// reads the keys of all queued operations side by side. Operations keep their order, and see
    /// the same data as without this.
    ///
    /// # Errors
    /// As [`submit`](Storage::submit).
    fn submit_reading(
        &self,
        keys: &[(Space, Bytes)],
        durability: Durability,
        apply: Apply,
    ) -> Result<(), StorageError> {
        let _ = keys;
        self.submit(durability, apply)
    }

    /// Why the store refuses some or all writes. `None` if the disk is in order.
    fn problem(&self) -> Option<DiskProblem> {
        None
    }

    /// How far flushes and compactions are behind. Above 0 writes slow down, and at 100 they wait.
    fn backlog_percent(&self) -> u8 {
        0
    }

    /// The size of the journals. All zero for a store that has none.
    fn journals(&self) -> JournalStats {
        JournalStats::default()
    }

    /// Checks that the free space allows new values for this purpose. Whether the bytes of a write
    /// fit is up to [`Transaction::try_put`].
    ///
    /// # Errors
    /// [`DiskProblem::NearlyFull`].
    fn check_space(&self, purpose: Purpose) -> Result<(), DiskProblem> {
        let _ = purpose;
        Ok(())
    }

    /// Whether other files on the store's disk leave a margin before new values are refused.
    /// Measures the free space anew, so it may wait for the disk.
    fn has_spare_space(&self) -> bool {
        true
    }

    /// The committed content of this moment. Later writes do not change it.
    ///
    /// # Errors
    /// [`StorageError::Failed`] if this kind of store cannot do that, and [`StorageError::Closed`].
    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        Err(StorageError::Failed { reason: "this store is not on a disk".into() })
    }

    /// Stops all writing. `began` gets the [`Frozen`] store once every earlier write is committed.
    /// Writing continues when that is dropped, or after `limit`.
    ///
    /// # Errors
    /// As [`view`](Storage::view) and [`submit`](Storage::submit).
    fn freeze(&self, limit: Duration, began: oneshot::Sender<Frozen>) -> Result<(), StorageError> {
        let _ = (limit, began);
        Err(StorageError::Failed { reason: "this store is not on a disk".into() })
    }

    /// Has all files written anew in the background, without the values that are deleted or
    /// overwritten by now. With the number of an earlier call, tells how far that run has come. An
    /// unknown number, such as one from before a restart, requests a new run.
    fn rewrite(&self, number: Option<u64>) -> Rewrite {
        let has_no_files = self.is_in_memory().then_some(());
        let outcome = has_no_files.ok_or_else(|| "this store cannot rewrite its files".into());
        Rewrite { number: number.unwrap_or(1), outcome: Some(outcome), ..Rewrite::default() }
    }

    /// Approximate sizes.
    fn stats(&self) -> StorageStats;

    /// Completes the queued writes, syncs, and releases the files. All later reads and writes fail
    /// with [`StorageError::Closed`]. May block for as long as the disk takes.
    fn close(&self);
}

/// The content of a store at one moment.
pub trait View: Send {
    /// Calls `visit` for the keys from `from` on, in byte order, until `visit` breaks.
    ///
    /// # Errors
    /// As [`Storage::scan`].
    fn scan(&self, space: Space, from: &[u8], visit: &mut Visit<'_>) -> Result<(), StorageError>;
}

/// A store that writes nothing at the moment.
#[derive(Debug)]
pub struct Frozen {
    is_over: Arc<AtomicBool>,
    /// Writing continues when this is dropped.
    _release: mpsc::Sender<()>,
}

impl Frozen {
    /// Whether the store may have written something since it was frozen.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Tells `began` that the store is frozen, and returns when that is over. To be called by the
    /// thread that writes.
    pub(crate) fn hold(limit: Duration, began: oneshot::Sender<Frozen>) {
        let (release, released) = mpsc::channel::<()>();
        let is_over = Arc::new(AtomicBool::new(false));
        let frozen = Frozen { is_over: is_over.clone(), _release: release };
        if began.send(frozen).is_ok() {
            // Fails in any case: nothing is ever sent.
            let _ = released.recv_timeout(limit);
        }
        is_over.store(true, Ordering::SeqCst);
    }
}

/// Runs a function that reads, on a thread that may wait for the disk. Returns its result.
///
/// # Errors
/// [`StorageError::Closed`].
pub async fn read_apart<T: Send + 'static>(
    storage: &dyn Storage,
    what_for: ReadFor,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StorageError> {
    let (sender, result) = oneshot::channel();
    // Sending fails if the task that waits for the result was dropped.
    storage.read_elsewhere(what_for, Box::new(move || drop(sender.send(read()))));
    result.await.map_err(|_| StorageError::Closed)
}

/// Writes plain values and waits until they are on disk. `None` deletes.
///
/// # Errors
/// [`StorageError`].
pub async fn write_durably(
    storage: &dyn Storage,
    writes: Vec<(Space, Bytes, Option<Bytes>)>,
) -> Result<(), StorageError> {
    let (sender, receiver) = oneshot::channel();
    let apply: Apply = Box::new(move |tx| {
        for (space, key, value) in writes {
            match value {
                Some(value) => tx.put(space, key, value),
                None => tx.delete(space, key),
            }
        }
        // The waiting task may have been dropped. The write is valid all the same.
        Box::new(move |result| drop(sender.send(result)))
    });
    storage.submit(Durability::Disk, apply)?;
    receiver.await.unwrap_or(Err(StorageError::Closed))
}
