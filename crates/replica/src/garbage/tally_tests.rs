//! Tallies under the removals of clients, and under rounds.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_proto::{ContextToken, MapRead};
use dynkv_ring::Position;
use dynkv_state::*;
use dynkv_vclock::{HybridTime, Siblings};
use proptest::prelude::*;

use crate::{garbage::record_without_garbage, record::Record};

const FIELDS: [&str; 2] = ["x", "y"];

fn add(state: &mut State, actor: Actor, (field, amount): (&str, i64), expiry: (MapExpiry, u64)) {
    let mut change = Change::new(ChangeId::new(0, 0), Delivery::Once).increment(field, amount);
    let mut facts = Facts::at(expiry.1);
    change.expiry = expiry.0;
    facts.merged = Merged::Majority;
    state.write(&Operation::Change(change), &facts, actor).unwrap();
}

fn remove(state: &mut State, read: &State, field: &str) {
    let live =
        read.visible().map(|(dot, it)| (dot.actor, dot.counter, it.field().unwrap().clone()));
    let token = ContextToken::new(Position(0), read.context().clone(), HybridTime::MIN, None);
    let read = MapRead { token, live: live.collect() };
    let covered = read.replacing(&[field.into()].into()).within(&read.token.context, state);
    state.merge(Siblings::from_parts(covered, []).into(), Conflict::Siblings);
}

fn merged<'a>(states: impl IntoIterator<Item = &'a State>) -> State {
    let mut all = State::default();
    for state in states {
        all.merge(state.clone(), Conflict::Siblings);
    }
    all
}

fn sum(state: &State, field: &str, now_ms: u64) -> i128 {
    let elements: Vec<_> = state.visible_at(now_ms).filter_map(|(_, it)| Element::of(it)).collect();
    Field::collect(&elements).get(field).and_then(Field::sum).unwrap_or(0)
}

/// A state, and the numbers of the additions that it has heard of.
#[derive(Clone, Default)]
struct Heard(State, BTreeSet<usize>);

proptest! {
    /// Removals and deletes use any earlier read. Nodes restart, and rounds collect garbage.
    #[test]
    fn quantities_are_what_was_added_and_not_read_by_a_removal(
        steps in prop::collection::vec((0..12_u8, 0..3_usize, 0..2_usize, any::<usize>()), 0..80),
    ) {
        let (mut copies, mut reads) = (<[Heard; 3]>::default(), vec![Heard::default()]);
        let mut actors = [0, 1, 2].map(|node| Actor(node, 0));
        let (mut added, mut removed) = (Vec::new(), BTreeSet::new());
        for (step, (kind, node, field, pick)) in (1..).zip(steps) {
            let (field, read) = (FIELDS[field], reads[pick % reads.len()].clone());
            let Heard(state, heard) = &mut copies[node];
            match kind {
                0..4 => {
                    let amount = [1, 2, 700, -1, -5][pick % 5];
                    add(state, actors[node], (field, amount), (MapExpiry::Kept, 0));
                    heard.insert(added.len());
                    added.push((field, amount));
                }
                4 | 5 => reads.push(copies[node].clone()),
                6 => {
                    remove(state, &read.0, field);
                    removed.extend(read.1.into_iter().filter(|number| added[*number].0 == field));
                }
                7 => {
                    let empty = Element { field: String::new(), value: None, amount: 0 };
                    let mut tombstone = empty.to_version(HybridTime::MIN, PutId(0));
                    (tombstone.tombstone, tombstone.meta) = (true, BTreeMap::new());
                    let actor = Actor(9, step);
                    state.put(actor, read.0.context(), tombstone, Conflict::Siblings).unwrap();
                    removed.extend(read.1);
                }
                8 | 9 => {
                    let Heard(other, also) = copies[pick % 3].clone();
                    copies[node].0.merge(other, Conflict::Siblings);
                    copies[node].1.extend(also);
                }
                10 => actors[node].1 = step,
                _ => {
                    let state = merged(copies.iter().map(|copy| &copy.0)).encode();
                    for (copy, actor) in copies.iter_mut().zip(&mut actors) {
                        let record = Record { local_actor: Some(*actor), state: state.clone() };
                        let (record, state) = record_without_garbage(&record, 0).unwrap().unzip();
                        *copy = Heard(state.unwrap_or_default(), (0..added.len()).collect());
                        *actor = record.and_then(|it| it.local_actor).unwrap_or(Actor(actor.0, step));
                    }
                }
            }
        }
        let [a, b, c] = copies.map(|copy| copy.0);
        let all = merged([&a, &b, &c]);
        prop_assert_eq!(&all, &merged([&c, &merged([&b, &a])]));
        prop_assert!(all.is_intact() && all.clash(&a).is_none());
        for field in FIELDS {
            let due = added.iter().enumerate().filter(|(at, it)| it.0 == field && !removed.contains(at));
            prop_assert_eq!(sum(&all, field, 0), due.map(|(_, it)| i128::from(it.1)).sum::<i128>());
        }
    }

    /// Additions and touches happen at any replica, which has not always heard of the others.
    #[test]
    fn merges_keep_the_latest_expiry_and_converge(
        steps in prop::collection::vec((0..3_u8, 0..3_usize, 1..100_u64), 0..40),
    ) {
        let (mut copies, mut total) = (<[State; 3]>::default(), 0);
        for (kind, node, number) in steps {
            match kind {
                0 => {
                    let expiry = (MapExpiry::Sliding(number), 0);
                    add(&mut copies[node], Actor(node as u64, 0), ("x", 1), expiry);
                    total += 1;
                }
                1 => _ = copies[node].touch(0, number, false),
                _ => copies[node] = merged([&copies[node], &copies[number as usize % 3]]),
            }
        }
        let all = merged(&copies);
        prop_assert_eq!((sum(&all, "x", 0), &all), (total, &merged(copies.iter().rev())));
        for (copy, now_ms) in copies.iter().flat_map(|copy| (0..100).map(move |ms| (copy, ms))) {
            prop_assert!(sum(&all, "x", now_ms) >= sum(copy, "x", now_ms));
        }
    }
}

