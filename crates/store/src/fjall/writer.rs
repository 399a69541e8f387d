//! The thread that does all writing.

use std::{
    cell::RefCell,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{
    Apply, COMMIT_BYTES_MAX, DiskProblem, Done, Durability, Frozen, Overlay, Space, StorageError,
    Transaction,
    fjall::{
        engine::Engine,
        flushes::Flushes,
        health::Health,
        live::{Lengths, LiveBytes},
        markers::Markers,
        memtables::Memtables,
        queue::{Queue, Submitted},
        reader::Outlook,
        synced::Synced,
    },
    room::Room,
};

/// Limit for the operations of one batch. With [`COMMIT_BYTES_MAX`] it bounds the overlay, and the
/// time until the first operation is acknowledged.
const BATCH_MAX: usize = 1024;

/// Writes acknowledged from memory reach the disk at most this much later.
const SYNC_DELAY: Duration = Duration::from_millis(5);

/// Writes with [`Durability::Later`] reach the disk at most this much later, or with an earlier
/// sync.
const SYNC_LATER_DELAY: Duration = Duration::from_secs(1);

/// What the writing thread works with.
pub(super) struct Writer<'a> {
    pub(super) engine: &'a Engine,
    pub(super) directory: &'a Path,
    pub(super) health: &'a Health,
    pub(super) live: &'a LiveBytes,
    pub(super) markers: &'a Markers,
    pub(super) outlook: &'a Outlook,
    pub(super) synced: RefCell<Synced>,
    pub(super) memtables: Memtables,
    pub(super) flushes: RefCell<Flushes>,
}

impl Writer<'_> {
    /// Writes until the store is closed. A panic ends the thread and is recorded, so that the node
    /// can end with an error instead of going on without a store.
    pub(super) fn run(&self, submitted: &Receiver<Submitted>) {
        let run = AssertUnwindSafe(|| self.write_until_closed(&mut Queue::new(submitted)));
        if let Err(panic) = catch_unwind(run) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let message = text.unwrap_or("a panic without a message").to_owned();
            self.health.set_failed(DiskProblem::ThreadStopped { message });
        }
    }

    fn write_until_closed(&self, submitted: &mut Queue<'_>) {
        // When the writes acknowledged from memory must be synced.
        let mut sync_by: Option<Instant> = None;
        let mut sync_took = Duration::ZERO;
        loop {
            let next = submitted.next(sync_by);
            let mut batch = Batch::new(self);
            match next {
                Ok(first) => batch.apply_queued(submitted, first),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            // If several operations wait for the disk, more are likely to come. Waiting for them
            // costs a part of a sync and may save a whole one. A single operation does
            // not wait.
            if batch.waiting() > 1 {
                let until = Instant::now() + SYNC_DELAY.min(sync_took / 2);
                while batch.has_room()
                    && let Ok(next) = submitted.next(Some(until))
                {
                    batch.apply_queued(submitted, next);
                }
            }
            batch.commit();
            let by = batch.sync_after.map(|delay| Instant::now() + delay);
            sync_by = sync_by.into_iter().chain(by).min();
            let due = sync_by.is_some_and(|by| by <= Instant::now());
            if due || !batch.on_disk.is_empty() {
                let begun = Instant::now();
                let synced = self.sync();
                sync_took = begun.elapsed();
                sync_by = None;
                for done in batch.on_disk {
                    done(synced.clone());
                }
            }
            if let Some((limit, began)) = batch.freeze {
                // Writes acknowledged from memory must not wait for their sync until then.
                if sync_by.take().is_some() {
                    drop(self.sync());
                }
                Frozen::hold(limit, began);
            } else if batch.ends {
                break;
            }
        }
        // A failure is recorded and logged.
        drop(self.sync());
    }

    fn sync(&self) -> Result<(), StorageError> {
        let synced = self.health.watch(|| self.synced.borrow_mut().sync(self.engine));
        self.health.note(self.directory, synced)
    }

    /// Commits a batch, with the new number of live bytes.
    fn commit(&self, mut overlay: Overlay, read: &Lengths<'_>) -> Result<(), StorageError> {
        let live = self.live.after(&mut overlay, read);
        self.markers.add(&overlay);
        let length = |((_, key), value): (&(Space, Bytes), &Option<Bytes>)| {
            key.len() + value.as_ref().map_or(0, Bytes::len)
        };
        let new_bytes = overlay.iter().map(length).sum::<usize>() as u64;
        let committed = self.health.watch(|| {
            self.outlook.check(self.engine, new_bytes);
            if overlay.is_empty() {
                return Ok(());
            }
            self.memtables.make_room(self.engine, self.health, new_bytes)?;
            // Only the memtable of records is large enough to delay the journal.
            if self.outlook.is_flushing() {
                self.flushes.borrow_mut().follow(&self.engine.records.tree);
            }
            let seqno = self.engine.database.seqno();
            self.synced.borrow_mut().commit(seqno, || self.engine.commit(overlay))
        });
        self.health.note(self.directory, committed)?;
        self.health.note_commit(new_bytes);
        self.live.set(live);
        Ok(())
    }
}

