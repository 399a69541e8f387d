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

use crate::storage::{
    Apply, DiskProblem, Done, Durability, Frozen, Overlay, Space, StorageError, Transaction,
    fjall::{
        engine::Engine,
        health::Health,
        live::{Lengths, LiveBytes},
        memtables::Memtables,
        reader::Outlook,
        synced::Synced,
    },
};

/// Limit for the operations of one batch: bounds the overlay, and the time until the first
/// operation is acknowledged.
const BATCH_MAX: usize = 1024;

/// Writes acknowledged from memory reach the disk at most this much later.
const SYNC_DELAY: Duration = Duration::from_millis(5);

/// Writes with [`Durability::Later`] reach the disk at most this much later, or with an earlier
/// sync.
const SYNC_LATER_DELAY: Duration = Duration::from_secs(1);

pub(super) enum Submitted {
    Write(Durability, Apply),
    /// See [`Storage::freeze`](crate::storage::Storage::freeze).
    Freeze(Duration, oneshot::Sender<Frozen>),
    Close,
}

/// What the writing thread works with.
pub(super) struct Writer<'a> {
    pub(super) engine: &'a Engine,
    pub(super) directory: &'a Path,
    pub(super) health: &'a Health,
    pub(super) live: &'a LiveBytes,
    pub(super) outlook: &'a Outlook,
    pub(super) synced: RefCell<Synced>,
    pub(super) memtables: Memtables,
}

impl Writer<'_> {
    /// Writes until the store is closed. A panic ends the thread and is recorded, so that the node
    /// can end with an error instead of going on without a store.
    pub(super) fn run(&self, submitted: &Receiver<Submitted>) {
        let run = AssertUnwindSafe(|| self.write_until_closed(submitted));
        if let Err(panic) = catch_unwind(run) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let message = text.unwrap_or("a panic without a message").to_owned();
            self.health.set_failed(DiskProblem::ThreadStopped { message });
        }
    }

    fn write_until_closed(&self, submitted: &Receiver<Submitted>) {
        // When the writes acknowledged from memory must be synced.
        let mut sync_by: Option<Instant> = None;
        let mut sync_took = Duration::ZERO;
        loop {
            let next = match sync_by {
                Some(by) => submitted.recv_timeout(by.saturating_duration_since(Instant::now())),
                None => submitted.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            let mut batch = Batch::default();
            match next {
                Ok(first) => batch.apply_queued(self, submitted, first),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            // If several operations wait for the disk, more are likely to come. Waiting for them
            // costs a part of a sync and may save a whole one. A single operation does
            // not wait.
            if batch.on_disk.len() > 1 {
                let until = Instant::now() + sync_took / 2;
                while let Ok(next) =
                    submitted.recv_timeout(until.saturating_duration_since(Instant::now()))
                {
                    batch.apply_queued(self, submitted, next);
                    if batch.ends || batch.on_disk.len() >= BATCH_MAX {
                        break;
                    }
                }
            }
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
        let synced = self.health.watch(|| {
            self.engine.sync()?;
            Ok(self.synced.borrow_mut().note_sync()?)
        });
        self.health.note(self.directory, synced)
    }

    /// Commits a batch, with the new number of live bytes.
    fn commit(&self, mut overlay: Overlay, read: &Lengths<'_>) -> Result<(), StorageError> {
        let live = self.live.after(&mut overlay, read);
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
            let seqno = self.engine.database.seqno();
            self.synced.borrow_mut().commit(seqno, || self.engine.commit(overlay))
        });
        self.health.note(self.directory, committed)?;
        self.live.set(live);
        Ok(())
    }
}

/// The operations that the writing thread handles together.
#[derive(Default)]
struct Batch {
    /// Committed, and waiting for the sync.
    on_disk: Vec<Done>,
    /// How long the sync of the committed operations may wait. `None` if nothing was committed.
    sync_after: Option<Duration>,
    /// Whether nothing more may be added, because the store is to be closed or frozen.
    ends: bool,
    freeze: Option<(Duration, oneshot::Sender<Frozen>)>,
}

impl Batch {
    /// Runs the queued operations and commits them as one atomic batch. Acknowledges those that do
    /// not wait for the disk.
    fn apply_queued(
        &mut self,
        writer: &Writer<'_>,
        submitted: &Receiver<Submitted>,
        first: Submitted,
    ) {
        let mut overlay = Overlay::new();
        let read = Lengths::new(writer.engine);
        let (mut in_memory, mut on_disk): (Vec<Done>, Vec<Done>) = (Vec::new(), Vec::new());
        let mut next = Some(first);
        let mut sync_after = None;
        while let Some(item) = next {
            match item {
                Submitted::Write(durability, apply) => {
                    let done = apply(&mut Transaction::new(&read, &mut overlay));
                    let delay =
                        if durability == Durability::Later { SYNC_LATER_DELAY } else { SYNC_DELAY };
                    sync_after = sync_after.into_iter().chain([delay]).min();
                    match durability {
                        Durability::Memory | Durability::Later => in_memory.push(done),
                        Durability::Disk => on_disk.push(done),
                    }
                }
                Submitted::Freeze(limit, began) => {
                    (self.ends, self.freeze) = (true, Some((limit, began)));
                    break;
                }
                Submitted::Close => {
                    self.ends = true;
                    break;
                }
            }
            if in_memory.len() + on_disk.len() >= BATCH_MAX {
                break;
            }
            next = submitted.try_recv().ok();
        }
        let committed = writer.commit(overlay, &read);
        for done in in_memory {
            done(committed.clone());
        }
        match committed {
            Ok(()) => {
                self.sync_after = self.sync_after.into_iter().chain(sync_after).min();
                self.on_disk.append(&mut on_disk);
            }
            Err(_) => on_disk.into_iter().for_each(|done| done(committed.clone())),
        }
    }
}
