//! A history is a set: neither order nor repetition of arrivals matters.

use dynkv_ring::{
    Change, Entry, Founding, FoundingId, History, HistoryError, Member, Membership, PartitionCount,
};
use proptest::prelude::*;

use crate::common::{arrivals, entry, history, id};

/// Everything on which two folds must agree.
fn outcome(history: &History) -> (dynkv_ring::Ring, Vec<String>) {
    let membership = Membership::fold(history);
    let others = vec![
        format!("{:?}", membership.members().collect::<Vec<_>>()),
        format!("{:?}", membership.departed().collect::<Vec<_>>()),
        format!("{:?}", membership.other_entries()),
        format!("{:?}", membership.ignored()),
    ];
    (membership.ring().clone(), others)
}

proptest! {
    #[test]
    fn order_of_arrival_does_not_matter(
        (entries, shuffled) in
            arrivals(40).prop_flat_map(|e| (Just(e.clone()), Just(e).prop_shuffle())),
        split in any::<prop::sample::Index>(),
    ) {
        let expected = history(&entries);
        // One by one in another order, one of them twice.
        let mut one_by_one = history(&shuffled);
        prop_assert!(!one_by_one.insert(shuffled[0].clone()).unwrap());
        prop_assert_eq!(&one_by_one, &expected);
        // In two halves, merged either way.
        let (left, right) = shuffled.split_at(split.index(shuffled.len()));
        let (left, right) = (history(left), history(right));
        let (mut one, mut other) = (left.clone(), right.clone());
        one.merge(&right).unwrap();
        other.merge(&left).unwrap();
        prop_assert_eq!(&one, &expected);
        prop_assert_eq!(&other, &expected);
        prop_assert_eq!(one.digest(), expected.digest());
        prop_assert_eq!(outcome(&one), outcome(&expected));
    }

    #[test]
    fn sending_the_difference_is_enough(
        mine in proptest::collection::vec(entry(), 0..20),
        theirs in proptest::collection::vec(entry(), 0..20),
        shared in proptest::collection::vec(entry(), 0..20),
    ) {
        let mine = history(&[&mine[..], &shared].concat());
        let mut theirs = history(&[&theirs[..], &shared].concat());
        let sent = mine.missing_from(&theirs);
        prop_assert!(sent.entries().all(|entry| mine.contains(entry) && !theirs.contains(entry)));
        let before = theirs.digest();
        prop_assert_eq!(theirs.merge(&sent).unwrap(), sent.len());
        prop_assert_eq!(theirs.digest() == before, sent.is_empty());
        prop_assert!(mine.missing_from(&theirs).is_empty());
        prop_assert_eq!(theirs.merge(&mine).unwrap(), 0);
    }
}

#[test]
fn full_history_takes_all_or_nothing() {
    let entry = |time| Entry::new(time, id(0), Change::Leave(id(1))).unwrap();
    let mut full = History::new();
    for time in 1..History::MAX_ENTRIES as u64 {
        full.insert(entry(time)).unwrap();
    }
    let two = history(&[entry(u64::MAX), entry(u64::MAX - 1)]);
    let before = full.len();
    assert_eq!(full.merge(&two), Err(HistoryError::Full { needed: History::MAX_ENTRIES + 1 }));
    assert_eq!(full.len(), before);
    assert!(full.insert(entry(u64::MAX)).unwrap());
    assert!(matches!(full.insert(entry(0)), Err(HistoryError::Full { .. })));
    // An entry that is in the history needs no room.
    assert!(!full.insert(entry(7)).unwrap());
    assert_eq!(full.merge(&history(&[entry(7)])).unwrap(), 0);
    assert_eq!(full.latest_time(), Some(u64::MAX));
}

#[test]
fn other_founding_is_never_merged() {
    let founded = |number: u8, time| {
        let founding = Founding {
            id: FoundingId::new(number.into()),
            cluster: "shop".into(),
            partitions: PartitionCount::default(),
            replicas: 3,
            members: vec![Member::new(id(0))],
        };
        let join = Change::Join(Member::new(id(number)));
        history(&[
            Entry::new(time, id(0), Change::Create(founding)).unwrap(),
            Entry::new(time + 1, id(0), join).unwrap(),
        ])
    };
    let (one, other) = (founded(1, 5), founded(2, 1));
    let refused =
        HistoryError::OtherFounding { ours: FoundingId::new(1), theirs: FoundingId::new(2) };
    let mut merged = one.clone();
    assert_eq!(merged.merge(&other), Err(refused));
    assert_eq!(merged.insert(other.entries().next().unwrap().clone()), Err(refused));
    assert_eq!(merged, one);
    assert_eq!(merged.founding().unwrap().id, FoundingId::new(1));
    assert_eq!(merged.merge(&one), Ok(0));
    let mut empty = History::new();
    assert_eq!(empty.founding(), None);
    assert_eq!(empty.merge(&other), Ok(2));
}
