//! Frees the bytes of expired values in records and hints, so that their versions become hollow.
//!
//! A write notes the expiry in memory ([`dynkv_replica::expiring`]), and a pass reads only the
//! parts of the store that are due. So a node without expiring values reads its index once after
//! its start, and never again.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_merkle::Span;
use dynkv_proto::TreePosition;
use dynkv_replica::{
    Replica,
    garbage::CUTOFF_MARGIN_MS,
    hints::{HintChange, QueueRange},
    record::{Record, RecordAt, parse_record_key},
    records::{NewRecord, RecordChange},
    sizes::Weight,
    trees::index::{self, RecordSummary},
};
use dynkv_ring::{NodeId, Position};
use dynkv_state::garbage_in;
use dynkv_store::{
    Apply, DiskProblem, Done, Durability, Purpose, Space, StorageError, Transaction,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{
    background::{Permit, Work},
    core::Core,
};

/// Limits for the pause between two passes. Between them, it is this many times as long as the
/// pass has read the index: a few expiring values in each partition must not keep a node busy.
const PAUSE_MIN: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(600);
const PAUSE_FACTOR: u32 = 50;

/// Entries of the index, or of the queue of hints, that are read at once.
const PAGE: usize = 512;

/// A page has a backlog if more than this fraction (one eighth) of it has expired.
const BACKLOG_FRACTION: usize = 8;

/// A transaction takes no further record or hint once it has this many bytes.
const BYTES_MAX: usize = 1024 * 1024;

const WORK: Work = Work::GarbageCollection;

/// Runs until the node stops.
pub(crate) async fn free_expired_values(core: Arc<Core>) {
    let Replica { records, trees, hints, .. } = &*core.replica;
    let mut is_first = true;
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        let Some(cutoff_ms) = cutoff_ms(&core) else { continue };
        let targets = hints.totals();
        if std::mem::take(&mut is_first) {
            trees.roots().into_iter().for_each(|(id, _)| records.expiring.note(id.0, 1));
            targets.keys().for_each(|target| hints.expiring.note(QueueRange::all(*target), 1));
        }
        hints.forget_expiries_of_delivered();
        let reading = Pass { core: &core, cutoff_ms }.run().await;
        pause = (reading * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// Values that have expired until this time are freed. `None` while none may be.
fn cutoff_ms(core: &Core) -> Option<u64> {
    let view = core.cluster.view();
    core.cluster.serving(&view).ok()?;
    core.passed_for_majority_ms()?.checked_sub(CUTOFF_MARGIN_MS)
}

/// A record or a hint that may have expired bytes.
#[derive(Clone)]
enum Due {
    Record(RecordAt),
    Hint(NodeId, Bytes),
}

struct Pass<'a> {
    core: &'a Core,
    cutoff_ms: u64,
}

impl Pass<'_> {
    /// Frees the parts that are due. Returns the time for which it has read the index.
    async fn run(&self) -> Duration {
        let (records, hints) = (&self.core.replica.records, &self.core.replica.hints);
        let partitions = records.expiring.take_due(self.cutoff_ms);
        let ranges = hints.expiring.take_due(self.cutoff_ms);
        let mut reading = Duration::ZERO;
        if partitions.is_empty() && ranges.is_empty() {
            return reading;
        }
        // A write takes its note before it is committed, and scans see only committed writes.
        let mut outcome = self.write(Vec::new()).await;
        let can_write = outcome.is_ok();
        for partition in partitions {
            let freed =
                can_write && keep(&mut outcome, self.partition(partition, &mut reading).await);
            if !freed {
                records.expiring.note(partition, 1);
            }
        }
        for range in ranges {
            if !(can_write && keep(&mut outcome, self.hints(range).await)) {
                hints.expiring.note(range, 1);
            }
        }
        if let Err(error) = outcome {
            tracing::debug!(%error, "some expired values are left to the next pass");
        }
        reading
    }

    async fn partition(&self, partition: u32, reading: &mut Duration) -> Result<(), StorageError> {
        let bits = self.core.cluster.view().membership.partitions().bits() as u8;
        let Some(span) = Span::new(bits, partition) else { return Ok(()) };
        let (mut next, last) = (Some(span.first()), TreePosition(span.last()));
        let mut is_backlog = false;
        let mut outcome = Ok(());
        while let Some(first) = next {
            let permit = self.permit(is_backlog).await;
            let read = move |replica: &Arc<Replica>| {
                let begun = Instant::now();
                (index::page(&*replica.storage, TreePosition(first), last, PAGE), begun.elapsed())
            };
            let (page, took) = self.core.read_apart(WORK, read).await?;
            drop(permit);
            *reading += took;
            let (page, is_complete) = page?;
            next = page.last().filter(|_| !is_complete).and_then(|it| it.place.0.checked_add(1));
            // Hollow records do not count: during a long absence they would hide any backlog.
            let entries = page.iter().filter(|entry| entry.summary.garbage.hollow == 0).count();
            let mut due = Vec::new();
            for entry in page {
                let at_ms = entry.summary.garbage.freeable_ms;
                if !(1..=self.cutoff_ms).contains(&at_ms) {
                    self.core.replica.records.expiring.note(partition, at_ms);
                } else if let Some((bucket, key)) = parse_record_key(&entry.record) {
                    let position = Position::of(&bucket, &key);
                    due.push(Due::Record(RecordAt { record: entry.record, position }));
                }
            }
            is_backlog = due.len() > entries / BACKLOG_FRACTION;
            keep(&mut outcome, self.free(&due, is_backlog).await);
        }
        outcome
    }

    /// The queue does not tell when a hint expires, so all hints of the range are read.
    async fn hints(&self, range: QueueRange) -> Result<(), StorageError> {
        let (target, cutoff_ms) = (range.target, self.cutoff_ms);
        let (mut next, mut is_backlog) = (Some(range.first), false);
        let mut outcome = Ok(());
        while let Some(first) = next {
            let permit = self.permit(is_backlog).await;
            let read = move |replica: &Arc<Replica>| {
                let hints = &replica.hints;
                let limit = (range.last - first).min(PAGE as u64 - 1) as usize + 1;
                let (mut page, more) =
                    hints.page(&target, first.checked_sub(1), limit, BYTES_MAX as u64)?;
                let next = page.last().filter(|it| more && it.sequence < range.last);
                let next = next.map(|queued| queued.sequence + 1);
                page.retain(|queued| queued.sequence <= range.last);
                let (entries, mut due) = (page.len(), Vec::new());
                for queued in page {
                    let hint = hints.read(&queued.record_key, &target);
                    let state =
                        hint.and_then(|it| it.map(|it| it.record.decode_state()).transpose());
                    match readable(state)?
                        .flatten()
                        .as_ref()
                        .map_or(0, dynkv_proto::State::first_freeable_ms)
                    {
                        at_ms @ 1.. if at_ms <= cutoff_ms => {
                            due.push(Due::Hint(target, queued.record_key));
                        }
                        at_ms => {
                            hints.expiring.note(QueueRange::of(target, queued.sequence), at_ms);
                        }
                    }
                }
                Ok::<_, StorageError>((next, due.len() > entries / BACKLOG_FRACTION, due))
            };
            let due;
            (next, is_backlog, due) = self.core.read_apart(WORK, read).await??;
            drop(permit);
            keep(&mut outcome, self.free(&due, is_backlog).await);
        }
        outcome
    }

    /// Goes on after a refusal: a nearly full disk takes some hollow records, and not others.
    async fn free(&self, mut due: &[Due], is_backlog: bool) -> Result<(), StorageError> {
        let mut outcome = Ok(());
        while !due.is_empty() {
            let _permit = self.permit(is_backlog).await;
            let mut piece = due[..due.len().min(self.core.background.piece(PAGE))].to_vec();
            // Reads the values into the cache, so that the writing thread does not wait for them.
            let read = move |replica: &Arc<Replica>| {
                let mut bytes = 0;
                piece.retain(|due| {
                    let fits = bytes < BYTES_MAX;
                    bytes += if fits { stored_bytes(replica, due) } else { 0 };
                    fits
                });
                piece
            };
            let piece = self.core.read_apart(WORK, read).await?;
            due = &due[piece.len()..];
            keep(&mut outcome, self.write(piece).await);
        }
        outcome
    }

    /// A backlog does not wait: expired values must go at the rate at which clients write them.
    async fn permit(&self, is_backlog: bool) -> Option<Permit<'_>> {
        match is_backlog {
            true => Some(self.core.background.permit_now(WORK)),
            false => self.core.background.permit(WORK).await,
        }
    }

    /// Frees `piece` in one transaction. The store writes the headers again before a sweep returns
    /// any space, so the last quarter of its reserve is left to that sweep and to deletes.
    async fn write(&self, piece: Vec<Due>) -> Result<(), StorageError> {
        if let Err(full @ DiskProblem::NearlyFull { free_bytes, reserve_bytes }) =
            self.core.replica.storage.check_space(Purpose::Repair)
            && free_bytes < reserve_bytes / 4
        {
            return Err(full.into());
        }
        let (sender, written) = oneshot::channel();
        let (replica, cutoff_ms) = (self.core.replica.clone(), self.cutoff_ms);
        let apply: Apply = Box::new(move |tx| {
            let (mut freed, mut changes, mut outcome) = (0, Vec::new(), Ok(()));
            let mut records = Vec::new();
            for due in piece {
                let bytes = match due {
                    Due::Record(at) => free_record(&replica, tx, &at, cutoff_ms, &mut records),
                    Due::Hint(target, key) => {
                        free_hint(&replica, tx, (target, &key), cutoff_ms, &mut changes)
                    }
                };
                keep(&mut outcome, readable(bytes).map(|bytes| freed += bytes.unwrap_or(0)));
            }
            Box::new(move |committed: Result<(), StorageError>| {
                if committed.is_ok() {
                    records.into_iter().for_each(RecordChange::committed);
                    changes.into_iter().for_each(HintChange::committed);
                    replica.metrics.expired_bytes_freed.inc_by(freed);
                }
                drop(sender.send(committed.and(outcome)));
            }) as Done
        });
        // If a crash undoes this, the first pass after the start repeats it.
        self.core.replica.storage.submit(Durability::Later, apply)?;
        written.await.unwrap_or(Err(StorageError::Closed))
    }
}

