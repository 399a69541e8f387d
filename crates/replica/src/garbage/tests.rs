//! Tests of marks, and of the removal of garbage.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_partition::Role;
use dynkv_proto::{Actor, Conflict, Digest, Marks, PutId, Round, State, Version, value_hash};
use dynkv_state::{Garbage, garbage_in, without_garbage};
use dynkv_store::{Done, Durability, MemoryStorage, Space, Storage, Transaction};
use dynkv_vclock::{CausalContext, HybridTime};
use proptest::prelude::*;

use crate::{
    garbage::{Candidate, Changes, record_without_garbage},
    partitions::{MergeError, Partitions, Written},
    record::{Incoming, Record},
    repair::tests as repair,
};

const P: u32 = 3;

fn round(counter: u64) -> Round {
    Round(counter, 0)
}

/// Marks as three counters.
fn marks(promise: u64, agreed: u64, decided: u64) -> Marks {
    Marks { promise: round(promise), agreed: round(agreed), decided: round(decided) }
}

struct Member {
    storage: Arc<MemoryStorage>,
    table: Arc<Partitions>,
}

impl Member {
    fn new() -> Member {
        Member::on(Arc::default())
    }

    fn on(storage: Arc<MemoryStorage>) -> Member {
        let table = Partitions::alone(storage.clone());
        Member { storage, table }
    }

    /// Returns whether `work` succeeded. `synced` says whether the write is reported as durable.
    fn write<W>(&self, synced: bool, work: W) -> bool
    where
        W: FnOnce(&Arc<Partitions>, &mut Transaction<'_>) -> Option<Written> + Send + 'static,
    {
        let table = self.table.clone();
        let done = Arc::new(std::sync::Mutex::new(false));
        let tell = done.clone();
        let apply = Box::new(move |tx: &mut Transaction<'_>| {
            let written = work(&table, tx);
            *tell.lock().expect("no thread panicked") = written.is_some();
            Box::new(move |_| {
                if let (Some(written), true) = (written, synced) {
                    written.synced();
                }
            }) as Done
        });
        self.storage.submit(Durability::Disk, apply).expect("a store in memory");
        *done.lock().expect("no thread panicked")
    }

    fn agree(&self, counter: u64) -> bool {
        self.write(true, move |table, tx| {
            table.agree(tx, P, round(counter), Round::default(), |_| true)
        })
    }

    fn decide(&self, counter: u64) -> bool {
        self.write(true, move |table, tx| table.decide(tx, P, round(counter)))
    }

    fn promise(&self, counter: u64) {
        self.table.submit_promise(P, round(counter), |_| {}).expect("a store in memory");
    }

