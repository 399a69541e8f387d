//! Finds and writes this node's copy of a key: a home replica's record, or a fallback's hints.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{Conflict, State};
use dynkv_ring::NodeId;
use dynkv_store::{Apply, Done, Durability, Purpose, Space, StorageError, Transaction};
use tokio::sync::oneshot;

use crate::{
    hints::{Hint, HintChange, HintError, layout::hint_key},
    record::{Incoming, Key, Place, Record, RecordAt, unreadable},
    records::{NewRecord, RecordChange},
    store::Replica,
};

/// The stored copy of a key, as a transaction found it.
pub(crate) struct StoredCopy {
    /// The record, or the merged hints with the actor of the first one.
    pub(crate) record: Option<Record>,
    /// The hint for the first home replica.
    hint: Option<Hint>,
}

/// The change that a write has made. Call [`committed`](StoredChange::committed) after the commit.
#[must_use]
pub(crate) enum StoredChange {
    Record(RecordChange),
    Hint(HintChange),
}

impl StoredChange {
    /// Reports that the transaction is committed.
    pub(crate) fn committed(self) {
        match self {
            StoredChange::Record(change) => change.committed(),
            StoredChange::Hint(delta) => delta.committed(),
        }
    }
}

impl StoredCopy {
    /// The merged hints, if the hint for the first home replica does not contain all their
    /// versions.
    pub(crate) fn unstored_merge(&self, place: &Place) -> Option<Record> {
        let record = self.record.as_ref().filter(|_| *place != Place::Home)?;
        let is_stored = self.hint.as_ref().is_some_and(|hint| hint.record.state == record.state);
        (!is_stored).then(|| record.clone())
    }
}

/// The entries of the store that [`Replica::find`] reads.
pub(super) fn keys_of_copy(record_key: &Bytes, place: &Place) -> Vec<(Space, Bytes)> {
    match place {
        Place::Home => vec![(Space::Records, record_key.clone())],
        Place::Fallback(homes) => {
            homes.iter().map(|home| (Space::Hints, hint_key(record_key, home))).collect()
        }
    }
}

impl Replica {
    /// This node's copy of a key: its record, or its merged hints.
    pub fn read_at(
        &self,
        key: &Key,
        place: &Place,
        conflict: Conflict,
    ) -> Result<Option<Record>, StorageError> {
        match place {
            Place::Home => self.read(key),
            Place::Fallback(homes) => {
                let hints = homes.iter().map(|home| self.hints.read(&key.record, home));
                merged(hints.collect::<Result<Vec<_>, _>>()?, conflict)
            }
        }
    }

    /// Like [`read_at`](Replica::read_at), but within a transaction that will write the copy.
    pub(crate) fn find(
        &self,
        tx: &Transaction<'_>,
        record_key: &Bytes,
        place: &Place,
        conflict: Conflict,
    ) -> Result<StoredCopy, StorageError> {
        match place {
            Place::Home => {
                let record = tx.get(Space::Records, record_key)?.map(Record::decode).transpose()?;
                Ok(StoredCopy { record, hint: None })
            }
            Place::Fallback(homes) => {
                let hints = homes.iter().map(|home| self.hints.get(tx, record_key, home));
                let hints = hints.collect::<Result<Vec<_>, _>>()?;
                let hint = hints.first().cloned().flatten();
                Ok(StoredCopy { record: merged(hints, conflict)?, hint })
            }
        }
    }

    /// Writes `new` in place of the copy that [`Replica::find`] returned. Call
    /// [`committed`](StoredChange::committed) on the result after the commit.
    pub(crate) fn write_copy(
        &self,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        place: &Place,
        found: StoredCopy,
        new: NewRecord,
    ) -> Result<Option<StoredChange>, HintError> {
        match place {
            Place::Home => {
                let old = found.record.as_ref().map(Record::digest).transpose()?;
                Ok(Some(StoredChange::Record(self.records.put(tx, at, old, &new)?)))
            }
            Place::Fallback(homes) => {
                // In a ring with members, every partition has home replicas.
                let Some(&target) = homes.first() else { return Ok(None) };
                let now_ms = self.env.wall_ms();
                let delta = self.hints.put(
                    tx,
                    &at.record,
                    target,
                    found.hint.as_ref(),
                    new.record,
                    now_ms,
                )?;
                Ok(Some(StoredChange::Hint(delta)))
            }
        }
    }

