//! Sets and maps find and exchange their differences.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_gossip::wire::MapMessage;
use dynkv_gossip::{
    GrowSet, Incarnation, Latest, Limits, NodeState, Payload, Stamp, Versioned, VersionedMap,
};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

/// Reconciles two payloads. Returns the messages.
fn reconcile<P: Payload>(a: &mut P, b: &mut P) -> Vec<P::Message>
where
    P::Message: Clone,
{
    let mut log = vec![a.open()];
    while log.len() < 10_000 {
        let receiver = if log.len() % 2 == 1 { &mut *b } else { &mut *a };
        let Some(answer) = receiver.handle(log.last().unwrap().clone()).answer else { return log };
        log.push(answer);
    }
    panic!("the exchange does not end");
}

/// Opens exchanges without a peer until no change counts as recent.
fn aged<P: Payload>(mut payload: P) -> P {
    for _ in 0..200 {
        payload.open();
    }
    payload
}

fn small(message_bytes_max: usize) -> Limits {
    let mut limits = Limits::default();
    limits.message_bytes_max = message_bytes_max;
    limits
}

fn set(of: &BTreeSet<u32>, limits: Limits) -> GrowSet<u32> {
    let mut set = GrowSet::with_limits(limits);
    for number in of {
        set.insert(*number).unwrap();
    }
    aged(set)
}

fn check_bounds<K, V: Versioned>(message: &MapMessage<K, V, V::Version>, limits: Limits) {
    type Any = MapMessage<(), (), ()>;
    assert!(message.branches.len() <= Any::PARTS_MAX && message.leaves.len() <= Any::PARTS_MAX);
    assert!(message.leaves.iter().all(|leaf| leaf.entries.len() <= Any::LEAF_ENTRIES_MAX));
    assert!(message.wanted.len() <= Any::WANTED_MAX && message.values.len() <= Any::VALUES_MAX);
    let bytes: usize = message.values.iter().map(|(_, value)| value.size_bytes()).sum();
    assert!(bytes <= limits.message_bytes_max || message.values.len() == 1);
}

proptest! {
    #[test]
    fn reconciling_merges_sets(
        common in btree_set(any::<u32>(), 0..400),
        only_a in btree_set(any::<u32>(), 0..60),
        only_b in btree_set(any::<u32>(), 0..60),
        bytes_max in 1..500usize,
    ) {
        let [of_a, of_b] = [only_a, only_b].map(|only| &only | &common);
        let limits = small(bytes_max);
        let (mut a, mut b) = (set(&of_a, limits), set(&of_b, limits));
        // Several exchanges, in case too many parts differ for one message.
        for _ in 0..3 {
            for message in reconcile(&mut a, &mut b) {
                check_bounds(&message, limits);
            }
        }
        let union: BTreeSet<u32> = &of_a | &of_b;
        prop_assert_eq!(&a, &b);
        prop_assert_eq!(a.iter().copied().collect::<BTreeSet<_>>(), union.clone());
        prop_assert_eq!(b.iter().copied().collect::<BTreeSet<_>>(), union);
        prop_assert_eq!(reconcile(&mut a, &mut b).len(), 1);
    }

    #[test]
    fn greatest_version_wins_in_a_map(
        of_a in vec((0..200u16, 0..50u64), 0..150),
        of_b in vec((0..200u16, 0..50u64), 0..150),
    ) {
        let map = |of: &[(u16, u64)]| {
            let mut map = VersionedMap::new();
            for (key, version) in of {
                let value = format!("{key} {version}");
                map.insert(*key, Latest { version: *version, value }).unwrap();
            }
            map
        };
        let mut expected = BTreeMap::<u16, u64>::new();
        for (key, version) in of_a.iter().chain(&of_b) {
            let known = expected.entry(*key).or_default();
            *known = (*version).max(*known);
        }
        let (mut a, mut b) = (map(&of_a), map(&of_b));
        reconcile(&mut a, &mut b);
        prop_assert_eq!(&a, &b);
        for map in [&a, &b] {
            let entries: BTreeMap<_, _> =
                map.iter().map(|(key, latest)| (*key, latest.version)).collect();
            prop_assert_eq!(&entries, &expected);
            for (key, latest) in map.iter() {
                prop_assert_eq!(&latest.value, &format!("{} {}", key, latest.version));
            }
        }
    }

    #[test]
    fn only_the_difference_is_sent(common in btree_set(any::<u32>(), 500..2_000), new: u32) {
        let mut a = set(&common, Limits::default());
        let mut b = a.clone();
        prop_assume!(b.insert(new).unwrap());
        for [one, two] in [[a.clone(), b.clone()], [b.clone(), a.clone()]] {
            let (mut one, mut two) = (aged(one), aged(two));
            let log = reconcile(&mut one, &mut two);
            prop_assert!(log.len() <= 7);
            let total = |count: fn(&MapMessage<_, _, ()>) -> usize| -> usize {
                log.iter().map(count).sum()
            };
            prop_assert_eq!(total(|message| message.values.len()), 1);
            prop_assert!(total(|message| message.branches.len()) <= 1 + 3 * 16);
            let listed =
                total(|message| message.leaves.iter().map(|leaf| leaf.entries.len()).sum());
            prop_assert!(listed <= 16);
            prop_assert_eq!(&one, &two);
        }
        // A recent change is sent unasked.
        prop_assert_eq!(reconcile(&mut b.clone(), &mut a.clone()).len(), 1);
        prop_assert_eq!(reconcile(&mut a, &mut b).len(), 2);
        prop_assert!(a.contains(&new));
    }

    #[test]
    fn states_merge_in_any_order(
        states in vec(state(), 1..8),
        order in vec(any::<prop::sample::Index>(), 0..20),
    ) {
        let merged = |of: &mut dyn Iterator<Item = &NodeState>| {
            of.cloned().reduce(|mut a, b| { a.merge(b); a }).unwrap()
        };
        let expected = merged(&mut states.iter());
        prop_assert_eq!(&merged(&mut states.iter().rev()), &expected);
        let mut again = expected.clone();
        for index in &order {
            again.merge(index.get(&states).clone());
        }
        prop_assert_eq!(&again, &expected);
        // A merged state is at least as new as both sides.
        for one in &states {
            prop_assert!(one.stamp <= expected.stamp);
            // A state with an equal version is equal.
            prop_assert!(one.stamp != expected.stamp || one == &expected);
        }
    }
}