    /// The outcome for a state that comes with the marks `sender`.
    fn take(&self, sender: Marks) -> &'static str {
        match self.table.check(P, &sender) {
            Ok(()) => "taken",
            Err(MergeError::Behind(_)) => "behind",
            Err(MergeError::OldDisk(_)) => "old",
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn round_completes() {
    let member = Member::new();
    assert_eq!(member.take(marks(0, 0, 0)), "taken");
    assert!(member.agree(5));
    assert_eq!(member.table.durable(P), marks(5, 5, 0));
    // These were read before the sender had promised the round.
    assert_eq!(member.take(marks(0, 0, 0)), "behind");
    assert_eq!(member.take(marks(4, 4, 0)), "behind");
    assert_eq!(member.take(marks(5, 5, 0)), "taken");
    assert!(!member.table.look(P, |part| part.rules.may_drop(round(5))));
    assert!(member.decide(5));
    assert!(member.table.look(P, |part| part.rules.may_drop(round(5))));
    // A sender that has not agreed to a decided round has missed it, whatever it has promised.
    assert_eq!(member.take(marks(5, 4, 0)), "behind");
    assert_eq!(member.take(marks(6, 4, 0)), "behind");
    assert_eq!(member.take(marks(5, 5, 5)), "taken");
    assert_eq!(member.take(marks(6, 5, 5)), "taken");
    // The sender knows a decided round that this node has missed.
    assert_eq!(member.take(marks(6, 6, 6)), "old");
    assert_eq!(member.table.durable(7), Marks::default(), "another partition");
    let again = Member::on(member.storage.clone());
    assert_eq!(again.table.durable(P), marks(5, 5, 5));
}

#[test]
fn old_disk_does_not_agree() {
    let member = Member::new();
    assert!(member.agree(5));
    let behind = |table: &Arc<Partitions>, tx: &mut Transaction<'_>| {
        table.agree(tx, P, round(9), round(7), |_| true)
    };
    assert!(!member.write(true, behind));
    assert_eq!(member.table.durable(P), marks(5, 5, 0));
    assert!(member.write(true, |table, tx| table.agree(tx, P, round(9), round(5), |_| true)));
}

#[test]
fn agreement_needs_a_new_promise() {
    let member = Member::new();
    assert!(member.agree(5));
    assert!(!member.agree(5), "the same round again");
    assert!(!member.agree(4), "a later round is promised");
    member.promise(7);
    // States that were read under this promise may be in transit.
    assert!(!member.agree(7));
    assert_eq!(member.table.durable(P), marks(7, 5, 0));
    assert!(!member.decide(5), "another round is promised");
    assert!(member.agree(8));
}

#[test]
fn state_of_unagreed_sender_voids_agreement() {
    let member = Member::new();
    assert!(member.agree(5));
    assert_eq!(member.take(marks(5, 0, 0)), "taken");
    assert!(!member.decide(5));
    // In the other order, the state is refused.
    assert!(member.agree(6) && member.decide(6));
    assert_eq!(member.take(marks(6, 5, 0)), "behind");
    // A restarted process does not know which states it has accepted since.
    assert!(member.agree(9));
    assert!(!Member::on(member.storage.clone()).decide(9));
}

#[test]
fn unsynced_promise_binds_but_is_not_sent() {
    let member = Member::new();
    assert!(member.write(false, |table, tx| table.agree(
        tx,
        P,
        round(5),
        Round::default(),
        |_| true
    )));
    assert_eq!(member.table.durable(P), Marks::default());
    assert_eq!(member.take(marks(0, 0, 0)), "behind");
    assert!(!member.decide(5), "the agreement was never durable");
    assert!(!member.agree(5));
}

#[test]
fn merged_state_has_lowest_marks() {
    assert_eq!(marks(5, 5, 3).merged(marks(4, 3, 2)), Some(marks(4, 3, 3)));
    assert_eq!(marks(5, 5, 4).merged(marks(5, 3, 2)), None, "one of the two has missed a decision");
}

fn version(value: &'static str, time_ms: u64, tombstone: bool) -> Version {
    Version {
        time: HybridTime::from_parts(time_ms, 0),
        put_id: PutId(u128::from(time_ms)),
        tombstone,
        content_type: String::new(),
        meta: Default::default(),
        value: Bytes::from_static(value.as_bytes()),
        hash: value_hash(value.as_bytes()),
    }
}

/// A sequence of writes: the actor, whether it ignores the earlier versions, and whether it is a
/// delete.
fn history() -> impl Strategy<Value = Vec<(u64, bool, bool)>> {
    prop::collection::vec((1u64..4, any::<bool>(), any::<bool>()), 0..8)
}

fn state(history: &[(u64, bool, bool)]) -> State {
    let mut state = State::default();
    for (time, (actor, blind, delete)) in (1..).zip(history) {
        let context = if *blind { CausalContext::new() } else { state.context().clone() };
        let version = version(if *delete { "" } else { "v" }, time, *delete);
        state
            .put(Actor(*actor, 0), &context, version, Conflict::Siblings)
            .expect("few are written");
    }
    state
}

type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

/// Whether a member agrees to a key, how many versions its record has after the removal, and
/// whether the index still names it.
fn dropped(state: &State, damage: Option<Damage>) -> (bool, Option<usize>, bool) {
    let (replica, key) = (repair::replica(), repair::key(1));
    let incoming = Incoming::verify(state.encode(), Marks::default()).expect("just made");
    repair::merge(&replica, &key, incoming).expect("there is nothing yet");
    let digest = State::digest(&state.encode()).expect("just made");
    if let Some(damage) = damage {
        repair::tamper(&replica, Space::Records, key.record.clone(), damage);
    }
    let said = Arc::new(std::sync::Mutex::new(false));
    let (tell, to, candidate) = (said.clone(), replica.clone(), Candidate { at: key.at(), digest });
    let apply = Box::new(move |tx: &mut Transaction<'_>| {
        let other = Candidate { at: candidate.at.clone(), digest: Digest(digest.0 ^ 1) };
        assert!(!to.has_only(tx, &other, &[]), "this is not the stored state");
        *tell.lock().expect("no thread panicked") = to.has_only(tx, &candidate, &[]);
        let mut changes = Changes::default();
        to.drop_record(tx, &other, &mut changes).expect("nothing to do");
        assert_eq!(changes.records.len(), 0);
        to.drop_record(tx, &candidate, &mut changes).expect("readable");
        Box::new(move |_| {
            changes.committed(&to);
        }) as Done
    });
    replica.storage.submit(Durability::Memory, apply).expect("a store in memory");
    let left = replica.storage.get(Space::Records, &key.record).expect("readable");
    let versions = left.map(|record| {
        Record::decode(record).map_or(99, |record| record.decode_state().unwrap().siblings().len())
    });
    let indexed = replica.trees.committed_summary(&key.at()).expect("readable").is_some();
    let said = *said.lock().expect("no thread panicked");
    (said, versions, indexed)
}

