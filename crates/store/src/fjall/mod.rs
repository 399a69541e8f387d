//! The store on disk: the fjall engine behind one writing thread.
//!
//! fjall holds its journal lock during an fsync, and a full memtable makes the calling thread
//! sleep. So one thread does all writing: it takes everything that is queued, commits it as one
//! batch, and syncs once.

mod check;
mod create;
mod draft;
mod engine;
mod flushes;
mod health;
mod journal;
mod journal_limit;
#[cfg(test)]
mod journal_tests;
mod layout;
mod live;
mod markers;
mod memtables;
mod merge_hook;
#[cfg(test)]
mod merge_tests;
mod merges;
mod monitor;
mod new_files;
mod options;
mod part;
#[cfg(test)]
mod part_tests;
mod parts;
mod pointer;
mod queue;
mod reader;
mod reclaim;
mod recover;
mod remains;
mod reserve;
mod rewrite;
mod room;
#[cfg(test)]
mod room_tests;
mod run_writer;
mod synced;
mod testing;
#[cfg(test)]
mod tests;
mod unfinished;
mod writer;

pub use self::options::FjallOptions;
pub use self::remains::Remains;

use std::{
    cell::RefCell,
    fmt,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{SyncSender, TrySendError, sync_channel},
    },
    thread::JoinHandle,
    time::Duration,
};

use bytes::Bytes;
use fjall::{CompressionType, Database, DatabaseBuilder, Readable};
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use crate::{
    Apply, Committed, DiskProblem, Durability, Frozen, JournalStats, Purpose, ReadFor, Rewrite,
    Space, Storage, StorageError, StorageStats, View, Visit,
    fjall::{
        engine::{
            Engine, cannot_open, failed, io_failed, is_current, join, keys_between, keys_from,
            name_of, occupied_bytes, spawn,
        },
        health::Health,
        journal_limit::JournalSize,
        live::LiveBytes,
        markers::Markers,
        memtables::Memtables,
        merge_hook::Hooks,
        merges::Levels,
        monitor::Monitor,
        queue::{Fetch, Submitted},
        reader::{Outlook, Reader},
        reclaim::Store,
        rewrite::Rewrites,
        synced::Synced,
        writer::Writer,
    },
};

/// Limit for the queue of writes. Beyond it, `submit` refuses more.
const QUEUE_MAX: usize = 8192;

/// The files that the engine keeps open: at least a few, usually its default on Linux. More only
/// under a limit that leaves enough for the other nodes of the process.
const OPEN_FILES_MIN: u64 = 10;
const OPEN_FILES_MAX: u64 = 900;

/// A store in a directory.
pub struct FjallStorage {
    directory: PathBuf,
    /// `None` once closed, so that remaining references to the storage do not keep the directory
    /// locked.
    engine: Arc<RwLock<Option<Engine>>>,
    queue: SyncSender<Submitted>,
    writer: Mutex<Option<JoinHandle<()>>>,
    reader: Reader,
    outlook: Arc<Outlook>,
    monitor: Monitor,
    closing: AtomicBool,
    health: Arc<Health>,
    live: Arc<LiveBytes>,
    markers: Arc<Markers>,
    rewrites: Arc<Rewrites>,
    journals: Arc<JournalSize>,
    #[cfg(test)]
    levels: std::sync::Weak<Levels>,
}

impl fmt::Debug for FjallStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FjallStorage").finish_non_exhaustive()
    }
}

impl FjallStorage {
    /// Whether [`open`](FjallStorage::open) would create a new store in `directory`.
    pub fn is_missing(directory: &Path) -> std::io::Result<bool> {
        create::is_missing(directory)
    }

