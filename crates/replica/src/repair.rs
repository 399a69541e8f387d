//! Repairs records, for anti-entropy and for healing of damage. Client requests
//! ([`crate`]) trust the digest index; this code reads and checks it.

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{Conflict, Digest};
use dynkv_state::garbage_in;
use dynkv_store::{Apply, Done, Durability, Purpose, Space, StorageError, Transaction};

use crate::{
    partitions::MergeError,
    record::{Incoming, Key, Record, RecordAt},
    records::{NewRecord, RecordChange},
    sizes::Weight,
    store::Replica,
    trees::index::RecordSummary,
};

/// The new state of a record, and the change that is to be committed with it.
type Repaired = (Option<Bytes>, Option<RecordChange>);

impl Replica {
    /// The record of `key`, with its state and all values verified.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the check fails. The record is then noted for repair.
    pub fn read_intact(&self, key: &Key) -> Result<Option<Record>, StorageError> {
        let Some(record) = self.read(key)? else { return Ok(None) };
        self.verify(&record, &key.record)?;
        Ok(Some(record))
    }

    /// Merges the verified state `incoming` into the record of `key`, corrects the digest index if
    /// it does not match the record, and calls `done` with the resulting state.
    ///
    /// # Errors
    /// Only those of submitting. `done` gets all others, including [`StorageError::Damaged`].
    pub fn merge_checked(
        self: &Arc<Self>,
        key: &Key,
        incoming: Option<Incoming>,
        conflict: Conflict,
        done: impl FnOnce(Result<Option<Bytes>, MergeError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        if let Some(incoming) = &incoming {
            self.check_space(incoming, Purpose::Repair)?;
        }
        let puts: Vec<_> = incoming.iter().flat_map(Incoming::puts).collect();
        let (replica, at) = (self.clone(), key.at());
        self.submit(
            move |tx| replica.merge_checked_within(tx, &at, incoming, conflict),
            puts,
            key.record.clone(),
            done,
        )
    }

    fn merge_checked_within(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        incoming: Option<Incoming>,
        conflict: Conflict,
    ) -> Result<Repaired, MergeError> {
        if let Some(incoming) = &incoming {
            self.check_partition_held(&at.record)?;
            self.check_marks(&at.record, incoming)?;
        }
        let before = tx.get(Space::Records, &at.record)?.map(Record::decode).transpose()?;
        let held = before.as_ref().map(summary_of).transpose()?;
        let indexed = self.trees.summary(tx, at)?.map(RecordSummary::coarse);
        if before.is_none() && indexed.is_some() {
            return Err(missing().into());
        }
        if held != indexed {
            self.metrics.tree_drifts.inc();
            tracing::error!(held = ?held, indexed = ?indexed, "the digest index does not match a record and is corrected");
            // The tree may contain either of the two digests, so it is built anew.
            self.trees.invalidate(at);
        }
        let old = indexed.map(|summary| summary.digest);
        let after = match incoming {
            Some(incoming) => self.merged(&at.record, before.clone(), incoming, conflict)?,
            None => None,
        };
        match (after, before, held) {
            (Some(after), _, _) => {
                let change = self.records.put(tx, at, old, &after)?;
                Ok((Some(after.record.state), Some(change)))
            }
            (None, Some(before), Some(held)) => {
                let change =
                    (indexed != Some(held)).then(|| self.records.put_digest(tx, at, old, held));
                Ok((Some(before.state), change))
            }
            _ => Ok((None, None)),
        }
    }

    /// Corrects the digest index if it does not match the record of `key`.
    pub fn check(self: &Arc<Self>, key: &Key) {
        if let Err(error) = self.merge_checked(key, None, Conflict::Siblings, |_| {}) {
            tracing::debug!(%error, "a record was not checked");
        }
    }

    /// Repairs the record of `key` with `healthy`, the merged state of the other home replicas.
    /// Then calls `done` with whether the record is whole.
    ///
    /// If only values are damaged, the header still lists the versions. Those that `healthy`
    /// contains are taken from there. The others stay, unless the context of `healthy` covers them.
    /// If the header is damaged or the record is missing, its versions are unknown. Then the record
    /// is replaced, but only if `all_answered`: all other home replicas have answered. This also
    /// removes the local actor, so the node's next write of this key gets a new actor, as on a new
    /// disk.
    ///
    /// # Errors
    /// Only those of submitting. `done` gets all others.
    pub fn heal(
        self: &Arc<Self>,
        key: &Key,
        healthy: Incoming,
        all_answered: bool,
        conflict: Conflict,
        done: impl FnOnce(Result<bool, MergeError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let (replica, at) = (self.clone(), key.at());
        let puts: Vec<_> = healthy.puts().collect();
        self.submit(
            move |tx| replica.heal_within(tx, &at, healthy, all_answered, conflict),
            puts,
            key.record.clone(),
            move |outcome| done(outcome.map(|state| state.is_some())),
        )
    }

    fn heal_within(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        healthy: Incoming,
        all_answered: bool,
        conflict: Conflict,
    ) -> Result<Repaired, MergeError> {
        self.check_partition_held(&at.record)?;
        self.check_marks(&at.record, &healthy)?;
        let stored = tx
            .get(Space::Records, &at.record)
            .and_then(|bytes| bytes.map(Record::decode).transpose());
        let decoded = stored.and_then(|record| match record {
            Some(record) => Ok((record.decode_state()?, record)),
            None => Err(missing()),
        });
        let new = match decoded {
            // A write has replaced the damaged record in the meantime.
            Ok((state, record)) if state.is_intact() => return Ok((Some(record.state), None)),
            Ok((damaged, record)) => {
                // For a version in both states, the merge keeps the value of the first, healthy
                // one.
                let (mut state, replaced) = (healthy.state, Some(Weight::of(&damaged)));
                state.merge(damaged, conflict);
                if !state.is_intact() {
                    return Ok((None, None));
                }
                NewRecord::new(Record { state: state.encode(), ..record }, &state, replaced)
            }
            Err(StorageError::Damaged { .. }) if all_answered => {
                let record = Record { local_actor: None, state: healthy.bytes };
                NewRecord::new(record, &healthy.state, None)
            }
            Err(StorageError::Damaged { .. }) => return Ok((None, None)),
            Err(error) => return Err(error.into()),
        };
        let indexed: Option<Digest> = self.trees.indexed(tx, at)?;
        let change = self.records.put(tx, at, indexed, &new)?;
        self.metrics.records_healed.inc();
        Ok((Some(new.record.state), Some(change)))
    }

    fn submit(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<Repaired, MergeError> + Send + 'static,
        puts: Vec<(dynkv_proto::PutId, dynkv_vclock::Dot<dynkv_proto::Actor>)>,
        record: Bytes,
        done: impl FnOnce(Result<Option<Bytes>, MergeError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let (replica, keys) = (self.clone(), [(Space::Records, record.clone())]);
        let apply: Apply = Box::new(move |tx| match work(tx) {
            Ok((state, change)) => Box::new(move |outcome| {
                match &outcome {
                    Ok(()) => {
                        if let Some(change) = change {
                            change.committed();
                        }
                        replica.remember(puts);
                    }
                    Err(_) => replica.renew_actor(),
                }
                done(outcome.map(|()| state).map_err(MergeError::from));
            }) as Done,
            Err(error) => {
                if matches!(error, MergeError::Storage(StorageError::Damaged { .. })) {
                    replica.damaged.note(&record);
                }
                Box::new(move |_| done(Err(error)))
            }
        });
        self.storage.submit_reading(&keys, Durability::Later, apply)
    }
}

/// The [coarse](RecordSummary::coarse) entry that the digest index should have for a record.
pub fn summary_of(record: &Record) -> Result<RecordSummary, StorageError> {
    let garbage = garbage_in(&record.decode_state()?).coarse();
    Ok(RecordSummary { digest: record.digest()?, garbage })
}

fn missing() -> StorageError {
    StorageError::Damaged { reason: "the digest index names a record that does not exist".into() }
}
