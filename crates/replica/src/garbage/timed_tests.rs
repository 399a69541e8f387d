//! Tests of maps and expiring values together with their garbage collection.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_proto::{
    Actor, ChangeId, Conflict, ContextToken, Element, Field, MapRead, PutId, State, Version,
};
use dynkv_ring::Position;
use dynkv_state::{garbage_in, without_garbage};
use dynkv_vclock::CausalContext;
use proptest::prelude::*;

use crate::trees::index::{RecordSummary, index_value, parse_value};

fn elements(state: &State) -> Vec<Element> {
    state.visible().filter_map(|(_, version)| Element::of(version)).collect()
}

/// Each increment in these tests has its own amount.
fn amounts(state: &State) -> BTreeSet<i64> {
    elements(state).iter().map(|element| element.amount).collect()
}

fn increment(field: impl ToString, amount: i64) -> Element {
    Element { field: field.to_string(), value: None, amount }
}

/// The context with which a reader of `state` removes the chosen fields at the replica `target`,
/// after a trip as bytes.
fn covering(
    state: &State,
    target: &State,
    is_removed: impl Fn(&str) -> bool,
) -> CausalContext<Actor> {
    let token =
        ContextToken { context: state.context().clone(), ..ContextToken::blind(Position(0)) };
    let live = state
        .visible()
        .map(|(dot, version)| (dot.actor, dot.counter, Element::of(version).unwrap().field));
    let read = MapRead { token, live: live.collect() };
    let read = MapRead::decode(&read.encode()).unwrap();
    let fields = read.live.iter().map(|(.., field)| field.clone()).filter(|it| is_removed(it));
    read.replacing(&fields.collect()).within(&read.token.context, target)
}

fn merged<'a>(states: impl IntoIterator<Item = &'a State>, conflict: Conflict) -> State {
    states.into_iter().fold(State::default(), |mut all, state| {
        all.merge(state.clone(), conflict);
        all
    })
}

#[derive(Clone, Debug)]
enum Step {
    /// Reads one replica, and writes to another: removes some fields, and increments some.
    Change {
        read: usize,
        to: usize,
        removed: u8,
        added: u8,
        /// Whether `to` reaches the reader's replica first, as a coordinator that is behind tries.
        reads_first: bool,
    },
    Repeat {
        change: prop::sample::Index,
        to: usize,
    },
    Merge {
        from: usize,
        to: usize,
    },
    /// Makes all replicas equal, and lets some of them remove garbage of this age.
    Round {
        age: u64,
        removing: u8,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..3_usize, 0..3_usize, 0..8_u8, 0..8_u8, any::<bool>()).prop_map(
            |(read, to, removed, added, reads_first)| {
                Step::Change { read, to, removed, added, reads_first }
            }
        ),
        3 => (any::<prop::sample::Index>(), 0..3_usize)
            .prop_map(|(change, to)| Step::Repeat { change, to }),
        2 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Step::Merge { from, to }),
        1 => (0..20_u64, 0..8_u8).prop_map(|(age, removing)| Step::Round { age, removing }),
    ]
}

