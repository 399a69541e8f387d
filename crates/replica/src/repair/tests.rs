//! Tests of records, digests and trees on a store in memory.

use std::{ops::ControlFlow, sync::Mutex};

use dynkv_merkle::{Rebuild, Span};
use dynkv_proto::{Actor, Marks, PutId, State, Version, value_hash};
use dynkv_ring::PartitionCount;
use dynkv_state::{Facts, Operation, Put};
use dynkv_store::MemoryStorage;
use dynkv_vclock::{CausalContext, HybridTime};
use proptest::prelude::*;

use crate::{
    ToWrite,
    env::Env,
    partitions::Partitions,
    record::Place,
    repair::*,
    trees::index::{Index, ReadAhead, index_key, place_of},
};

pub(crate) fn replica() -> Arc<Replica> {
    replica_with(Env::fixed(5))
}

pub(crate) fn replica_with(env: Env) -> Arc<Replica> {
    let storage = Arc::new(MemoryStorage::default());
    let partitions = Partitions::alone(storage.clone());
    Replica::load(storage, partitions, Arc::new(env), 1000).expect("an empty store")
}

pub(crate) fn key(name: u8) -> Key {
    Key::new("b".into(), vec![name].into(), PartitionCount::MIN)
}

pub(crate) fn version(value: &[u8]) -> Version {
    Version {
        time: HybridTime::from_u64(1),
        put_id: PutId(u128::from(value[0])),
        tombstone: false,
        content_type: String::new(),
        meta: Default::default(),
        hash: value_hash(value),
        value: Bytes::copy_from_slice(value),
    }
}

/// A state with one version of each of these actors.
pub(crate) fn state(actors: &[u8]) -> Incoming {
    let mut state = State::default();
    for actor in actors {
        let value = version(&[*actor, 1, 2, 3]);
        let actor = Actor(u64::from(*actor) + 1000, 0);
        state.put(actor, &CausalContext::new(), value, Conflict::Siblings).expect("a new actor");
    }
    Incoming::verify(state.encode(), Marks::default()).expect("just made")
}

/// Returns the outcome that `begin` reports. A store in memory reports it at once.
fn outcome<T: Send + 'static>(
    begin: impl FnOnce(Box<dyn FnOnce(Result<T, MergeError>) + Send>) -> Result<(), StorageError>,
) -> Result<T, MergeError> {
    let told = Arc::new(Mutex::new(None));
    let tell = told.clone();
    begin(Box::new(move |outcome| *tell.lock().expect("no thread panicked") = Some(outcome)))?;
    let outcome = told.lock().expect("no thread panicked").take();
    outcome.expect("this store is done when it returns")
}

pub(crate) fn merge(
    replica: &Arc<Replica>,
    key: &Key,
    incoming: Incoming,
) -> Result<(), MergeError> {
    outcome(|done| {
        replica.submit_merge(
            key,
            incoming,
            Conflict::Siblings,
            Durability::Memory,
            dynkv_store::Purpose::NewValue,
            done,
        )
    })
    .map(drop)
}

fn merge_checked(
    replica: &Arc<Replica>,
    key: &Key,
    incoming: Option<Incoming>,
) -> Result<Option<Bytes>, MergeError> {
    outcome(|done| replica.merge_checked(key, incoming, Conflict::Siblings, done))
}

fn heal(
    replica: &Arc<Replica>,
    key: &Key,
    healthy: Incoming,
    all_answered: bool,
) -> Result<bool, MergeError> {
    outcome(|done| replica.heal(key, healthy, all_answered, Conflict::Siblings, done))
}

fn write_version(
    replica: &Arc<Replica>,
    key: &Key,
    context: CausalContext<Actor>,
    id: u128,
) -> bool {
    let put = Put::new(Version::new(PutId(id << 64), "minted"), context);
    let request = ToWrite::new(Operation::Put(put), Facts::at(0));
    let mut pending = replica
        .write_version(key, Place::Home, request, Durability::Memory)
        .expect("the store takes writes");
    matches!(pending.version.try_recv(), Ok(Ok(_)))
}

/// Changes a stored value without updating what depends on it.
pub(crate) fn tamper(
    replica: &Replica,
    space: Space,
    at: Bytes,
    change: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>,
) {
    let before = replica.storage.get(space, &at).expect("readable").unwrap_or_default();
    let after = change(before.to_vec()).map(Bytes::from);
    let apply: Apply = Box::new(move |tx| {
        match after {
            Some(after) => tx.put(space, at, after),
            None => tx.delete(space, at),
        }
        Box::new(drop)
    });
    replica.storage.submit(Durability::Memory, apply).expect("the store takes writes");
}

