//! Merges states from other replicas into records.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{Conflict, Version};
use dynkv_store::{Apply, Done, Durability, Purpose, Space, StorageError, Transaction};
use tokio::sync::oneshot;

use crate::{
    partitions::{MergeError, Standing},
    record::{Incoming, Key, Record, RecordAt, partition_of},
    records::{NewRecord, RecordChange},
    sizes::Weight,
    store::{Replica, digest},
};

impl Replica {
    /// Merges the verified state `incoming` into the record of `key`, then calls `done` with the
    /// standing of this node at that moment.
    pub fn submit_merge(
        self: &Arc<Self>,
        key: &Key,
        mut incoming: Incoming,
        conflict: Conflict,
        durability: Durability,
        purpose: Purpose,
        done: impl FnOnce(Result<Standing, MergeError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let space = self.check_space(&incoming, purpose);
        let (replica, at, partition) = (self.clone(), key.at(), key.partition.0);
        let to_read = [(Space::Records, key.record.clone())];
        let to_read = if self.may_skip_read(&incoming) {
            &[][..]
        } else {
            incoming.replaced = None;
            &to_read
        };
        let apply: Apply = Box::new(move |tx| {
            let new_puts: Vec<_> = incoming.puts().collect();
            // Taken within the transaction: a read after the seal must see all writes that were
            // acknowledged at the old epoch.
            let standing = replica.partitions.serving_writes(partition);
            let change = match replica.merge_within(tx, &at, incoming, conflict, space) {
                Ok(change) => change,
                Err(error) => {
                    if matches!(error, MergeError::Storage(StorageError::Damaged { .. })) {
                        replica.damaged.note(&at.record);
                    }
                    return Box::new(move |_| done(Err(error))) as Done;
                }
            };
            Box::new(move |result| {
                match &result {
                    Ok(()) => {
                        if let Some(change) = change {
                            change.committed();
                        }
                        replica.remember(new_puts);
                    }
                    Err(_) => replica.renew_actor(),
                }
                done(result.map(|()| standing).map_err(MergeError::from));
            })
        });
        self.storage.submit_reading(to_read, durability, apply)
    }

    /// Merges `incoming` into the record of `key`, and waits until that is written. Returns the
    /// standing of this node at that moment.
    pub async fn merge(
        self: &Arc<Self>,
        key: &Key,
        incoming: Incoming,
        conflict: Conflict,
        durability: Durability,
        purpose: Purpose,
    ) -> Result<Standing, MergeError> {
        let (sender, written) = oneshot::channel();
        self.submit_merge(key, incoming, conflict, durability, purpose, |outcome| {
            drop(sender.send(outcome));
        })?;
        written.await.unwrap_or(Err(StorageError::Closed.into()))
    }

    /// A lack of `space` refuses only a state that adds a value. So touches and removals go on, and
    /// the hints for values that a full store has got by a repair do not wait for ever.
    pub(super) fn merge_within(
        &self,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        incoming: Incoming,
        conflict: Conflict,
        space: Result<(), StorageError>,
    ) -> Result<Option<RecordChange>, MergeError> {
        self.check_partition_held(&at.record)?;
        self.check_marks(&at.record, &incoming)?;
        if let Some(replaced) = &incoming.replaced
            && space.is_ok()
            && let Some(new) = self.in_place_of(tx, at, replaced, &incoming)
        {
            return Ok(Some(self.records.put(tx, at, Some(replaced.digest), &new)?));
        }
        let before = tx.get(Space::Records, &at.record)?.map(Record::decode).transpose()?;
        if space.is_err() && adds_value(before.as_ref(), &incoming)? {
            space?;
        }
        let state_before = before.as_ref().map(|record| record.state.clone());
        let Some(new) = self.merged(&at.record, before, incoming, conflict)? else {
            self.metrics.replica_writes_unchanged.inc();
            return Ok(None);
        };
        let old = state_before.as_ref().map(digest).transpose()?;
        Ok(Some(self.records.put(tx, at, old, &new)?))
    }

    /// Checks that there is space for the values in `incoming`. A state of deleted versions needs
    /// no check, because it frees space.
    pub(super) fn check_space(
        &self,
        incoming: &Incoming,
        purpose: Purpose,
    ) -> Result<(), StorageError> {
        if !incoming.state.is_absent() {
            self.storage.check_space(purpose)?;
        }
        Ok(())
    }

    /// Checks that this node stores the record's partition. Must run in the transaction that writes
    /// the record.
    pub(crate) fn check_partition_held(&self, record: &Bytes) -> Result<(), MergeError> {
        let partition = partition_of(record);
        if self.partitions.holds(partition) {
            Ok(())
        } else {
            Err(MergeError::NotHeld { partition })
        }
    }

    /// Checks the garbage collection marks of `incoming`. Must run in the transaction that merges
    /// it.
    pub(crate) fn check_marks(
        &self,
        record: &Bytes,
        incoming: &Incoming,
    ) -> Result<(), MergeError> {
        let taken = self.partitions.check(partition_of(record), &incoming.marks);
        if taken.is_err() {
            self.metrics.states_refused_outdated.inc();
        }
        taken
    }

    /// Merges `incoming` into `before`, the stored record at the key `record`. Returns the new
    /// record, or `None` if `incoming` adds nothing.
    pub(crate) fn merged(
        &self,
        record: &Bytes,
        before: Option<Record>,
        incoming: Incoming,
        conflict: Conflict,
    ) -> Result<Option<NewRecord>, StorageError> {
        let Some(before) = before else {
            let record = Record { local_actor: None, state: incoming.bytes };
            return Ok(Some(NewRecord::new(record, &incoming.state, Some(Weight::default()))));
        };
        if before.state == incoming.bytes {
            return Ok(None);
        }
        let mut merged = before.decode_state()?;
        let replaced = Some(Weight::of(&merged));
        let separated = self.separate_clashes(record, &mut merged, &incoming.state, conflict)?;
        let (context, versions) =
            (incoming.state.context().clone(), incoming.state.siblings().len());
        let merge = merged.merge(incoming.state, conflict);
        self.metrics.lww_discarded.inc_by(merge.discarded as u64);
        if !merge.changed && !separated {
            // With equal headers, either one replica has freed a value, or the stored values are
            // damaged. The incoming ones are verified.
            if digest(&before.state)? != digest(&incoming.bytes)? || merged.is_intact() {
                return Ok(None);
            }
            self.metrics.records_healed.inc();
            let record = Record { state: incoming.bytes, ..before };
            let state = record.decode_state()?;
            return Ok(Some(NewRecord::new(record, &state, replaced)));
        }
        // Usually the incoming state is the local one plus a later version. Then the merged state
        // equals the incoming one, and its bytes can be stored without encoding it again.
        let is_incoming = *merged.context() == context
            && merged.siblings().len() == versions
            && !merged.can_change_versions();
        let state = if is_incoming { incoming.bytes } else { merged.encode() };
        Ok(Some(NewRecord::new(
            Record { local_actor: before.local_actor, state },
            &merged,
            replaced,
        )))
    }
}

/// Whether `incoming` has a value that the record has never seen.
fn adds_value(before: Option<&Record>, incoming: &Incoming) -> Result<bool, StorageError> {
    let known = before.map(Record::decode_state).transpose()?.unwrap_or_default();
    let is_new = |(dot, version): (_, &Version)| {
        !version.tombstone && !version.is_setting() && !known.context().contains(dot)
    };
    Ok(incoming.state.siblings().iter().any(is_new))
}
