//! The queue of hints for each target, oldest first.

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use dynkv_ring::NodeId;
use dynkv_store::{Apply, Done, Durability, Space, StorageError};

use crate::hints::{
    layout::{QueueEntry, hint_key, parse_queue_key, queue_key, queue_prefix, record_key_of},
    store::{HintChange, Hints},
};

/// A hint's place in the order of delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedHint {
    /// The number of the place.
    pub sequence: u64,
    /// Since when the hint waits, in milliseconds since 1970.
    pub since_ms: u64,
    /// The length of its state.
    pub bytes: u64,
    /// The key of the record that it belongs to.
    pub record_key: Bytes,
}

/// The hints for one target with sequences from `first` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueRange {
    /// The home replica that the hints wait for.
    pub target: NodeId,
    /// The lowest sequence in the range.
    pub first: u64,
    /// The highest sequence in the range.
    pub last: u64,
}

impl QueueRange {
    /// The 256 sequences around `sequence`. Their hints were begun at about the same time.
    pub fn of(target: NodeId, sequence: u64) -> QueueRange {
        QueueRange { target, first: sequence & !255, last: sequence | 255 }
    }

    /// All hints for `target`.
    pub fn all(target: NodeId) -> QueueRange {
        QueueRange { target, first: 0, last: u64::MAX }
    }
}

/// A point in the sequence of hints. It orders hints, deliveries and the questions of refills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Hints {
    /// A moment after all hints and moments so far.
    pub fn now(&self) -> Moment {
        Moment(self.next_sequence.fetch_add(1, Ordering::Relaxed))
    }

    /// Notes that the delivery that has `begun` then has brought all hints for `target` up to the
    /// sequence `through` to a disk.
    pub fn note_delivered(&self, target: NodeId, begun: Moment, through: u64) {
        self.delivered.lock().insert(target, (begun, through));
    }

    /// Whether `target` may still lack a write that a hint held at the moment `asked`.
    ///
    /// The hint of a busy key may never be removed, because later writes are merged into it. So a
    /// hint also counts as delivered if a delivery that began later has passed it.
    pub fn owes(&self, target: &NodeId, asked: Moment) -> Result<bool, StorageError> {
        let delivered = self.delivered.lock().get(target).copied();
        let after = delivered.filter(|(begun, _)| *begun > asked).map(|(_, through)| through);
        let (next, _) = self.page(target, after, 1, u64::MAX)?;
        Ok(next.first().is_some_and(|queued| Moment(queued.sequence) < asked))
    }

    /// A page of the hints for `target` after the sequence `after`, oldest first. Ends after
    /// `limit` hints, or with the hint that reaches `bytes_max`. Returns whether there are more.
    pub fn page(
        &self,
        target: &NodeId,
        after: Option<u64>,
        limit: usize,
        bytes_max: u64,
    ) -> Result<(Vec<QueuedHint>, bool), StorageError> {
        let prefix = queue_prefix(target).freeze();
        let from =
            after.map(|after| queue_key(target, after.saturating_add(1))).unwrap_or_default();
        let (mut page, mut more, mut bytes) = (Vec::new(), false, 0);
        self.storage.scan(Space::Hints, &prefix, &from, &mut |key, value| {
            let entry = parse_queue_key(&key).and_then(|(_, sequence)| {
                let entry = QueueEntry::decode(value)?;
                let record_key = record_key_of(&entry.hint_key)?;
                Ok(QueuedHint {
                    sequence,
                    since_ms: entry.since_ms,
                    bytes: u64::from(entry.bytes),
                    record_key,
                })
            });
            if page.len() == limit || bytes >= bytes_max {
                more = true;
                return ControlFlow::Break(());
            }
            // Unreadable entries were counted when the store was opened.
            if let Ok(entry) = entry {
                bytes += entry.bytes;
                page.push(entry);
            }
            ControlFlow::Continue(())
        })?;
        Ok((page, more))
    }

    /// When the oldest hint for any target was begun, by this node's clock.
    pub fn oldest_since_ms(&self) -> Result<Option<u64>, StorageError> {
        let mut oldest = None;
        for target in self.totals().into_keys() {
            let (first, _) = self.page(&target, None, 1, u64::MAX)?;
            oldest = oldest.into_iter().chain(first.first().map(|queued| queued.since_ms)).min();
        }
        Ok(oldest)
    }

    /// Removes the hint `queued` if it still holds the state `delivered`, which its target has on
    /// disk. With `None`, removes a hint that cannot be read. Calls `done` with whether the hint
    /// was removed.
    pub fn remove_delivered(
        self: &Arc<Self>,
        target: NodeId,
        queued: &QueuedHint,
        delivered: Option<Bytes>,
        done: impl FnOnce(Result<bool, StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let hints = self.clone();
        let QueuedHint { sequence, bytes, record_key, .. } = queued.clone();
        let apply: Apply = Box::new(move |tx| {
            let held = hints.get(tx, &record_key, &target);
            let (same, sequence, bytes) = match (held, &delivered) {
                (Ok(Some(hint)), Some(delivered)) => {
                    let same = hint.record.state == *delivered;
                    // Take the current queue entry: since `queued` was read, the hint may have been
                    // removed and a new one begun.
                    (same, hint.sequence, hint.record.state.len() as u64)
                }
                (Err(StorageError::Damaged { .. }), None) => (true, sequence, bytes),
                (Ok(_), _) => (false, 0, 0),
                (Err(error), _) => return Box::new(move |_| done(Err(error))) as Done,
            };
            if !same {
                return Box::new(move |_| done(Ok(false)));
            }
            tx.delete(Space::Hints, hint_key(&record_key, &target));
            tx.delete(Space::Hints, queue_key(&target, sequence));
            let delta = HintChange::new(&hints, &record_key, target, -1, -(bytes as i64));
            Box::new(move |result| {
                if result.is_ok() {
                    delta.committed();
                }
                done(result.map(|()| true));
            })
        });
        // If a crash undoes the removal, the hint is delivered once more, which changes nothing.
        self.storage.submit(Durability::Memory, apply)
    }
}