/// Few incarnations and versions; equal versions have equal bytes.
fn state() -> impl Strategy<Value = NodeState> {
    let incarnation = || (0..2u64, 0..2u64).prop_map(|(boot, nonce)| Incarnation { boot, nonce });
    (incarnation(), 0..4u64, prop::option::of(incarnation()), any::<bool>()).prop_map(
        |(incarnation, version, rejects, suspected)| {
            let bytes = format!("{incarnation} {version}").into_bytes();
            NodeState { stamp: Stamp { incarnation, version, rejects, suspected }, bytes }
        },
    )
}

#[test]
fn large_elements_are_sent_alone() {
    let limits = small(1_000);
    let mut a: GrowSet<Vec<u8>> = GrowSet::with_limits(limits);
    let mut b = GrowSet::with_limits(limits);
    for byte in 0..20 {
        a.insert(vec![byte; 5_000]).unwrap();
    }
    let log = reconcile(&mut a, &mut b);
    assert!(log.iter().all(|message| message.values.len() <= 1));
    assert_eq!(b.len(), 20);
}

#[test]
fn exchange_with_a_full_set_ends() {
    // Five values fit into a message, so a refusal does not include all values.
    let mut limits = small(20);
    limits.entries_max = 100;
    let numbers = |range: std::ops::Range<u32>| range.collect::<BTreeSet<u32>>();
    let mut a = set(&numbers(0..100), limits);
    let mut b = set(&numbers(50..150), limits);
    assert!(reconcile(&mut a, &mut b).len() < 100);
    assert_eq!((a.len(), b.len()), (100, 100));
    assert!(a.refused() + b.refused() > 0);
    let error = a.insert(1_000).unwrap_err();
    assert!(error.to_string().contains("100"), "{error}");
    assert!(!a.insert(7).unwrap(), "an existing element needs no room");

    // A set with room gets all elements, whatever the others refuse.
    let mut c = set(&numbers(200..250), Limits::default());
    for _ in 0..5 {
        reconcile(&mut c, &mut a);
        reconcile(&mut b, &mut c);
    }
    assert_eq!(c.len(), 200);
}

#[test]
fn elements_under_a_wrong_digest_are_refused() {
    let mut set: GrowSet<u32> = GrowSet::new();
    let mut hostile: GrowSet<u32> = GrowSet::new();
    hostile.insert(1).unwrap();
    let mut forged = reconcile(&mut set.clone(), &mut hostile).pop().unwrap();
    assert_eq!(forged.values.len(), 1);
    forged.values[0].1 = 2.into();
    assert_eq!(set.handle(forged).changes, 0);
    assert!(set.is_empty() && set.refused() == 1);
}

#[test]
fn tuples_reconcile_each_part() {
    let sets = |a: u32, b: u32| {
        let one = |number| set(&BTreeSet::from([number]), Limits::default());
        (one(a), one(b), one(7), ())
    };
    let (mut a, mut b) = (sets(1, 1), sets(1, 2));
    let log = reconcile(&mut a, &mut b);
    assert_eq!(a, b);
    assert_eq!((a.0.len(), a.1.len(), a.2.len()), (1, 2, 1));
    // After the opening, messages only have the part that differs.
    assert!(
        log[1..]
            .iter()
            .all(|message| message.0.is_none() && message.2.is_none() && message.3.is_none())
    );
}

#[test]
fn one_difference_takes_few_messages() {
    let numbers: BTreeSet<u32> = (0..99_999).collect();
    let mut a = set(&numbers, Limits::default());
    let mut b = a.clone();
    a.insert(1_000_000).unwrap();
    let log = reconcile(&mut a, &mut b);
    assert!(log.len() <= 8, "{}", log.len());
    assert_eq!(a, b);
}

#[test]
fn old_value_is_answered_with_the_newer() {
    let map = |version| {
        let mut map = VersionedMap::new();
        map.insert(1u8, Latest { version, value: 0u8 }).unwrap();
        map
    };
    let (mut old, mut new) = (map(1), aged(map(2)));
    let log = reconcile(&mut old, &mut new);
    assert_eq!(log[1].values, [(1, Latest { version: 2, value: 0 })]);
    assert_eq!(old, new);
}

#[test]
fn keys_with_equal_hashes_are_not_confused() {
    #[derive(Clone, PartialEq, Eq)]
    struct Key(u8);

    impl std::hash::Hash for Key {
        fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
            0u8.hash(state);
        }
    }

    let mut map = VersionedMap::new();
    map.insert(Key(1), Latest { version: 1, value: 1u8 }).unwrap();
    assert!(map.insert(Key(2), Latest { version: 2, value: 2 }).is_err());
    assert_eq!(map.get(&Key(1)).unwrap().value, 1);
    assert!(map.get(&Key(2)).is_none());
}
