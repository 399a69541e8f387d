//! Compares the keys of a round with the records and hints, and removes their garbage.

use dynkv_proto::Digest;
use dynkv_ring::NodeId;
use dynkv_state::JoinStep;
use dynkv_store::{Space, StorageError, Transaction};

use crate::{
    Replica,
    garbage::{
        record_without_garbage,
        steps::{step_of, with_step},
    },
    hints::HintChange,
    record::{Record, RecordAt, partition_of},
    records::{NewRecord, RecordChange},
    sizes::Weight,
};

/// A key of a round, with the digest of its state, or of its [`JoinStep`].
pub struct Candidate {
    /// Where the record is.
    pub at: RecordAt,
    /// The digest that the members agree on.
    pub digest: Digest,
}

/// The changes of a transaction. Call [`committed`](Changes::committed) after the commit.
#[derive(Default)]
pub struct Changes {
    /// The cutoff of the round.
    cutoff_ms: u64,
    pub(super) records: Vec<RecordChange>,
    hints: Vec<HintChange>,
    tombstones: u64,
    compacted: u64,
}

impl Changes {
    /// No changes yet, for a round with this cutoff.
    pub fn new(cutoff_ms: u64) -> Changes {
        Changes { cutoff_ms, ..Changes::default() }
    }

    /// Reports that the changes are committed. Returns their number.
    pub fn committed(self, replica: &Replica) -> u32 {
        let dropped = self.records.len() + self.hints.len();
        self.records.into_iter().for_each(RecordChange::committed);
        self.hints.into_iter().for_each(HintChange::committed);
        replica.metrics.tombstones_dropped.inc_by(self.tombstones);
        replica.metrics.contexts_compacted.inc_by(self.compacted);
        dropped as u32
    }
}

impl Replica {
    /// Whether the candidate's state is the only one that this node has of the key, in its record
    /// and in all hints.
    ///
    /// A damaged record counts as the state that the index names, because both were written
    /// together. If it counted as different, a deleted key with a damaged record could not be
    /// collected before it was healed. And if the other replicas have removed their records
    /// already, there is nothing to heal it from.
    pub fn has_only(
        &self,
        tx: &Transaction<'_>,
        candidate: &Candidate,
        targets: &[NodeId],
    ) -> bool {
        let Candidate { at, digest } = candidate;
        let Ok(indexed) = self.trees.indexed(tx, at) else { return false };
        let may_join = JoinStep::may_have(*digest);
        let is_it = match read_record(tx, at) {
            Ok(Some(record)) => record.digest().is_ok_and(|held| {
                let has_step = || step_of(&record).is_some_and(|(it, _)| it.digest() == *digest);
                indexed == Some(held) && (held == *digest || may_join && has_step())
            }),
            // A reset relies on finding each sum at any majority of the home replicas.
            Ok(None) if may_join && self.partitions.holds(partition_of(&at.record)) => false,
            // A missing record that the index names is damaged, too.
            Ok(None) => indexed.is_none_or(|indexed| indexed == *digest),
            Err(StorageError::Damaged { .. }) => indexed == Some(*digest),
            Err(_) => false,
        };
        if !is_it {
            return false;
        }
        targets.iter().all(|target| match self.hints.get(tx, &at.record, target) {
            Ok(Some(hint)) => hint.record.digest() == Ok(*digest),
            Ok(None) => true,
            Err(_) => false,
        })
    }

    /// Removes the garbage of a record, or takes its step, if the record is still the agreed one.
    pub fn drop_record(
        &self,
        tx: &mut Transaction<'_>,
        candidate: &Candidate,
        changes: &mut Changes,
    ) -> Result<(), StorageError> {
        let Candidate { at, digest } = candidate;
        let record = match read_record(tx, at) {
            Ok(Some(record)) => record,
            Ok(None) | Err(StorageError::Damaged { .. }) => {
                return self.drop_damaged(tx, candidate, changes);
            }
            Err(error) => return Err(error),
        };
        let held = record.digest()?;
        if let Some(joined) = with_step(&record, *digest) {
            changes.records.push(self.records.put(tx, at, Some(held), &joined)?);
            changes.compacted += 1;
            return Ok(());
        }
        // Only the state that all members have agreed on is dropped.
        if held != *digest {
            return Ok(());
        }
        let weight = Weight::of(&record.decode_state()?);
        let change = match record_without_garbage(&record, changes.cutoff_ms)? {
            Some((left, _)) if left.state == record.state => return Ok(()),
            Some((left, state)) => {
                let left = NewRecord::new(left, &state, Some(weight));
                self.records.put(tx, at, Some(held), &left).inspect(|_| changes.compacted += 1)?
            }
            None => {
                changes.tombstones += 1;
                self.records.remove(tx, at, held, Some(&weight))
            }
        };
        changes.records.push(change);
        Ok(())
    }

    /// Removes a damaged or missing record if the index says that it consists of garbage only.
    /// Other damaged records stay until they are healed from the other replicas: if they were
    /// removed, reads would miss their live values until then.
    fn drop_damaged(
        &self,
        tx: &mut Transaction<'_>,
        candidate: &Candidate,
        changes: &mut Changes,
    ) -> Result<(), StorageError> {
        let Candidate { at, digest } = candidate;
        let indexed = self.trees.summary(tx, at)?;
        if indexed.is_some_and(|indexed| {
            indexed.digest == *digest && indexed.garbage.leaves_nothing_at(changes.cutoff_ms)
        }) {
            changes.tombstones += 1;
            changes.records.push(self.records.remove(tx, at, *digest, None));
        }
        Ok(())
    }

    /// Removes the garbage of the hint for `target`, if the hint is still the agreed one.
    pub fn drop_hint(
        &self,
        tx: &mut Transaction<'_>,
        candidate: &Candidate,
        target: NodeId,
        changes: &mut Changes,
    ) -> Result<(), StorageError> {
        let Candidate { at, digest } = candidate;
        let Some(hint) = self.hints.get(tx, &at.record, &target)? else { return Ok(()) };
        if hint.record.digest()? != *digest {
            return Ok(());
        }
        let delta = match record_without_garbage(&hint.record, changes.cutoff_ms)? {
            Some((left, _)) => {
                let shortened = self.hints.shorten(tx, &at.record, target, &hint, left)?;
                changes.compacted += 1;
                shortened
            }
            None => {
                changes.tombstones += 1;
                self.hints.remove(tx, &at.record, target, &hint)
            }
        };
        changes.hints.push(delta);
        Ok(())
    }
}

fn read_record(tx: &Transaction<'_>, at: &RecordAt) -> Result<Option<Record>, StorageError> {
    tx.get(Space::Records, &at.record)?.map(Record::decode).transpose()
}
