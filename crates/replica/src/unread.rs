//! Replaces a record without reading it, which spares a slow disk one read for each replica.
//!
//! The coordinator describes the state that its write has replaced. A replica that has that same
//! state stores the new one in its place.
//!
//! Invariant: the result is that of a merge. The new state has seen all that the old one has, and
//! lacks its only version, so a merge of the two equals the new state. It would be wrong to skip
//! the read if the replica has received a further version meanwhile. Then its index has another
//! digest, which is why the index is compared within the transaction.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use dynkv_proto::{ReplacedState, State};
use dynkv_store::{Space, Transaction};

use crate::{
    record::{Incoming, Record, RecordAt},
    records::NewRecord,
    sizes::Weight,
    store::Replica,
};

/// After a record was not the described one, so many further writes read theirs as usual.
const PAUSE_WRITES: u32 = 64;

/// The writes until the next try. A vain try reads the record without a fetch, which delays all
/// queued writes. After an outage, most tries would be vain.
#[derive(Default)]
pub(super) struct SkipPause(AtomicU32);

impl SkipPause {
    fn begin(&self) {
        self.0.store(PAUSE_WRITES, Ordering::Relaxed);
    }

    /// Counts a write. Returns whether it belongs to a pause.
    fn counts_down(&self) -> bool {
        let count = |left: u32| left.checked_sub(1);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok()
    }
}

impl Replica {
    /// Describes `old`, the coordinator's record, if `new` replaces its only value and a read of
    /// that value is slow. Replicas usually have disks of the same kind.
    pub(super) fn describe_replaced(&self, old: &Record, new: &Bytes) -> Option<ReplacedState> {
        if !self.storage.is_index_quicker(old.state.len()) {
            return None;
        }
        let state = old.decode_state().ok()?;
        let new = State::decode(new.clone()).ok()?;
        let is_replaced = state.siblings().len() == 1
            && state.siblings().iter().all(|(dot, _)| new.siblings().get(dot).is_none())
            && new.context().includes(state.context());
        let (value_bytes, expires_ms) = Weight::of(&state).single().filter(|_| is_replaced)?;
        let state_bytes = old.state.len() as u64;
        Some(ReplacedState::new(old.digest().ok()?, state_bytes, value_bytes, expires_ms))
    }

    /// Whether it is worth trying to leave the record unread that `incoming` replaces.
    ///
    /// Only the record names the actor with which this node writes the key. That actor is of no use
    /// unless it is from this run, and the new state's context then has it, too.
    pub(super) fn may_skip_read(&self, incoming: &Incoming) -> bool {
        let Some(replaced) = &incoming.replaced else { return false };
        let incarnation = self.incarnation();
        !incoming.state.context().actors().any(|actor| actor.0 == incarnation)
            && self.storage.is_index_quicker(replaced.state_bytes as usize)
            && !self.skip_pause.counts_down()
    }

    /// The record for `incoming`, if the stored one has the state `replaced`.
    pub(super) fn in_place_of(
        &self,
        tx: &Transaction<'_>,
        at: &RecordAt,
        replaced: &ReplacedState,
        incoming: &Incoming,
    ) -> Option<NewRecord> {
        if self.has_state(tx, at, replaced) != Some(true) {
            self.skip_pause.begin();
            return None;
        }
        let record = Record { local_actor: None, state: incoming.bytes.clone() };
        let weight = Weight::of_single(replaced.value_bytes, replaced.expires_ms);
        Some(NewRecord::new(record, &incoming.state, Some(weight)))
    }

    /// The digest alone cannot tell, because it stays if the value's bytes were freed, and if the
    /// disk has lost or damaged the record.
    fn has_state(
        &self,
        tx: &Transaction<'_>,
        at: &RecordAt,
        state: &ReplacedState,
    ) -> Option<bool> {
        let summary = self.trees.summary(tx, at).ok()??;
        let stored_bytes = tx.value_length(Space::Records, &at.record).ok()??;
        Some(
            summary.digest == state.digest
                && summary.garbage.hollow == 0
                && Record::state_length(stored_bytes)? == state.state_bytes
                && !self.damaged.contains(&at.record),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use dynkv_proto::{Actor, Conflict, Marks};
    use dynkv_store::{Apply, Durability};
    use dynkv_vclock::CausalContext;

    use super::*;
    use crate::repair::tests::{key, merge, replica, version};

    /// The state after a put by `actor` that has read `before`.
    fn after(before: &State, actor: u64) -> Incoming {
        let mut state = before.clone();
        let seen: CausalContext<Actor> = before.context().clone();
        state.put(Actor(actor, 0), &seen, version(&[actor as u8]), Conflict::Siblings).unwrap();
        Incoming::verify(state.encode(), Marks::default()).unwrap()
    }

    /// Whether a replica that has stored a first value skips the read for a second one.
    fn skips_read(meanwhile: impl FnOnce(&Arc<Replica>)) -> bool {
        let replica = replica();
        let old = after(&State::default(), 1);
        let new = after(&old.state, 2);
        let (value_bytes, expires_ms) = Weight::of(&old.state).single().unwrap();
        let length = old.bytes.len() as u64;
        let replaced = ReplacedState::new(old.digest().unwrap(), length, value_bytes, expires_ms);
        merge(&replica, &key(1), old).unwrap();
        meanwhile(&replica);
        let (sender, answer) = mpsc::channel();
        let within = replica.clone();
        let apply: Apply = Box::new(move |tx| {
            sender.send(within.in_place_of(tx, &key(1).at(), &replaced, &new)).unwrap();
            Box::new(drop)
        });
        replica.storage.submit(Durability::Memory, apply).unwrap();
        let has_skipped = answer.recv().unwrap().is_some();
        let paused = (0..1000).filter(|_| replica.skip_pause.counts_down()).count();
        assert_eq!(paused as u32, if has_skipped { 0 } else { PAUSE_WRITES });
        has_skipped
    }

    #[test]
    fn only_the_described_record_stays_unread() {
        assert!(skips_read(|_| {}));
        // A concurrent write, and a later one.
        let first = after(&State::default(), 1);
        for other in [after(&State::default(), 3), after(&first.state, 3)] {
            assert!(!skips_read(|replica| merge(replica, &key(1), other).unwrap()));
        }
        assert!(!skips_read(|replica| replica.damaged.note(&key(1).record)));
        assert!(!skips_read(|replica| {
            let lose: Apply = Box::new(|tx| {
                tx.delete(Space::Records, key(1).record);
                Box::new(drop)
            });
            replica.storage.submit(Durability::Memory, lose).unwrap();
        }));
    }
}
