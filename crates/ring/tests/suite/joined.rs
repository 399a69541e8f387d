//! The ring's types in gossip, Merkle trees and canonical bytes.

use dynkv_gossip::{Codec, Payload};
use dynkv_merkle::Tree;
use dynkv_ring::{
    Change, Entry, Founding, FoundingId, History, Member, NodeId, PartitionCount, Position,
};
use dynkv_vclock::Canonical;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::common::{arrivals, entry, history, id};

/// Runs one exchange through bytes, and returns the number of changes on both sides.
fn exchange(opener: &mut History, peer: &mut History) -> usize {
    let mut message = opener.open();
    let mut changes = 0;
    for step in 0..64 {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        assert!(bytes.len() < 19_000, "{}", bytes.len());
        let receiver = if step % 2 == 0 { &mut *peer } else { &mut *opener };
        let reply = receiver.handle(Codec::decode(&mut &bytes[..]).unwrap());
        changes += reply.changes;
        let Some(answer) = reply.answer else { return changes };
        message = answer;
    }
    panic!("the exchange does not end");
}

/// A founding, and `count` entries of 220 bytes.
fn long_history(founding: u64, count: u64) -> History {
    let create = Change::Create(Founding {
        id: FoundingId::new(founding),
        cluster: "test".to_owned(),
        partitions: PartitionCount::default(),
        replicas: 3,
        members: vec![Member::new(id(0))],
    });
    let mut history = history(&[Entry::new(0, id(0), create).unwrap()]);
    for time in 1..=count {
        let change = Change::Other { kind: 300, payload: vec![founding as u8; 200] };
        history.insert(Entry::new(time, id(0), change).unwrap()).unwrap();
    }
    history
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn gossip_merges_histories(own in arrivals(60), other in vec(entry(), 0..60)) {
        let mut here = history(&own);
        let mut there = history(&other);
        let mut union = here.clone();
        union.merge(&there).unwrap();
        let missing = 2 * union.len() - here.len() - there.len();

        prop_assert_eq!(exchange(&mut here, &mut there), missing);
        prop_assert_eq!(&here, &union);
        prop_assert_eq!(&there, &union);
        prop_assert!(there.handle(here.open()).answer.is_none());
    }
}

#[test]
fn long_history_travels_in_short_messages() {
    let mut long = long_history(7, 400);
    let mut empty = History::new();
    assert_eq!(exchange(&mut empty, &mut long), 401);
    assert_eq!(empty, long);
}

#[test]
fn histories_of_two_clusters_stay_apart() {
    assert_eq!(exchange(&mut long_history(7, 100), &mut long_history(8, 100)), 0);
}

#[test]
fn invalid_entry_is_ignored() {
    let mut history = long_history(7, 1);
    let mut set = dynkv_gossip::GrowSet::new();
    set.insert(b"no entry".to_vec()).unwrap();
    assert_eq!(history.handle((None, [0; 16], Some(set.open()))).changes, 0);
    assert_eq!(history, long_history(7, 1));
}

#[test]
fn id_has_the_bytes_of_its_text() {
    let mut bytes = Vec::new();
    id(1).encode(&mut bytes);
    assert_eq!(bytes, b"\x02n1");
    assert_eq!(NodeId::decode(&mut &bytes[..]), Some(id(1)));
    assert_eq!(NodeId::decode(&mut &b"\x02N1"[..]), None);

    let mut canonical = Vec::new();
    id(1).canonical_into(&mut |part| canonical.extend_from_slice(part));
    assert_eq!(canonical, b"\0\0\0\0\0\0\0\x02n1");
}

#[test]
fn span_has_the_positions_of_its_partition() {
    for count in [PartitionCount::MIN, PartitionCount::default(), PartitionCount::MAX] {
        for partition in count.ids() {
            let span = partition.span(count);
            assert_eq!(Position(span.first())..=Position(span.last()), partition.positions(count));
        }
    }
}

#[test]
fn tree_of_a_partition_refuses_another_hash() {
    let count = PartitionCount::new(16).unwrap();
    let mut refused = 0;
    for key in (0..200).map(|number| format!("key {number}")) {
        let position = Position::from(&key);
        let span = position.partition(count).span(count);
        let tree = |entry| Tree::from_entries(span, 0, [entry]);
        assert_eq!(tree(dynkv_merkle::Entry::at(position, "value")).unwrap().len(), 1);
        if let Err(error) = tree(dynkv_merkle::Entry::of(&key, "value")) {
            assert!(error.to_string().contains("`Entry::at`"), "{error}");
            refused += 1;
        }
    }
    // One key in 16 lies in the right span by chance.
    assert!(refused > 170, "{refused}");
}