#[test]
fn damaged_record_counts_as_its_index_entry() {
    let deleted = state(&[(1, false, false), (1, false, true)]);
    let live = state(&[(1, false, false), (2, true, true)]);
    assert_eq!(dropped(&deleted, None), (true, None, false));
    assert_eq!(dropped(&live, None), (true, Some(1), true));
    // A damaged header, and a missing record.
    for damage in [repair::damage_header, |_| None] {
        assert_eq!(dropped(&deleted, Some(damage)), (true, None, false));
        // Live values would be left, but they are unknown. So the record stays until it is healed.
        let left = damage(vec![0; 100]).map(|_| 99);
        assert_eq!(dropped(&live, Some(damage)), (true, left, true));
    }
}

proptest! {
    #[test]
    fn collected_state_reads_the_same(history in history()) {
        let before = state(&history);
        let visible = |state: &State| state.visible().map(|(dot, _)| *dot).collect::<Vec<_>>();
        match without_garbage(before.clone(), 0) {
            None => prop_assert!(before.is_absent()),
            Some(after) => {
                prop_assert_eq!(visible(&before), visible(&after));
                prop_assert_eq!(garbage_in(&after), Garbage::default());
                for actor in after.context().actors() {
                    prop_assert!(after.siblings().iter().any(|(dot, _)| dot.actor == *actor));
                    prop_assert_eq!(after.context().highest(actor), before.context().highest(actor));
                }
                // A replica that still has the garbage gives it back. Reads show the same.
                let mut again = after;
                again.merge(before.clone(), Conflict::Siblings);
                prop_assert_eq!(visible(&again), visible(&before));
            }
        }
    }

    #[test]
    fn local_actor_stays_only_with_its_context(history in history(), actor in 1u64..4) {
        let state = state(&history);
        let record = Record { local_actor: Some(Actor(actor, 0)), state: state.encode() };
        if let Some((left, state)) = record_without_garbage(&record, 0).expect("whole") {
            let kept = state.context().actors().any(|kept| *kept == Actor(actor, 0));
            prop_assert_eq!(left.local_actor.is_some(), kept);
        }
    }

    #[test]
    fn garbage_is_found_exactly_where_it_exists(history in history()) {
        let before = state(&history);
        let Garbage { since_ms, leaves_nothing, .. } = garbage_in(&before);
        prop_assert_eq!(since_ms == 0, without_garbage(before.clone(), 0) == Some(before.clone()));
        prop_assert_eq!(leaves_nothing, without_garbage(before.clone(), 0).is_none());
        prop_assert!(since_ms == 0 || since_ms == before.latest_time().wall_ms().max(1));
    }
}

/// The fixtures of format 6 have too few hosts for these entries.
#[test]
fn roles_and_lists_keep_their_stored_bytes() {
    let pinned: [(&[u8], &[u8]); 3] = [
        (b"roles", b"\xa4\x00\x66Keeper\x01\x68Changing\x02\x65Guest\x19\x01\x02\x69Returning"),
        (b"keepers/\x00\x00", b"\xa2\x65nodes\x82\x62n1\x62n2\x69is_closed\xf4"),
        (b"keepers/\x01\x02", b"\xa2\x65nodes\x82\x62n1\x62n2\x69is_closed\xf5"),
    ];
    let roles = [(0, Role::Keeper), (1, Role::Changing), (2, Role::Guest), (258, Role::Returning)];
    let lists = [(0, false), (258, true)];
    let nodes = ["n1", "n2"].map(|id| id.parse().unwrap());
    let Member { storage, table } = Member::new();
    let store = move |tx: &mut Transaction<'_>| {
        table.admit(tx, &[]);
        for (partition, role) in roles {
            table.change(partition, |part| part.rules.load_role(Some(role)));
        }
        drop(table.change_roles(tx, [], |_, _| None));
        for (partition, is_closed) in lists {
            table.change_list(tx, partition, |rules| rules.load_list(nodes.into(), is_closed));
        }
        Box::new(drop) as Done
    };
    storage.submit(Durability::Disk, Box::new(store)).unwrap();
    for (key, value) in pinned {
        assert_eq!(storage.get(Space::Meta, key).unwrap(), Some(Bytes::from_static(value)));
    }
    let table = Member::on(storage).table;
    assert_eq!(table.roles(), roles.into());
    for (partition, is_closed) in lists {
        let list = table.look(partition, |part| part.rules.list().cloned()).unwrap();
        assert_eq!((list.nodes(), list.is_closed()), (&nodes.into(), is_closed));
    }
}

#[test]
fn partition_that_does_not_exist_gets_no_role() {
    let table = Member::new().table;
    let roles = table.roles();
    table.change(70_000, |part| part.rules.load_role(Some(Role::Returning)));
    assert_eq!(table.roles(), roles);
}