proptest! {
    /// The oracle knows no dots: all that was added, minus what a remover had read.
    #[test]
    fn map_has_what_was_added_and_not_removed(
        steps in prop::collection::vec(step(), 0..80),
        conflict in prop::sample::select(vec![Conflict::Siblings, Conflict::Lww]),
    ) {
        let mut replicas: [State; 3] = Default::default();
        let (mut changes, mut floor, mut expected) = (Vec::new(), 0, BTreeSet::new());
        // For each amount, those that its writer has read and removed.
        let mut past = BTreeMap::<i64, BTreeSet<i64>>::new();
        for (now, step) in (1_u64..).zip(steps) {
            match step {
                Step::Change { read, to, removed, added, reads_first } => {
                    if reads_first {
                        let state = replicas[read].clone();
                        replicas[to].merge(state, conflict);
                    }
                    let is_removed = |field: &str| removed >> field.parse::<u8>().unwrap() & 1 == 1;
                    let mut seen = BTreeSet::new();
                    let mut older = BTreeSet::new();
                    for element in elements(&replicas[read]) {
                        if is_removed(&element.field) {
                            seen.insert(element.amount);
                            older.extend(&past[&element.amount]);
                        }
                    }
                    let fields = (0..3).filter(|field| added >> field & 1 == 1);
                    let new: Vec<_> =
                        fields.map(|field| increment(field, 3 * now.cast_signed() + field)).collect();
                    let covered = covering(&replicas[read], &replicas[to], is_removed);
                    let change = State::of_change(ChangeId::new(now, 0), covered, &new);
                    replicas[to].merge(change.clone(), conflict);
                    let shown = amounts(&replicas[to]);
                    prop_assert!(shown.is_disjoint(&seen), "a removed one shows");
                    prop_assert!(shown.is_disjoint(&older) || !reads_first, "an older one shows");
                    expected.retain(|amount| !seen.contains(amount));
                    for element in new {
                        expected.insert(element.amount);
                        past.insert(element.amount, seen.clone());
                    }
                    changes.push((now, change));
                }
                Step::Repeat { change, to } if !changes.is_empty() => {
                    let (time, change) = change.get(&changes);
                    if *time >= floor {
                        replicas[to].merge(change.clone(), conflict);
                    }
                }
                Step::Repeat { .. } => {}
                Step::Merge { from, to } => {
                    let state = State::decode(replicas[from].encode()).unwrap();
                    replicas[to].merge(state, conflict);
                }
                Step::Round { age, removing } => {
                    let (all, cutoff) = (merged(&replicas, conflict), now.saturating_sub(age));
                    floor = floor.max(cutoff);
                    let left = without_garbage(all.clone(), cutoff).unwrap_or_default();
                    replicas = [0, 1, 2].map(|at| [&all, &left][usize::from(removing >> at & 1)].clone());
                }
            }
            let all = merged(&replicas, conflict);
            prop_assert_eq!(&amounts(&all), &expected);
            prop_assert_eq!(all.encode(), merged(replicas.iter().rev(), conflict).encode());
        }
    }

    /// The index must say what a round will do, because candidates are chosen by it.
    #[test]
    fn index_knows_the_cutoffs(
        values in prop::collection::vec((prop::option::of(1..20_u64), any::<bool>()), 0..4),
        removals in prop::collection::vec(1..20_u64, 0..3),
        cutoff in 0..22_u64,
    ) {
        let mut state = State::default();
        for (number, (expires_ms, tombstone)) in (0..).zip(values) {
            let mut version = Version {
                time: Default::default(),
                put_id: PutId(number.into()),
                tombstone,
                content_type: String::new(),
                meta: Default::default(),
                value: Default::default(),
                hash: 0,
            };
            version.set_expires_ms(expires_ms.filter(|_| !tombstone));
            state.put(Actor(1, number), &CausalContext::new(), version, Conflict::Siblings).unwrap();
        }
        for time in removals {
            let removal = State::of_change(ChangeId::new(time, 0), CausalContext::new(), &[]);
            state.merge(removal, Conflict::Siblings);
        }
        let (garbage, left) = (garbage_in(&state), without_garbage(state.clone(), cutoff));
        let is_cut_off = (1..=cutoff).contains(&garbage.first_cutoff_ms);
        if state.has_concurrent_delete(0) {
            let lasts = state.visible().any(|(_, version)| version.expires_ms().is_none());
            prop_assert_eq!((garbage.since_ms > 0, is_cut_off), (lasts, left.is_none()));
        } else {
            prop_assert_eq!(garbage.since_ms > 0 || is_cut_off, left.as_ref() != Some(&state));
        }
        prop_assert_eq!(garbage.leaves_nothing_at(cutoff), left.is_none());
        let left = left.unwrap_or_default();
        prop_assert!(left.visible().eq(state.visible_at(cutoff)));
        let summary = RecordSummary { digest: Default::default(), garbage };
        prop_assert_eq!(parse_value(&index_value(summary)).unwrap(), summary);
    }
}

#[test]
fn cart_stays_small_over_100_000_changes() {
    let (mut cart, mut largest) = (State::default(), 0);
    // One change a second, and a round every half minute.
    for second in 1..=100_000_u64 {
        let item = (second % 7).to_string();
        let (covered, new) = match second % 3 {
            0 => (covering(&cart, &cart, |field| field == item), vec![]),
            _ => (CausalContext::new(), vec![increment(&item, 1)]),
        };
        let id = ChangeId::new(second * 1000, 0);
        cart.merge(State::of_change(id, covered, &new), Conflict::Siblings);
        if second % 30 == 0 {
            largest = largest.max(cart.encode().len());
            cart = without_garbage(cart, second.saturating_sub(60) * 1000).unwrap();
        }
    }
    assert!(largest < 4096, "{largest} bytes");
    let fields = Field::collect(&elements(&cart));
    assert_eq!(fields.values().filter_map(Field::quantity).sum::<i64>(), 7);
}

#[test]
fn quantity_is_latest_value_plus_increments() {
    let value = |text: &'static str| Element { value: Some(text.into()), ..increment("f", 0) };
    let quantity = |elements: &[Element]| Field::collect(elements)["f"].quantity();
    assert_eq!(quantity(&[increment("f", 2), increment("f", -5)]), Some(-3));
    assert_eq!(quantity(&[value("2"), increment("f", 1), value("5")]), Some(6));
    assert_eq!(quantity(&[value("milk"), increment("f", 1)]), None);
    assert_eq!(quantity(&[increment("f", i64::MAX), increment("f", 1)]), None);
}

#[test]
fn change_ids_are_uuids_of_version_7() {
    // The example of RFC 9562, appendix A.6.
    let id: ChangeId = "017F22E2-79B0-7CC3-98C4-DC0C0C07398F".parse().unwrap();
    assert_eq!(id.time_ms(), 1_645_557_742_000);
    assert_eq!((id.to_string().parse(), ChangeId::of(&id.first_dot().actor)), (Ok(id), Some(id)));
    assert!("919108f7-52d1-4320-9bac-f847db4148a8".parse::<ChangeId>().is_err());
    assert_eq!(ChangeId::of(&Actor(id.first_dot().actor.0, 1 << 62)), None);
    assert_eq!(ChangeId::new(5, u128::MAX).time_ms(), 5);
}
