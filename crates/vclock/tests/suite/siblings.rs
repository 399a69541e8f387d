//! `Siblings` on arbitrary states, reachable or not; see `histories` for whole runs.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_vclock::{CausalContext, Dot, PutError, Siblings};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use crate::{context_of, dot, dots, expand};

type State = Siblings<u8, Dot<u8>>;

/// Any context with any part of it live. Each value is its own dot.
fn state() -> impl Strategy<Value = State> {
    (dots(), dots()).prop_map(|(seen, live)| {
        let live: BTreeSet<_> = seen.intersection(&live).copied().collect();
        Siblings::from_parts(context_of(&seen), live.into_iter().map(|dot| (dot, dot)))
    })
}

fn live<V>(state: &Siblings<u8, V>) -> BTreeSet<Dot<u8>> {
    state.iter().map(|(dot, _)| *dot).collect()
}

fn merged(mut a: State, b: &State) -> State {
    a.merge(b.clone());
    a
}

proptest! {
    #[test]
    fn merge_keeps_shared_and_unseen_values(a in state(), b in state()) {
        let (seen_a, seen_b) = (expand(a.context()), expand(b.context()));
        let both = live(&a).intersection(&live(&b)).copied().collect::<BTreeSet<_>>();
        let expected: BTreeSet<_> = both
            .into_iter()
            .chain(live(&a).difference(&seen_b).copied())
            .chain(live(&b).difference(&seen_a).copied())
            .collect();
        let mut result = a.clone();
        let changed = result.merge(b);
        prop_assert_eq!(live(&result), expected);
        prop_assert_eq!(expand(result.context()), seen_a.union(&seen_b).copied().collect());
        prop_assert_eq!(changed, result != a);
        for (dot, value) in &result {
            prop_assert_eq!(dot, value);
        }
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent(a in state(), b in state(), c in state()) {
        let ab = merged(a.clone(), &b);
        prop_assert_eq!(&ab, &merged(b.clone(), &a));
        prop_assert_eq!(merged(ab.clone(), &c), merged(a.clone(), &merged(b.clone(), &c)));
        prop_assert_eq!(&merged(a.clone(), &a), &a);
        prop_assert_eq!(&merged(ab.clone(), &b), &ab);
    }

    #[test]
    fn put_replaces_exactly_the_values_in_its_context(
        state in state(), context in dots(), actor in 0..5u8,
    ) {
        let context = context_of(&context);
        let mut after = state.clone().map(|dot, _| Some(*dot));
        let written = after.put(actor, &context, None).unwrap();

        let counter = 1 + state.context().highest(&actor).max(context.highest(&actor));
        prop_assert_eq!(written.dot, Dot::new(actor, counter));
        let mut expected = live(&state);
        expected.retain(|dot| !context.contains(dot));
        expected.insert(written.dot);
        prop_assert_eq!(live(&after), expected);
        prop_assert_eq!(after.get(&written.dot), Some(&None));

        let mut own = expand(&context);
        own.insert(written.dot);
        prop_assert_eq!(expand(&written.context), own.clone());
        own.extend(expand(state.context()));
        prop_assert_eq!(expand(after.context()), own);
    }

    #[test]
    fn discard_drops_the_values_in_its_context(state in state(), context in dots()) {
        let mut after = state.clone();
        let changed = after.discard(&context_of(&context));
        prop_assert_eq!(live(&after), live(&state).difference(&context).copied().collect());
        let seen = expand(state.context()).union(&context).copied().collect();
        prop_assert_eq!(expand(after.context()), seen);
        prop_assert_eq!(changed, after != state);
    }

    #[test]
    fn other_replicas_drop_what_retain_dropped(state in state(), kept in dot()) {
        let mut after = state.clone();
        after.retain(|dot, _| *dot <= kept);
        prop_assert_eq!(after.context(), state.context());
        prop_assert!(after.iter().all(|(dot, _)| *dot <= kept));
        prop_assert_eq!(after.len(), state.iter().filter(|(dot, _)| **dot <= kept).count());
        let mut elsewhere = state.clone();
        prop_assert_eq!(elsewhere.merge(after.clone()), after != state);
        prop_assert_eq!(elsewhere, after);
    }

    #[test]
    fn from_parts_normalizes(
        context in dots(),
        entries in vec(((0..4u8, 0..9u64).prop_map(Dot::from), any::<u32>()), 0..12),
    ) {
        let mut first = BTreeMap::new();
        for &(dot, value) in entries.iter().filter(|(dot, _)| dot.counter > 0) {
            first.entry(dot).or_insert(value);
        }
        let state = Siblings::from_parts(context_of(&context), entries);
        prop_assert!(state.iter().eq(&first));
        for (dot, value) in &first {
            prop_assert_eq!(state.get(dot), Some(value));
        }
        let mut seen = context;
        seen.extend(first.into_keys());
        prop_assert_eq!(expand(state.context()), seen);

        let (context, entries) = state.clone().into_parts();
        prop_assert_eq!(Siblings::from_parts(context, entries), state);
    }

    #[test]
    fn compaction_keeps_actors_with_values(state in state(), pinned in 0..5u8) {
        let mut after = state.clone();
        let forgotten = after.compact_with(|actor| *actor == pinned);
        let (before, after_context) = (state.context(), after.context());
        prop_assert_eq!(live(&after), live(&state));
        for actor in before.actors() {
            let stays = *actor == pinned || state.iter().any(|(dot, _)| dot.actor == *actor);
            prop_assert_eq!(forgotten.contains(actor), !stays);
            let highest = if stays { before.highest(actor) } else { 0 };
            prop_assert_eq!(after_context.highest(actor), highest);
        }
        prop_assert!(after_context <= before);
        after.compact();
        let has_value = |actor: &u8| after.iter().any(|(dot, _)| dot.actor == *actor);
        prop_assert!(after.context().actors().all(has_value));
    }

    #[test]
    fn clash_is_the_least_dot_with_two_values(
        (mine, yours) in (btree_map(dot(), 0..3u8, 0..12), btree_map(dot(), 0..3u8, 0..12)),
    ) {
        let state = |live: &BTreeMap<_, _>| {
            Siblings::from_parts(CausalContext::new(), live.clone())
        };
        let expected = mine.iter().find(|(dot, value)| {
            yours.get(*dot).is_some_and(|theirs| theirs != *value)
        });
        let expected = expected.map(|(dot, _)| *dot);
        prop_assert_eq!(state(&mine).clash(&state(&yours)), expected);
        prop_assert_eq!(state(&yours).clash(&state(&mine)), expected);
    }

    /// The safe use of compaction: all copies are equal, and all are compacted alike.
    #[test]
    fn equal_replicas_stay_equal_after_compaction(state in state()) {
        let (mut x, mut y) = (state.clone(), state);
        x.compact();
        y.compact();
        prop_assert_eq!(&x, &y);
        let read = x.context().clone();
        let dot = x.put(9, &read, Dot::new(9, 1)).unwrap().dot;
        y.merge(x.clone());
        prop_assert_eq!(&x, &y);
        prop_assert_eq!(live(&y), BTreeSet::from([dot]));
    }
}

#[test]
fn only_a_new_actor_survives_a_wiped_disk() {
    let nothing = CausalContext::new();
    let mut neighbour = Siblings::new();
    let first = neighbour.put("old", &nothing, 1).unwrap();
    neighbour.put("old", &first.context, 2).unwrap();

    for (actor, expected) in [("old", &[2][..]), ("new", &[3, 2])] {
        let mut wiped = Siblings::new();
        wiped.put(actor, &nothing, 3).unwrap();
        assert_eq!(neighbour.clash(&wiped), None);
        wiped.merge(neighbour.clone());
        assert_eq!(Vec::from_iter(wiped.into_values()), expected);
    }
}

#[test]
fn exhausted_counter_changes_nothing() {
    let mut state = Siblings::new();
    state.put("a", &CausalContext::new(), 1).unwrap();
    let before = state.clone();

    let ahead = CausalContext::from_parts([("a", 1)], [Dot::new("a", u64::MAX)]);
    assert_eq!(state.put("a", &ahead, 2), Err(PutError::CounterExhausted));
    assert_eq!(state, before);

    assert_eq!(state.put("b", &ahead, 2).unwrap().dot, Dot::new("b", 1));
    let before = state.clone();
    assert_eq!(state.put("a", &CausalContext::new(), 3), Err(PutError::CounterExhausted));
    assert_eq!(state, before);
}

#[test]
fn store_behind_its_readers_mints_no_dot_twice() {
    let mut full = Siblings::new();
    for n in 0..3 {
        full.put("a", &CausalContext::new(), n).unwrap();
    }
    let mut behind = Siblings::new();
    assert_eq!(behind.put("a", full.context(), 9).unwrap().dot, Dot::new("a", 4));
}

#[test]
fn iterators_agree() {
    let mut state = Siblings::new();
    for actor in ["b", "a", "c"] {
        state.put(actor, &CausalContext::new(), actor).unwrap();
    }
    assert!(state.values().eq(&["a", "b", "c"]));
    assert_eq!(state.iter().len(), 3);
    assert!(state.iter().rev().map(|(dot, _)| dot.actor).eq(["c", "b", "a"]));
    assert!((&state).into_iter().map(|(dot, _)| *dot).eq(["a", "b", "c"].map(|a| Dot::new(a, 1))));
    assert!(state.clone().into_iter().map(|(_, value)| value).eq(["a", "b", "c"]));
    assert!(state.into_values().eq(["a", "b", "c"]));
}