    /// Opens the store in `directory`, or creates it.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the files in it cannot be read or lack synced writes, and
    /// [`StorageError::Failed`] for all other reasons.
    pub fn open(directory: &Path, options: &FjallOptions) -> Result<FjallStorage, StorageError> {
        create::if_missing(directory, options)?;
        let end = check::prepare(directory, options)?;
        // With several workers, fjall's first one reserves itself for flushes and puts compactions
        // back into the queue, so it spins while another worker compacts.
        let engine = open_engine(Database::builder(directory).worker_threads(1), options)?;
        check::check_tables(&engine, directory)?;
        let synced = RefCell::new(Synced::create(directory, end).map_err(io_failed)?);
        let (queue, submitted) = sync_channel(QUEUE_MAX);
        let health = Arc::new(Health::new());
        let live = Arc::new(LiveBytes::load(&engine)?);
        let markers = Arc::new(Markers::load(&engine));
        let directory = directory.to_owned();
        let outlook = Arc::new(Outlook::new(options.clone()));
        let memtables = Memtables::new(options.clone());
        let writer = {
            let (engine, directory) = (engine.clone(), directory.clone());
            let (health, live, outlook) = (health.clone(), live.clone(), outlook.clone());
            let markers = markers.clone();
            spawn("dynkv-storage", move || {
                let (engine, directory) = (&engine, &*directory);
                let (health, live, outlook) = (&*health, &*live, &*outlook);
                let markers = &*markers;
                let flushes = RefCell::default();
                Writer {
                    engine,
                    directory,
                    health,
                    live,
                    markers,
                    outlook,
                    synced,
                    memtables,
                    flushes,
                }
                .run(&submitted);
            })?
        };
        let levels =
            Levels::new(engine.clone(), directory.clone(), health.clone(), outlook.clone());
        let journals = JournalSize::new(&directory, options.journal_bytes_max);
        let rewrites = Arc::new(Rewrites::default());
        let store = Store::new(levels.clone(), live.clone(), markers.clone(), rewrites.clone());
        let monitor = Monitor::start(store, &journals, options)?;
        let reader = Reader::start(&outlook)?;
        Ok(FjallStorage {
            directory,
            engine: Arc::new(RwLock::new(Some(engine))),
            queue,
            writer: Mutex::new(Some(writer)),
            reader,
            outlook,
            monitor,
            closing: AtomicBool::new(false),
            health,
            live,
            markers,
            rewrites,
            journals,
            #[cfg(test)]
            levels: Arc::downgrade(&levels),
        })
    }

    /// Lets a write take this much longer before the disk counts as stalled. It is for tests on a
    /// busy machine, and not a part of the released interface.
    #[doc(hidden)]
    pub fn with_slack(self, slack: Duration) -> FjallStorage {
        self.health.set_slack(slack);
        self
    }

    /// Whether large values are kept apart from their keys, as in every new store.
    pub fn has_blobs(&self) -> bool {
        self.with_engine(|engine| Ok(engine.has_blobs())).unwrap_or_default()
    }

    /// Whether the store writes this entry itself, so that copies leave it out.
    pub fn is_own(space: Space, key: &[u8]) -> bool {
        space == Space::Meta && [live::KEY, engine::CLOCK_KEY].contains(&key)
    }

    /// The greatest committed key of `space`.
    pub fn last_key(&self, space: Space) -> Result<Option<Bytes>, StorageError> {
        let last = self.with_engine(|engine| Ok(engine.keyspace(space).last_key_value()))?;
        last.map(|entry| entry.key().map(Bytes::from_owner).map_err(failed)).transpose()
    }

    /// Queues something for the thread that writes.
    fn queue(&self, submitted: Submitted) -> Result<(), StorageError> {
        if self.closing.load(Ordering::Relaxed) {
            return Err(StorageError::Closed);
        }
        if let Some(problem) = self.health.refuses_all() {
            return Err(problem.into());
        }
        self.queue.try_send(submitted).map_err(|error| match error {
            TrySendError::Full(_) => StorageError::Busy { queued: QUEUE_MAX },
            TrySendError::Disconnected(_) => StorageError::Closed,
        })
    }

    /// After a bad block, marks the store so that the next start rebuilds it.
    fn note_failed_read(&self, space: Space, error: &StorageError) {
        if let StorageError::Damaged { reason } = error {
            check::suspect(&self.directory);
            // Records are healed from other replicas while the node serves.
            if space != Space::Records {
                let reason = reason.clone();
                self.health.set_failed(DiskProblem::Failed { reason, can_reopen: false });
            }
        }
    }

