//! Replaces a record without reading it, which spares a slow disk one read for each replica.
//!
//! The coordinator describes the state that its write has replaced. A replica that has that same
//! state stores the new one in its place.
//!
//! Invariant: the result is that of a merge. The new state has seen all that the old one has, and
//! lacks its only version, so a merge of the two equals the new state. It would be wrong to skip the
//! read if the replica has received a further version meanwhile. Then its index has another digest,
//! which is why the index is compared within the transaction.

use bytes::Bytes;
use dynkv_proto::{ReplacedState, State};

use crate::{
    record::{Incoming, Record, RecordAt},
    replica::{records::NewRecord, sizes::Weight, store::Replica},
    storage::{Space, Transaction},
};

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

    /// The state that `incoming` replaces, if it is worth trying to leave the record unread.
    ///
    /// Only the record names the actor with which this node writes the key. That actor is of no use
    /// unless it is from this run, and the new state's context then has it, too.
    pub(super) fn may_skip_read<'a>(&self, incoming: &'a Incoming) -> Option<&'a ReplacedState> {
        let replaced = incoming.replaced.as_deref()?;
        let incarnation = self.incarnation();
        let has_written = incoming.state.context().actors().any(|actor| actor.0 == incarnation);
        let is_quicker = self.storage.is_index_quicker(replaced.state_bytes.try_into().ok()?);
        (is_quicker && !has_written).then_some(replaced)
    }

    /// The record for `incoming`, if the stored one has the state `replaced`.
    pub(super) fn in_place_of(
        &self,
        tx: &Transaction<'_>,
        at: &RecordAt,
        replaced: &ReplacedState,
        incoming: &Incoming,
    ) -> Option<NewRecord> {
        let has_digest = self.trees.indexed(tx, at).ok()? == Some(replaced.digest);
        // The digest stays if the value's bytes were freed, or the disk has lost the record.
        let length = tx.value_length(Space::Records, &at.record).ok()??;
        let is_same = has_digest && Record::state_length(length) == Some(replaced.state_bytes);
        if !is_same || self.damaged.contains(&at.record) {
            return None;
        }
        let record = Record { local_actor: None, state: incoming.bytes.clone() };
        let weight = Weight::of_single(replaced.value_bytes, replaced.expires_ms);
        Some(NewRecord::new(record, &incoming.state, Some(weight)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use dynkv_proto::{Actor, Conflict, Marks};
    use dynkv_vclock::CausalContext;

    use super::*;
    use crate::{
        replica::repair::tests::{key, merge, replica, version},
        storage::{Apply, Durability},
    };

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
        let storage = replica.storage.clone();
        let apply: Apply = Box::new(move |tx| {
            sender.send(replica.in_place_of(tx, &key(1).at(), &replaced, &new)).unwrap();
            Box::new(drop)
        });
        storage.submit(Durability::Memory, apply).unwrap();
        answer.recv().unwrap().is_some()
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
