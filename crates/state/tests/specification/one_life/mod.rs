//! Checks maps with one life against [`reference`], and the cases that shaped their rules.

mod busy;
mod order;
mod reference;
mod switch;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use dynkv_state::*;
use proptest::{
    collection::vec,
    prelude::*,
    sample::select,
    test_runner::{RngSeed, TestRunner},
};
use world::{
    Edit::*,
    Step::{self, *},
    Ttl::*,
    World,
};

use crate::savings::Past;

const INCR: Step = Send(Add, Unset);
const DELETE: Step = Send(Delete, Unset);
const TAKE: Step = Send(Take, Unset);
const LOGIN: Step = Send(Assign("y"), Own(1));

const STEPS: &[Step] = &[
    INCR,
    Send(Add, OwnWindow(1)),
    Send(Add, BucketWindow(2)),
    Send(AddWithId, Bucket(1)),
    Send(Assign("x"), Unset),
    LOGIN,
    Send(Assign("z"), Bucket(2)),
    Send(Remove("x"), Unset),
    Send(Remove("y"), Own(2)),
    Send(Replace, Unset),
    Send(Rewrite, Bucket(2)),
    Send(Expire, Own(1)),
    Send(Expire, Own(3)),
    Send(Expire, Never),
    Send(Touch, Own(2)),
    Send(Touch, Bucket(3)),
    DELETE,
    TAKE,
    Repeat,
    Retry,
    ReadEarly,
    Pull(1),
    Pull(2),
    FreeBytes,
    Restart,
    Collect,
    JoinAll,
    Wait,
    SwitchNetwork,
];

fn run(history: &[(usize, Step)]) -> World {
    let mut world = World::new(3);
    history.iter().for_each(|&(at, step)| world.take(at, step));
    world
}

/// Checks all continuations of `history` by so many steps.
fn explore(world: &World, history: &mut Vec<(usize, Step)>, steps: usize) {
    for (at, &step) in (0..2).flat_map(|at| STEPS.iter().map(move |step| (at, step))) {
        let mut next = world.clone();
        history.push((at, step));
        let taken = catch_unwind(AssertUnwindSafe(|| next.take(at, step)));
        taken.unwrap_or_else(|_| panic!("after {history:?}"));
        if steps > 1 {
            explore(&next, history, steps - 1);
        }
        history.pop();
    }
}

/// Begins with a map that two replicas have.
fn all_histories(steps: usize) {
    let mut history = vec![(0, LOGIN), (1, Pull(2))];
    explore(&run(&history), &mut history, steps);
}

fn random_histories(cases: u32) {
    let history = |steps: Vec<Step>| vec((0..3_usize, select(steps)), 0..50);
    let pulls = [Pull(1), Pull(2)].repeat(8);
    let history = prop_oneof![history(STEPS.to_vec()), history([STEPS, &pulls].concat())];
    let seed = std::env::var("DYNKV_SEED").map_or(1, |seed| seed.parse().unwrap());
    let config = ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(seed),
        max_shrink_iters: 100_000,
        ..ProptestConfig::with_cases(cases)
    };
    let result = TestRunner::new(config).run(&history, |history| {
        run(&history);
        Ok(())
    });
    result.unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn savings_forget_nothing(history in vec((0..2_usize, select(STEPS)), 0..12)) {
        let mut world = World::new(3);
        let mut pasts: [Past; 3] = Default::default();
        for (at, step) in history {
            world.take(at, step);
            if matches!(step, Collect | JoinAll) {
                pasts.iter_mut().for_each(Past::forget);
            }
            world.check_savings(&mut pasts);
        }
    }
}

#[test]
fn all_histories_of_two_steps() {
    all_histories(2);
}

#[test]
fn some_long_random_histories() {
    random_histories(100);
}

#[test]
#[ignore = "`.ci/run models`"]
fn all_histories_of_three_steps() {
    all_histories(3);
}