    /// Calls `visit` for the entries that [`keys_between`] selects, until it breaks.
    fn scan_entries(
        &self,
        space: Space,
        [prefix, from, before]: [&[u8]; 3],
        mut visit: impl FnMut(fjall::Guard) -> fjall::Result<ControlFlow<()>>,
    ) -> Result<(), StorageError> {
        self.with_engine(|engine| {
            let Some(keys) = keys_between(prefix, from, before) else { return Ok(()) };
            for entry in self.markers.timed(space, engine.keyspace(space).range(keys)) {
                if visit(entry).map_err(failed)?.is_break() {
                    break;
                }
            }
            Ok(())
        })
        .inspect_err(|error| self.note_failed_read(space, error))
    }

    fn with_engine<T>(
        &self,
        call: impl FnOnce(&Engine) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        with_engine(&self.engine, call)
    }
}

fn open_engine(
    builder: DatabaseBuilder<Database>,
    options: &FjallOptions,
) -> Result<Engine, StorageError> {
    // Asking for no increase returns the limit. The other half is for connections.
    let files = rlimit::increase_nofile_limit(0).unwrap_or(u64::MAX) / 2;
    let database = builder
        .max_cached_files(
            Some(files.clamp(OPEN_FILES_MIN, OPEN_FILES_MAX).max(files / 32) as usize),
        )
        .journal_compression(CompressionType::None)
        .with_compaction_filter_factories(Arc::new(|_| Some(Arc::new(Hooks))))
        .cache_size(options.cache_bytes)
        .max_journaling_size(options.journal_bytes_max)
        .open()
        .map_err(cannot_open)?;
    let open = |space: Space, has_blobs| {
        database
            .keyspace(name_of(space), || layout::of(space, options, has_blobs))
            .map_err(cannot_open)
    };
    let records = open(Space::Records, true)?;
    let keyspace = |space| open(space, records.is_kv_separated());
    Ok(Engine {
        meta: keyspace(Space::Meta)?,
        hints: keyspace(Space::Hints)?,
        digests: keyspace(Space::Digests)?,
        records,
        database,
    })
}

fn with_engine<T>(
    engine: &RwLock<Option<Engine>>,
    call: impl FnOnce(&Engine) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    match &*engine.read() {
        Some(engine) => call(engine),
        None => Err(StorageError::Closed),
    }
}

/// The content at one moment. It does not keep the store open.
struct FjallView {
    engine: Arc<RwLock<Option<Engine>>>,
    snapshot: fjall::Snapshot,
    directory: PathBuf,
}

impl View for FjallView {
    fn scan(&self, space: Space, from: &[u8], visit: &mut Visit<'_>) -> Result<(), StorageError> {
        with_engine(&self.engine, |engine| {
            for entry in self.snapshot.range(engine.keyspace(space), keys_from(from)) {
                let (key, value) = entry
                    .into_inner()
                    .map_err(failed)
                    .inspect_err(|_| check::suspect(&self.directory))?;
                if visit(Bytes::from_owner(key), Bytes::from_owner(value)) == ControlFlow::Break(())
                {
                    break;
                }
            }
            Ok(())
        })
    }
}

impl Drop for FjallStorage {
    fn drop(&mut self) {
        self.close();
    }
}