/// Keeps the error of `step` in `outcome`. Returns whether there was none.
fn keep(outcome: &mut Result<(), StorageError>, step: Result<(), StorageError>) -> bool {
    step.map_err(|error| *outcome = Err(error)).is_ok()
}

/// `None` for a record or a hint that another attempt could not read either. The write that heals
/// it takes a new note.
fn readable<T>(read: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match read {
        Err(StorageError::Damaged { .. } | StorageError::Newer { .. }) => Ok(None),
        read => read.map(Some),
    }
}

fn stored_bytes(replica: &Replica, due: &Due) -> usize {
    let record = match due {
        Due::Record(at) => replica.storage.get(Space::Records, &at.record),
        Due::Hint(target, key) => {
            replica.hints.read(key, target).map(|hint| hint.map(|hint| hint.record.state))
        }
    };
    record.ok().flatten().map_or(0, |bytes| bytes.len())
}

/// Returns the number of freed bytes. Reads the record again, because a touch may have arrived.
fn free_record(
    replica: &Replica,
    tx: &mut Transaction<'_>,
    at: &RecordAt,
    cutoff_ms: u64,
    changes: &mut Vec<RecordChange>,
) -> Result<u64, StorageError> {
    let Some(stored) = tx.get(Space::Records, &at.record)? else { return Ok(0) };
    let record = Record::decode(stored)?;
    let (mut state, digest) = (record.decode_state()?, record.digest()?);
    if replica.trees.indexed(tx, at)? != Some(digest) {
        // The index has drifted. Its correction takes a new note.
        return Ok(0);
    }
    let replaced = Some(Weight::of(&state));
    let freed = state.free_expired(cutoff_ms);
    let record = (freed > 0).then(|| Record { state: state.encode(), ..record });
    let new = record.map(|record| NewRecord::new(record, &state, replaced));
    let summary = RecordSummary { digest, garbage: garbage_in(&state) };
    changes.push(replica.records.put_hollow(tx, at, new.as_ref(), summary)?);
    Ok(freed)
}

/// Like [`free_record`]. The hint stays, because its target may not know of the expiry.
fn free_hint(
    replica: &Replica,
    tx: &mut Transaction<'_>,
    (target, record_key): (NodeId, &Bytes),
    cutoff_ms: u64,
    changes: &mut Vec<HintChange>,
) -> Result<u64, StorageError> {
    let hints = &replica.hints;
    let Some(hint) = hints.get(tx, record_key, &target)? else { return Ok(0) };
    let mut state = hint.record.decode_state()?;
    let freed = state.free_expired(cutoff_ms);
    if freed > 0 {
        let record = Record { state: state.encode(), local_actor: hint.record.local_actor };
        changes.push(hints.shorten(tx, record_key, target, &hint, record)?);
    }
    hints.expiring.note(QueueRange::of(target, hint.sequence), state.first_freeable_ms());
    Ok(freed)
}