#[test]
fn trim_changes_the_tag_and_a_touch_does_not() {
    let tag = |state: &State| tag_of(state.visible().map(|(_, it)| it.put_id), false);
    let mut state = State::default();
    add(&mut state, Actor(1, 0), ("x", 2), (MapExpiry::Sliding(10), 0));
    let read = state.clone();
    add(&mut state, Actor(1, 0), ("x", 3), (MapExpiry::Kept, 0));
    let before = tag(&state);
    assert!(state.touch(0, 20, false) && !state.touch(0, 15, false) && !state.touch(20, 30, false));
    assert_eq!(tag(&state), before);
    remove(&mut state, &read, "x");
    assert_eq!((sum(&state, "x", 19), sum(&state, "x", 20)), (3, 0));
    assert_ne!(tag(&state), before);
}

#[test]
fn window_ends_once_and_the_next_begins_empty() {
    let mut state = State::default();
    for (now_ms, expected) in [(0, 1), (9, 2), (10, 1), (19, 2), (25, 1)] {
        add(&mut state, Actor(1, 0), ("x", 1), (MapExpiry::Window(now_ms + 10), now_ms));
        assert_eq!((sum(&state, "x", now_ms), state.context().len()), (expected, 2));
    }
}

/// The counter ends at 10,000, which lies between the bounds of the time.
#[test]
fn counter_without_the_old_expiry_answers_without_the_old_amounts() {
    for (earliest_ms, latest_ms, expiry, expected) in [
        (9_998, 9_999, MapExpiry::Kept, 6),
        (9_999, 10_000, MapExpiry::Kept, 1),
        (9_999, 10_000, MapExpiry::Sliding(10_000), 6),
        // A clock that is far ahead does not end a counter early.
        (5_000, 9_000_000, MapExpiry::Kept, 6),
    ] {
        let mut state = State::default();
        add(&mut state, Actor(1, 0), ("x", 5), (MapExpiry::Sliding(10_000), 0));
        let mut change = Change::new(ChangeId::new(0, 0), Delivery::Once).increment("x", 1);
        let mut facts = Facts::at(earliest_ms);
        change.expiry = expiry;
        facts.merged = Merged::Majority;
        facts.now = Some(Now { earliest_ms, latest_ms });
        let receipt = state.write(&Operation::Change(change), &facts, Actor(1, 0)).unwrap();
        assert_eq!(receipt.quantities, [("x".into(), Some(expected))], "{latest_ms} {expiry:?}");
    }
}

#[test]
fn extreme_amounts_take_further_tallies() {
    let mut state = State::default();
    for amount in [i64::MAX, i64::MIN, i64::MAX, i64::MIN, i64::MAX, 0] {
        add(&mut state, Actor(1, 0), ("x", amount), (MapExpiry::Kept, 0));
    }
    assert_eq!(sum(&state, "x", 0), i128::from(i64::MAX) - 2);
}

/// Each writer follows the last one at once, and adds a further field.
#[test]
fn quick_restarts_do_not_fill_a_map_with_long_names() {
    let (mut state, mut facts) = (State::default(), Facts::at(1));
    let joining = *facts.joining.insert(Joining::default());
    for run in 0..5 {
        for amount in [2, -1] {
            let change = Change::new(ChangeId::new(0, 0), Delivery::Once);
            let names = (0..900 + run).map(|number| format!("{number:0100}"));
            let change = names.fold(change, |change, name| change.increment(&name, amount));
            state.write(&Operation::Change(change), &facts, Actor(run, 0)).unwrap();
        }
        // Every other writer runs while a member is down.
        if let Some(step) = JoinStep::of(&state, joining).filter(|_| run % 2 == 1) {
            step.apply(&mut state);
        }
    }
    assert_eq!(sum(&state, &"0".repeat(100), 1), 5);
}