    /// Merges the verified state `incoming` into the hint for `target`, then calls `done` once that
    /// is on disk.
    pub fn submit_hint(
        self: &Arc<Self>,
        key: &Key,
        target: NodeId,
        incoming: Incoming,
        conflict: Conflict,
        done: impl FnOnce(Result<(), HintError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        self.check_space(&incoming, Purpose::NewValue)?;
        let (replica, record_key) = (self.clone(), key.record.clone());
        let apply: Apply = Box::new(move |tx| {
            let new_puts: Vec<_> = incoming.puts().collect();
            let delta = match replica.merge_hint_within(tx, &record_key, target, incoming, conflict)
            {
                Ok(delta) => delta,
                Err(error) => return Box::new(move |_| done(Err(error))) as Done,
            };
            Box::new(move |result| {
                match &result {
                    Ok(()) => {
                        if let Some(delta) = delta {
                            delta.committed();
                        }
                        replica.metrics.hints_kept.inc();
                        replica.remember(new_puts);
                    }
                    Err(_) => replica.renew_actor(),
                }
                done(result.map_err(HintError::from));
            })
        });
        let hint = (Space::Hints, hint_key(&key.record, &target));
        self.storage.submit_reading(&[hint], Durability::Disk, apply)
    }

    /// Merges `incoming` into the hint for `target`, and waits until that is on disk.
    pub async fn merge_hint(
        self: &Arc<Self>,
        key: &Key,
        target: NodeId,
        incoming: Incoming,
        conflict: Conflict,
    ) -> Result<(), HintError> {
        let (sender, kept) = oneshot::channel();
        self.submit_hint(key, target, incoming, conflict, |outcome| drop(sender.send(outcome)))?;
        kept.await.unwrap_or(Err(StorageError::Closed.into()))
    }

    fn merge_hint_within(
        &self,
        tx: &mut Transaction<'_>,
        record_key: &Bytes,
        target: NodeId,
        incoming: Incoming,
        conflict: Conflict,
    ) -> Result<Option<HintChange>, HintError> {
        self.check_marks(record_key, &incoming)?;
        let before = self.hints.get(tx, record_key, &target)?;
        let record = before.as_ref().map(|hint| hint.record.clone());
        let Some(NewRecord { record, .. }) = self.merged(record_key, record, incoming, conflict)?
        else {
            return Ok(None);
        };
        let now_ms = self.env.wall_ms();
        self.hints.put(tx, record_key, target, before.as_ref(), record, now_ms).map(Some)
    }
}

/// Merges the hints of one key. The result has the actor of the first hint, because this node
/// writes new versions only there.
fn merged(hints: Vec<Option<Hint>>, conflict: Conflict) -> Result<Option<Record>, StorageError> {
    let local_actor =
        hints.first().and_then(Option::as_ref).and_then(|hint| hint.record.local_actor);
    let mut states = hints.into_iter().flatten().map(|hint| hint.record.state);
    let Some(first) = states.next() else { return Ok(None) };
    let mut bytes = first;
    for other in states.filter(|other| *other != bytes).collect::<Vec<_>>() {
        let mut state = decode(bytes)?;
        state.merge(decode(other)?, conflict);
        bytes = state.encode();
    }
    Ok(Some(Record { local_actor, state: bytes }))
}

fn decode(bytes: Bytes) -> Result<State, StorageError> {
    State::decode(bytes).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Actor, Marks};
    use dynkv_state::{Effect, Facts, Operation, Put};
    use dynkv_vclock::CausalContext;

    use super::*;
    use crate::{
        ToWrite,
        repair::tests::{key, replica, version},
    };

    #[test]
    fn fallback_finds_and_stores_an_earlier_attempt_whose_hint_has_left() {
        let (replica, key, mut state) = (replica(), key(1), State::default());
        state.put(Actor(1, 0), &CausalContext::new(), version(b"v"), Conflict::Siblings).unwrap();
        let put = Put::new(version(b"v"), CausalContext::new());
        let mut retry = ToWrite::new(Operation::Put(put), Facts::at(0));
        retry.bases.push(Incoming::verify(state.encode(), Marks::default()).unwrap().into());
        let place = Place::Fallback(["home".parse().unwrap()].into());
        let mut pending =
            replica.write_version(&key, place.clone(), retry, Durability::Disk).unwrap();
        assert_eq!(pending.version.try_recv().unwrap().unwrap().receipt.effect, Effect::Repeated);
        let stored = replica.read_at(&key, &place, Conflict::Siblings).unwrap();
        assert_eq!(stored.unwrap().state, state.encode());
    }
}