fn flip(at_from_end: usize) -> impl FnOnce(Vec<u8>) -> Option<Vec<u8>> {
    move |mut bytes| {
        let at = bytes.len() - at_from_end;
        bytes[at] ^= 1;
        Some(bytes)
    }
}

pub(crate) fn damage_header(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    bytes[20] ^= 1;
    Some(bytes)
}

/// Checks that the digest index matches the records exactly.
pub(crate) fn assert_index_matches(replica: &Replica) {
    let mut records = Vec::new();
    let mut add = |at: Bytes, record: Bytes| {
        let digest = Record::decode(record).and_then(|record| record.digest()).expect("intact");
        let at = RecordAt { position: dynkv_ring::Position::of("b", &at[4..]), record: at };
        records.push((place_of(&at), digest));
        ControlFlow::Continue(())
    };
    replica.storage.scan(Space::Records, b"", b"", &mut add).expect("readable");
    for (place, digest) in &records {
        assert_eq!(ReadAhead::new(&*replica.storage).digest_at(*place), Ok(Some(*digest)));
    }
    let mut entries = 0;
    let mut count = |_, _| {
        entries += 1;
        ControlFlow::Continue(())
    };
    replica.storage.scan(Space::Digests, b"", b"", &mut count).expect("readable");
    assert_eq!(entries, records.len());
}

#[derive(Clone, Debug)]
enum Action {
    Merge(u8, Vec<u8>),
    MergeChecked(u8, Vec<u8>),
    Write(u8, bool),
    /// Damages or removes the index entry, then lets a check of the record correct it.
    DamageIndex(u8, Option<u8>),
}