#[test]
#[ignore = "`.ci/run models`"]
fn long_random_histories() {
    random_histories(2000);
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn many_long_random_histories() {
    random_histories(50_000);
}

#[test]
fn delete_ends_the_changes_beyond_a_cut() {
    let cut = [(0, LOGIN), (1, Pull(2)), (0, DELETE), (1, Send(Assign("z"), Own(3))), (1, INCR)];
    assert_eq!(run(&cut).result(), []);
    assert_eq!(run(&[&cut[..], &[(0, INCR)]].concat()).result(), [(4, None)]);
}

#[test]
fn removal_passes_on_an_earlier_removal_that_its_writer_has_read() {
    let remove = Send(Remove("x"), Unset);
    let removed_elsewhere = [(0, Send(Add, Unset)), (0, ReadEarly), (1, remove)];
    let steps = [&removed_elsewhere[..], &[(1, ReadEarly), (0, remove)]].concat();
    assert_eq!(run(&steps).result(), []);
}

#[test]
fn take_leaves_the_changes_beyond_a_cut_with_their_lifetime() {
    let cut = [(0, LOGIN), (0, INCR), (1, Pull(2)), (0, TAKE), (1, INCR)];
    assert_eq!(run(&cut).result(), [(3, Some(1))]);
    assert_eq!(run(&[&cut[..], &[(0, INCR)]].concat()).result(), [(3, None), (4, None)]);
    assert_eq!(run(&[&cut[..], &[(0, DELETE)]].concat()).result(), []);
    let window = [(0, Pull(1)), (0, Send(Add, OwnWindow(3)))];
    assert_eq!(run(&[&cut[..], &window].concat()).result(), [(3, Some(1)), (4, Some(1))]);
}

#[test]
fn take_spares_a_map_that_its_read_has_found_expired() {
    let prolonged = [(0, LOGIN), (1, Pull(2)), (0, Send(Expire, Own(3)))];
    assert_eq!(run(&[&prolonged[..], &[(0, Wait), (1, TAKE)]].concat()).result(), [(0, Some(2))]);
}

#[test]
fn take_leaves_the_later_units_of_a_tally() {
    let history = [(1, INCR), (0, Pull(1)), (1, INCR), (0, TAKE)];
    assert_eq!(run(&history).result(), [(1, None)]);
}

#[test]
fn concurrent_beginnings_add_up_under_the_own_setting() {
    let history = [(0, INCR), (0, Send(Expire, Own(1))), (1, Send(Add, Bucket(3))), (2, INCR)];
    assert_eq!(run(&history).result(), [(0, Some(1)), (2, Some(1)), (3, Some(1))]);
}

#[test]
fn later_setting_shortens_and_a_concurrent_longer_one_wins() {
    let shortened = [(0, Send(Add, Never)), (1, Pull(2)), (0, Send(Expire, Own(1)))];
    assert_eq!(run(&shortened).result(), [(0, Some(1))]);
    let beside = [&shortened[..], &[(1, Send(Expire, Own(2)))]].concat();
    assert_eq!(run(&beside).result(), [(0, Some(2))]);
}

#[test]
fn later_setting_replaces_all_attempts_of_a_prolongation() {
    for edit in [Expire, Touch] {
        let repeated = [(0, LOGIN), (1, Pull(2)), (0, Send(edit, Own(3))), (1, Retry)];
        let ended = [(1, Send(Expire, Own(1))), (1, Wait)];
        assert_eq!(run(&[&repeated[..], &ended].concat()).result(), [], "{edit:?}");
    }
}

#[test]
fn attempt_in_an_ended_life_takes_no_setting_from_the_next() {
    let replaced = [(0, INCR), (1, Pull(2)), (1, Send(Replace, Unset))];
    let repeated = [(1, Send(Expire, Own(1))), (0, Retry), (0, Send(Expire, Own(3)))];
    assert_eq!(run(&[&replaced[..], &repeated].concat()).result(), [(1, Some(1))]);
}

#[test]
fn later_setting_replaces_an_attempt_whose_repetition_has_kept_the_lifetime() {
    let apart = [(0, INCR), (1, Pull(2)), (1, Send(Expire, Own(2)))];
    let repeated = [(0, Send(Expire, OwnWindow(3))), (1, Retry)];
    let ended = [(1, Send(Expire, Own(1))), (1, Wait)];
    assert_eq!(run(&[&apart[..], &repeated, &ended].concat()).result(), []);
}

#[test]
fn removal_of_an_element_does_not_replace_the_setting_of_its_change() {
    let emptied = [(0, Send(Replace, Unset)), (0, Send(Remove("x"), Unset)), (0, Collect)];
    let removed = [(0, LOGIN), (0, ReadEarly), (2, Send(Remove("y"), Own(2)))];
    let rewritten = [(1, Send(Rewrite, Bucket(2)))];
    assert_eq!(run(&[&emptied[..], &removed, &rewritten].concat()).result(), [(4, Some(1))]);
}

#[test]
fn delete_of_the_lower_life_takes_its_setting_from_the_higher() {
    let lower = [(2, Send(Add, BucketWindow(2))), (2, ReadEarly)];
    let joined = [(1, Send(AddWithId, Bucket(1))), (1, Pull(1)), (1, DELETE)];
    assert_eq!(run(&[&lower[..], &joined].concat()).result(), [(1, Some(1))]);
    assert_eq!(run(&[&lower[..], &joined, &[(0, Wait), (1, INCR)]].concat()).result(), [(3, None)]);
}

#[test]
fn touched_map_goes_on_sliding_with_its_bucket() {
    let touched = [(0, Send(Assign("y"), Bucket(1))), (0, Send(Touch, Own(2)))];
    for edit in [Touch, Expire] {
        let history = [&touched[..], &[(0, Send(edit, Bucket(3)))]].concat();
        assert_eq!(run(&history).result(), [(0, Some(3))], "{edit:?}");
    }
}

#[test]
fn delete_ends_a_rewrite_beyond_a_cut() {
    let rewritten = [(0, LOGIN), (1, Pull(2)), (0, Send(Rewrite, Bucket(2)))];
    assert_eq!(run(&rewritten).result(), [(1, Some(2))]);
    assert_eq!(run(&[&rewritten[..], &[(1, DELETE)]].concat()).result(), []);
}

#[test]
fn rewrites_of_an_absent_map_do_not_merge() {
    let rewrite = (0, Send(Rewrite, Bucket(2)));
    let history = [(0, ReadEarly), (0, INCR), rewrite];
    assert_eq!(run(&history).result(), [(0, None)]);
}

#[test]
fn longer_setting_revives_all_of_a_freed_map_or_nothing() {
    let before = [(0, LOGIN), (0, INCR), (1, Pull(2)), (1, Send(Expire, Own(3)))];
    let freed = [(0, Wait), (0, FreeBytes)];
    assert_eq!(run(&[&before[..], &freed].concat()).result(), [(0, Some(2)), (1, Some(2))]);
    let only_here = [(0, Send(Assign("z"), Unset))];
    assert_eq!(run(&[&before[..], &only_here, &freed].concat()).result(), []);
}

#[test]
fn member_that_has_missed_a_round_ends_no_new_life() {
    for end in [Wait, Send(Remove("y"), Unset), DELETE, TAKE] {
        let mut world = run(&[(0, LOGIN), (0, end), (0, Collect), (0, INCR)]);
        assert!(matches!(world.result()[..], [(_, None)]), "{end:?}");
    }
}

#[test]
fn late_change_of_a_collected_life_is_refused() {
    let collected = [(0, LOGIN), (0, ReadEarly), (0, Wait), (0, Collect), (1, Collect)];
    let late = [(1, Send(Assign("z"), Own(3)))];
    assert_eq!(run(&[&collected[..], &late].concat()).result(), []);
}

#[test]
fn lifetime_from_a_reader_of_a_joined_life_counts() {
    let emptied = [(0, SwitchNetwork), (1, INCR), (0, Pull(1)), (0, Send(Remove("x"), Unset))];
    let begun = [(0, INCR), (1, Send(Remove("y"), Own(2)))];
    assert_eq!(run(&[&emptied[..], &begun].concat()).result(), [(2, Some(2))]);
}

#[test]
fn emptied_life_brings_no_setting_into_a_later_one() {
    let emptied = [(0, Send(Assign("y"), Own(3))), (0, Send(Remove("y"), Own(2)))];
    let begun = [(1, Send(Assign("x"), Unset)), (0, Collect), (0, Send(Add, OwnWindow(1)))];
    assert_eq!(run(&[&emptied[..], &begun].concat()).result(), [(2, Some(1)), (3, Some(1))]);
}

#[test]
fn removal_spares_an_increment_that_its_read_has_found_expired() {
    let prolonged = [(0, INCR), (0, Collect), (1, Send(Expire, Own(3)))];
    let expired = [(0, Send(Add, OwnWindow(1))), (0, Wait), (0, ReadEarly)];
    let removed = [(1, Send(Remove("x"), Unset))];
    assert_eq!(run(&[&prolonged[..], &expired, &removed].concat()).result(), [(2, Some(2))]);
}

#[test]
fn rounds_forget_a_map_however_it_has_ended() {
    let lasting = Send(Assign("y"), Never);
    let removals = [Send(Remove("y"), Unset), DELETE, TAKE].map(|end| [lasting, end]);
    for [first, end] in removals.into_iter().chain([[LOGIN, Wait]]) {
        let mut world = World::new(1);
        [first, end, Collect].into_iter().for_each(|step| world.take(0, step));
        assert!(world.is_forgotten(), "{end:?}");
    }
}

fn change(state: &mut State, now_ms: u64, one_life: bool, expiry: MapExpiry, field: &str) {
    let mut change = Change::new(ChangeId::new(now_ms, 0), Delivery::WithId).assign(field, "1");
    change.expiry = expiry;
    let mut facts = Facts::at(now_ms);
    facts.one_life = one_life;
    state.write(&Operation::Change(change), &facts, Actor(1, now_ms)).unwrap();
}

fn expiries(state: &State, now_ms: u64) -> Vec<Option<u64>> {
    state.visible_at(now_ms).map(|(_, it)| it.shown_expires_ms()).collect()
}

#[test]
fn later_setting_replaces_all_attempts_of_a_login() {
    let mut replicas = <[State; 2]>::default();
    let mut login = Change::new(ChangeId::new(1, 0), Delivery::WithId).assign("user", "ada");
    login.expiry = MapExpiry::Sliding(900);
    for (now_ms, state) in (1..).zip(&mut replicas) {
        let mut facts = Facts::at(now_ms);
        facts.one_life = true;
        state.write(&Operation::Change(login.clone()), &facts, Actor(2, now_ms)).unwrap();
    }
    for shortened_at in 0..2 {
        let mut replicas = replicas.clone();
        change(&mut replicas[shortened_at], 3, true, MapExpiry::Sliding(10), "seen");
        let [mut merged, other] = replicas;
        merged.merge(other, Conflict::Siblings);
        assert_eq!(expiries(&merged, 4), [Some(10); 2]);
    }
}

#[test]
fn later_setting_replaces_an_attempt_whose_repetition_has_found_no_element() {
    let write = |state: &mut State, now_ms, change: &Change| {
        let mut facts = Facts::at(now_ms);
        facts.one_life = true;
        state.write(&Operation::Change(change.clone()), &facts, Actor(2, now_ms)).unwrap();
    };
    let mut other = State::default();
    change(&mut other, 1, true, MapExpiry::Kept, "x");
    let mut failed = other.clone();
    let mut prolongation = Change::new(ChangeId::new(2, 0), Delivery::WithId);
    prolongation.expiry = MapExpiry::Sliding(900);
    write(&mut failed, 2, &prolongation);
    let removal = Change::new(ChangeId::new(3, 0), Delivery::WithId).replacing(&other, &["x"]);
    write(&mut other, 3, &removal);
    write(&mut other, 4, &prolongation);
    change(&mut other, 5, true, MapExpiry::Sliding(10), "y");
    other.merge(failed, Conflict::Siblings);
    assert_eq!(expiries(&other, 6), [Some(10)]);
}

#[test]
fn shortening_has_a_later_millisecond_than_its_map() {
    let mut state = State::default();
    change(&mut state, 5, true, MapExpiry::Sliding(900), "a");
    let before_ms = state.latest_time().wall_ms();
    change(&mut state, 4, true, MapExpiry::Sliding(10), "b");
    assert_eq!(state.latest_time().wall_ms(), before_ms + 1);
}

#[test]
fn older_map_takes_its_expiry_into_its_first_life() {
    let mut state = State::default();
    change(&mut state, 1, false, MapExpiry::Sliding(50), "a");
    let stale = state.clone();
    change(&mut state, 2, true, MapExpiry::Kept, "b");
    assert_eq!((expiries(&state, 3), state.has_own_lifetime()), (vec![Some(50); 2], true));
    change(&mut state, 3, true, MapExpiry::Sliding(20), "c");
    state.merge(stale, Conflict::Siblings);
    assert_eq!(expiries(&state, 4), [Some(20); 3]);
}

#[test]
fn older_map_whose_lifetime_was_removed_gets_none_from_its_bucket() {
    for (is_default, expected) in [(true, None), (false, Some(70))] {
        let mut state = State::default();
        change(&mut state, 1, false, MapExpiry::Sliding(50), "a");
        assert!(!state.has_own_lifetime());
        change(&mut state, 2, false, MapExpiry::Never, "b");
        assert!(state.has_own_lifetime());
        let mut next = Change::new(ChangeId::new(3, 0), Delivery::WithId).assign("c", "1");
        next.expiry = MapExpiry::Window(70);
        let mut facts = Facts::at(3);
        (facts.one_life, facts.is_default) = (true, is_default);
        state.write(&Operation::Change(next), &facts, Actor(1, 3)).unwrap();
        assert_eq!(expiries(&state, 4), [expected; 3]);
    }
}

#[test]
fn change_with_a_tag_needs_the_key_that_was_read() {
    let mut facts = Facts::at(5);
    facts.one_life = true;
    let write = |state: &mut State, operation| state.write(operation, &facts, Actor(2, 0));
    let mut read = State::default();
    change(&mut read, 1, true, MapExpiry::Kept, "a");
    let mut replace = Change::new(ChangeId::new(5, 0), Delivery::WithId).assign("new", "1");
    replace.seen = read.context_at(5);
    replace.expected_tag = Some(read.tag_at(5));
    let replace = Operation::Change(replace);
    assert_eq!(replace.always_reads(), Some(ReadFirst::Majority));
    let delete = Operation::Put(Put::delete(PutId(1), read.context_at(5)));

    let mut changed = read.clone();
    change(&mut changed, 2, true, MapExpiry::Kept, "b");
    // Without the tag, the change would be acknowledged as a late one.
    let mut deleted = read.clone();
    write(&mut deleted, &delete).unwrap();
    for mut state in [changed, deleted] {
        assert_eq!(write(&mut state, &replace), Err(MapError::Changed.into()));
    }
    for effect in [Effect::Change, Effect::Repeated] {
        assert_eq!(write(&mut read, &replace).unwrap().effect, effect);
        let fields = read.visible_at(5).map(|(_, it)| Element::of(it).unwrap().field);
        assert_eq!(Vec::from_iter(fields), ["new"]);
    }
}

#[test]
fn map_after_the_property_is_not_ended_by_the_life_before_it() {
    let mut state = State::default();
    change(&mut state, 1, true, MapExpiry::Sliding(10), "a");
    let expired = state.clone();
    // The first has found the expired life, and the second a key that a round has removed.
    for mut state in [state, State::default()] {
        change(&mut state, 20, false, MapExpiry::Kept, "b");
        assert!(!MapLife::of(state.context()).is_open());
        state.merge(expired.clone(), Conflict::Siblings);
        assert_eq!(expiries(&state, 21), [None]);
    }
}

#[test]
fn value_takes_the_place_of_an_expired_map_for_good() {
    let mut state = State::default();
    change(&mut state, 1, true, MapExpiry::Sliding(10), "a");
    let mut prolonged = state.clone();
    change(&mut prolonged, 2, true, MapExpiry::Sliding(50), "b");
    let put = Put::new(Version::new(PutId(1), "value"), state.context_at(20));
    state.write(&Operation::Put(put), &Facts::at(20), Actor(2, 0)).unwrap();
    state.merge(prolonged, Conflict::Siblings);
    assert_eq!(expiries(&state, 21), [None]);
}

#[test]
fn value_beside_an_emptied_map_is_touched() {
    let mut state = State::default();
    change(&mut state, 1, true, MapExpiry::Kept, "a");
    let removal = Change::new(ChangeId::new(2, 0), Delivery::WithId).replacing(&state, &["a"]);
    let mut put = Put::new(Version::new(PutId(1), "value"), Default::default());
    put.version.set_expires_ms(Some(10));
    for operation in [Operation::Change(removal), Operation::Put(put), Operation::Touch(50)] {
        state.write(&operation, &Facts::at(2), Actor(2, 0)).unwrap();
    }
    assert_eq!(expiries(&state, 3), [Some(50)]);
}

#[test]
fn counter_without_the_property_keeps_the_end_that_one_side_has_given_it() {
    for (field, expected) in [(COUNTER_FIELD, Some(50)), ("milk", None)] {
        let (mut state, mut other) = <(State, State)>::default();
        change(&mut state, 1, false, MapExpiry::Kept, field);
        change(&mut other, 2, false, MapExpiry::Sliding(50), field);
        state.merge(other, Conflict::Siblings);
        change(&mut state, 3, false, MapExpiry::Kept, field);
        assert_eq!(expiries(&state, 4), [expected; 3]);
    }
}