/// The operations that share one sync.
struct Batch<'a> {
    writer: &'a Writer<'a>,
    /// The operations that have run since the last commit.
    open: Option<Open<'a>>,
    /// Committed, and waiting for the sync.
    on_disk: Vec<Done>,
    /// The bytes that all its operations have written.
    bytes: u64,
    /// How long the sync of the committed operations may wait. `None` if nothing was committed.
    sync_after: Option<Duration>,
    /// Whether nothing more may be added, because the store is to be closed or frozen.
    ends: bool,
    freeze: Option<(Duration, oneshot::Sender<Frozen>)>,
}

/// The operations that share one atomic commit.
struct Open<'a> {
    overlay: Overlay,
    read: Lengths<'a>,
    room: Room,
    in_memory: Vec<Done>,
    on_disk: Vec<Done>,
    sync_after: Duration,
}

impl<'a> Batch<'a> {
    fn new(writer: &'a Writer<'a>) -> Batch<'a> {
        let on_disk = Vec::new();
        Batch { writer, open: None, on_disk, bytes: 0, sync_after: None, ends: false, freeze: None }
    }

    /// The number of operations that have run and are not acknowledged.
    fn waiting(&self) -> usize {
        let open = self.open.as_ref().map_or(0, |open| open.in_memory.len() + open.on_disk.len());
        self.on_disk.len() + open
    }

    fn has_room(&self) -> bool {
        !self.ends && self.waiting() < BATCH_MAX && self.bytes < COMMIT_BYTES_MAX
    }

    /// Runs the queued operations. Commits them only if one of them does not wait for the disk: the
    /// others gain nothing from a commit before their sync.
    fn apply_queued(&mut self, submitted: &mut Queue<'_>, first: Submitted) {
        let (mut next, now) = (Some(first), Instant::now());
        while let Some(item) = next {
            match item {
                Submitted::Write(durability, apply, _) => self.apply(durability, apply),
                Submitted::Freeze(limit, began) => {
                    (self.ends, self.freeze) = (true, Some((limit, began)));
                }
                Submitted::Close => self.ends = true,
            }
            next = if self.has_room() { submitted.next(Some(now)).ok() } else { None };
        }
        if self.open.as_ref().is_some_and(|open| !open.in_memory.is_empty()) {
            self.commit();
        }
    }

    fn apply(&mut self, durability: Durability, apply: Apply) {
        let open = self.open.get_or_insert_with(|| Open {
            overlay: Overlay::new(),
            read: Lengths::new(self.writer.engine, self.writer.outlook),
            room: self.writer.health.room(),
            in_memory: Vec::new(),
            on_disk: Vec::new(),
            sync_after: SYNC_LATER_DELAY,
        });
        let (done, bytes) =
            Transaction::new(&open.read, &mut open.overlay).within(&open.room).run(apply);
        open.room.take(bytes);
        self.bytes += bytes;
        if durability != Durability::Later {
            open.sync_after = SYNC_DELAY;
        }
        match durability {
            Durability::Memory | Durability::Later => open.in_memory.push(done),
            Durability::Disk => open.on_disk.push(done),
        }
    }

    /// Commits the open operations, and acknowledges those that do not wait for the disk.
    fn commit(&mut self) {
        let Some(mut open) = self.open.take() else { return };
        let committed = self.writer.commit(open.overlay, &open.read);
        for done in open.in_memory {
            done(committed.clone());
        }
        match committed {
            Ok(()) => {
                self.sync_after = self.sync_after.into_iter().chain([open.sync_after]).min();
                self.on_disk.append(&mut open.on_disk);
            }
            Err(_) => open.on_disk.into_iter().for_each(|done| done(committed.clone())),
        }
    }
}