fn action() -> impl Strategy<Value = Action> {
    let actors = || prop::collection::vec(0u8..6, 1..3);
    prop_oneof![
        4 => (0u8..5, actors()).prop_map(|(key, actors)| Action::Merge(key, actors)),
        2 => (0u8..5, actors()).prop_map(|(key, actors)| Action::MergeChecked(key, actors)),
        4 => (0u8..5, any::<bool>()).prop_map(|(key, reads)| Action::Write(key, reads)),
        1 => (0u8..5, any::<Option<u8>>()).prop_map(|(key, digest)| Action::DamageIndex(key, digest)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn records_digests_and_trees_match(actions in prop::collection::vec(action(), 1..40)) {
        let replica = replica();
        replica.trees.hold_all();
        for (count, action) in (1..).zip(actions) {
            match action {
                Action::Merge(name, actors) => merge(&replica, &key(name), state(&actors)).unwrap(),
                Action::MergeChecked(name, actors) => {
                    let merged = merge_checked(&replica, &key(name), Some(state(&actors))).unwrap();
                    prop_assert_eq!(merged, replica.read(&key(name)).unwrap().map(|record| record.state));
                }
                Action::Write(name, reads) => {
                    let read = replica.read(&key(name)).unwrap().filter(|_| reads);
                    let context = read.map_or_else(CausalContext::new, |record| {
                        record.decode_state().unwrap().context().clone()
                    });
                    prop_assert!(write_version(&replica, &key(name), context, count));
                }
                Action::DamageIndex(name, digest) => {
                    let key = key(name);
                    if let Some(record) = replica.read(&key).unwrap() {
                        let entry = index_key(place_of(&key.at()), &key.record);
                        tamper(&replica, Space::Digests, entry, |_| digest.map(|digest| vec![digest; 24]));
                        prop_assert_eq!(merge_checked(&replica, &key, None).unwrap(), Some(record.state));
                        replica.trees.hold_all();
                    }
                }
            }
        }
        assert_index_matches(&replica);
        let mut rebuild = Rebuild::new(Span::ALL, 0);
        rebuild.read(&Index(&*replica.storage), 1000).unwrap();
        let tree = replica.trees.ready(0).unwrap();
        prop_assert_eq!(tree.root(), rebuild.finish().unwrap().root());
    }
}

#[test]
fn damaged_value_is_repaired_from_healthy_state() {
    let (replica, key) = (replica(), key(1));
    assert!(write_version(&replica, &key, CausalContext::new(), 1));
    merge(&replica, &key, state(&[1, 2])).unwrap();
    let whole = replica.read(&key).unwrap().unwrap();
    // The last value is that of actor 2. This node's own version lies before it.
    tamper(&replica, Space::Records, key.record.clone(), flip(1));
    assert!(matches!(replica.read_intact(&key), Err(StorageError::Damaged { .. })));
    assert_eq!(replica.damaged.all(), std::slice::from_ref(&key.record));
    // A new version is refused, because it would carry the damaged value to the other replicas.
    assert!(!write_version(&replica, &key, CausalContext::new(), 2));

    assert_eq!(heal(&replica, &key, state(&[1]), true), Ok(false), "no replica has the value");
    assert!(replica.read_intact(&key).is_err());
    assert_eq!(heal(&replica, &key, state(&[2]), false), Ok(true));
    assert_eq!(replica.read_intact(&key), Ok(Some(whole)), "with its local actor");
    assert_index_matches(&replica);
}

#[test]
fn merging_equal_state_repairs_damaged_value() {
    let (replica, key) = (replica(), key(1));
    merge(&replica, &key, state(&[1])).unwrap();
    tamper(&replica, Space::Records, key.record.clone(), flip(1));
    merge(&replica, &key, state(&[1])).unwrap();
    assert!(replica.read_intact(&key).is_ok());
    assert_eq!(replica.metrics.records_healed.get(), 1);
}

#[test]
fn damaged_header_needs_answers_of_all_homes() {
    for gone in [false, true] {
        let (replica, key) = (replica(), key(1));
        assert!(write_version(&replica, &key, CausalContext::new(), 1));
        let change = move |bytes| if gone { None } else { damage_header(bytes) };
        tamper(&replica, Space::Records, key.record.clone(), change);
        assert!(matches!(
            merge_checked(&replica, &key, Some(state(&[1]))),
            Err(MergeError::Storage(StorageError::Damaged { .. }))
        ));
        assert_eq!(replica.damaged.all(), std::slice::from_ref(&key.record));
        assert_eq!(heal(&replica, &key, state(&[1]), false), Ok(false));
        assert_eq!(heal(&replica, &key, state(&[1, 2]), true), Ok(true));
        let healed = replica.read_intact(&key).unwrap().unwrap();
        assert_eq!((healed.local_actor, healed.state), (None, state(&[1, 2]).bytes));
        assert_index_matches(&replica);
        // A write in the meantime is not lost.
        merge(&replica, &key, state(&[3])).unwrap();
        assert_eq!(heal(&replica, &key, state(&[1]), true), Ok(true));
        assert_eq!(
            replica.read_intact(&key).unwrap().unwrap().decode_state().unwrap().siblings().len(),
            3
        );
    }
}

/// States with a further field, with a further field in their version, and with a further flag.
fn newer_states() -> [Bytes; 3] {
    fn array(value: &mut ciborium::Value) -> &mut Vec<ciborium::Value> {
        value.as_array_mut().unwrap()
    }
    [0, 1, 2].map(|case| {
        let bytes = state(&[1]).bytes;
        let mut rest = &bytes[4..];
        let mut header = ciborium::from_reader(&mut rest).unwrap();
        let version = array(&mut array(&mut array(&mut header)[1])[0]);
        match case {
            0 => array(&mut header).push(7.into()),
            1 => version.push(7.into()),
            _ => version[4] = 2.into(),
        }
        let mut out = Vec::new();
        ciborium::into_writer(&header, &mut out).unwrap();
        [&(out.len() as u32).to_be_bytes()[..], &out, rest].concat().into()
    })
}

#[test]
fn state_of_a_newer_version_is_not_accepted() {
    for state in newer_states() {
        let refused = Incoming::verify(state, Marks::default());
        assert!(matches!(refused, Err(dynkv_proto::DecodeError::Newer { .. })), "{refused:?}");
    }
}

#[test]
fn record_of_a_newer_version_is_never_changed() {
    let records = newer_states().map(|state| Record { local_actor: None, state }.encode());
    for newer in records.into_iter().chain([Bytes::from_static(b"\x02another layout")]) {
        let (replica, key, stored) = (replica(), key(1), newer.clone());
        merge(&replica, &key, state(&[1])).unwrap();
        tamper(&replica, Space::Records, key.record.clone(), move |_| Some(stored.to_vec()));
        assert!(matches!(replica.read_intact(&key), Err(StorageError::Newer { .. })));
        assert!(!write_version(&replica, &key, CausalContext::new(), 2));
        assert!(merge(&replica, &key, state(&[2])).is_err());
        assert!(heal(&replica, &key, state(&[1]), true).is_err());
        assert_eq!(replica.storage.get(Space::Records, &key.record), Ok(Some(newer)));
    }
}