impl Storage for FjallStorage {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let read = self.outlook.timed(space, || self.with_engine(|engine| engine.get(space, key)));
        read.inspect_err(|error| self.note_failed_read(space, error))
    }

    fn value_length(&self, space: Space, key: &[u8]) -> Result<Option<u64>, StorageError> {
        self.with_engine(|engine| engine.value_length(space, key))
    }

    fn reads_may_wait(&self) -> bool {
        let merges = |engine: &Engine| Ok(engine.database.active_compactions() > 0);
        self.outlook.is_bad() || self.with_engine(merges).unwrap_or_default()
    }

    fn is_index_quicker(&self, value_bytes: usize) -> bool {
        value_bytes >= layout::BLOB_BYTES_MIN as usize
            && self.outlook.are_only_values_slow()
            && self.has_blobs()
    }

    fn read_elsewhere(&self, what_for: ReadFor, read: Box<dyn FnOnce() + Send>) {
        let (engine, outlook) = (self.engine.clone(), self.outlook.clone());
        self.reader.read(
            what_for,
            Box::new(move || {
                read();
                // After the last commit, the thread that writes does not see the end of the flush.
                if outlook.is_flushing() {
                    let _ = with_engine(&engine, |engine| {
                        outlook.check(engine, 0);
                        Ok(())
                    });
                }
            }),
        );
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.scan_before(space, prefix, from, &[], visit)
    }

    fn scan_before(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        before: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.scan_entries(space, [prefix, from, before], |entry| {
            let (key, value) = entry.into_inner()?;
            Ok(visit(Bytes::from_owner(key), Bytes::from_owner(value)))
        })
    }

    fn scan_keys_before(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        before: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        self.scan_entries(space, [prefix, from, before], |entry| Ok(visit(&entry.key()?)))
    }

    fn submit(&self, durability: Durability, apply: Apply) -> Result<(), StorageError> {
        self.queue(Submitted::Write(durability, apply, None))
    }

    fn submit_reading(
        &self,
        keys: &[(Space, Bytes)],
        durability: Durability,
        apply: Apply,
    ) -> Result<(), StorageError> {
        if keys.is_empty() || !self.outlook.is_disk_slow() {
            return self.submit(durability, apply);
        }
        let (fetching, fetched) = Fetch::begin();
        self.queue(Submitted::Write(durability, apply, Some(fetched)))?;
        let (engine, outlook, keys) = (self.engine.clone(), self.outlook.clone(), keys.to_vec());
        // This only fills the engine's cache. The operation reads for itself, so it can miss no
        // later change, no failed commit and no damage.
        let fetch = move || {
            for (space, key) in keys {
                drop(outlook.timed(space, || with_engine(&engine, |it| it.get(space, &key))));
            }
            drop(fetching);
        };
        self.reader.read(ReadFor::Request, Box::new(fetch));
        Ok(())
    }

    fn view(&self) -> Result<Box<dyn View>, StorageError> {
        let snapshot = self.with_engine(|engine| Ok(engine.database.snapshot()))?;
        Ok(Box::new(FjallView {
            engine: self.engine.clone(),
            snapshot,
            directory: self.directory.clone(),
        }))
    }

    fn freeze(&self, limit: Duration, began: oneshot::Sender<Frozen>) -> Result<(), StorageError> {
        self.queue(Submitted::Freeze(limit, began))
    }

    fn problem(&self) -> Option<DiskProblem> {
        self.health.problem()
    }

    fn backlog_percent(&self) -> u8 {
        self.health.backlog()
    }

    fn journals(&self) -> JournalStats {
        self.journals.stats()
    }

    fn check_space(&self, purpose: Purpose) -> Result<(), DiskProblem> {
        self.health.check_space(purpose)
    }

    fn has_spare_space(&self) -> bool {
        self.health.has_spare_space(&self.directory)
    }

    fn rewrite(&self, number: Option<u64>) -> Rewrite {
        self.rewrites.request(number)
    }

    fn stats(&self) -> StorageStats {
        let stats = self.with_engine(|engine| {
            Ok(StorageStats {
                records: engine.records.approximate_len() as u64,
                // The engine's own number counts journals at their full length, although they are
                // allocated in advance as sparse files.
                disk_bytes: occupied_bytes(&self.directory),
                live_bytes: self.live.get(),
                free_bytes: self.health.free_bytes(),
            })
        });
        stats.unwrap_or_default()
    }

    fn close(&self) {
        self.closing.store(true, Ordering::Relaxed);
        let writer = self.writer.lock().take();
        // The writing thread cannot wait for itself. It ends when the queue is dropped.
        if let Some(writer) = writer.filter(|writer| !is_current(writer)) {
            // Fails only if the thread has ended already.
            drop(self.queue.send(Submitted::Close));
            join(writer);
        }
        self.reader.stop();
        self.monitor.stop();
        // The engine releases its lock on the directory with its last handle.
        *self.engine.write() = None;
    }
}
