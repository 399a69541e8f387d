//! Checks the crate against [`reference`], for all short histories and for long random ones.

mod copies;
mod future;
mod history;
mod logouts;
mod one_life;
mod reference;
mod savings;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use history::{Bucket, Kind::*, Ttl::*};
use proptest::{
    collection::vec,
    prelude::*,
    sample::select,
    test_runner::{RngSeed, TestError, TestRunner},
};
use savings::Past;
use world::{
    How::*,
    Step::{self, *},
    World,
};

const BUCKETS: &[Bucket] = &[Bucket::Siblings, Bucket::Lww, Bucket::DeleteWins, Bucket::Shared];

const OF_VALUES: &[Step] = &[
    Send(Put, Unset, Plain),
    Send(Put, Until(1), Plain),
    Send(Put, Keep(1), Plain),
    Send(Put, Until(1), Blind),
    Send(Put, Until(2), Conditional),
    Send(Restore, Until(1), Plain),
];

const OF_MAPS: &[Step] = &[
    Send(Add("x", 1), Unset, WithoutId),
    Send(Add("x", 1), Until(1), WithoutId),
    Send(Add("x", 1), Window(1), WithoutId),
    Send(Add("x", -1), Window(2), WithoutId),
    Send(Add("y", 1), Never, WithoutId),
    Send(Add("x", 1), Window(1), Plain),
    Send(Assign("x"), Unset, Plain),
    Send(Assign("y"), Until(1), Plain),
    Send(Assign("y"), Until(2), WithoutId),
    Send(Remove("x"), Unset, Plain),
    CLEAR,
];

const OF_BOTH: &[Step] = &[
    Send(Delete, Unset, Plain),
    Send(Touch, Until(2), Plain),
    Repeat(0),
    Repeat(1),
    ReadEarly,
    Pull(1),
    Pull(2),
    FreeBytes,
    Restart,
    Collect,
    Wait,
    SwitchNetwork,
    SwitchClient,
];

const UP: Step = Send(Add("x", 1), Unset, WithoutId);
const DOWN: Step = Send(Add("x", -1), Unset, WithoutId);
const RESET: Step = Send(Remove("x"), Unset, Plain);

/// A join takes too many steps for the search of all histories.
const OF_JOINS: &[Step] =
    &[UP, UP, UP, DOWN, DOWN, Restart, Restart, Pull(1), ReadEarly, Agree, Join, JoinAll];

/// Checks all continuations of `history` up to `length` steps, and returns their number.
fn explore(world: &World, replicas: usize, history: &mut Vec<(usize, Step)>, length: usize) -> u64 {
    // Replicas that no step has used yet are alike.
    let used = history.iter().map(|(at, _)| at + 1).max().unwrap_or(0);
    let mut count = 0;
    for &step in OF_VALUES.iter().chain(OF_MAPS).chain(OF_BOTH) {
        let is_global = matches!(step, Wait | SwitchNetwork | SwitchClient);
        for at in 0..if is_global { 1 } else { replicas.min(used + 1) } {
            let mut next = world.clone();
            history.push((at, step));
            let has_effect = catch_unwind(AssertUnwindSafe(|| next.take(at, step)));
            if has_effect.unwrap_or_else(|_| panic!("after {history:?}")) && history.len() < length
            {
                count += explore(&next, replicas, history, length);
            }
            history.pop();
            count += 1;
        }
    }
    count
}

fn all_histories(replicas: usize, length: usize) {
    for &bucket in BUCKETS {
        println!("{bucket:?}, {replicas} replicas, {length} steps:");
        let count = explore(&World::new(bucket, replicas), replicas, &mut Vec::new(), length);
        println!("{count} histories");
    }
}

fn run(bucket: Bucket, replicas: usize, history: &[(usize, Step)]) {
    let mut world = World::new(bucket, replicas);
    history.iter().for_each(|&(at, step)| _ = world.take(at % replicas, step));
}

fn random_histories(cases: u32) {
    let history = |steps: &[&[Step]]| {
        let step = prop_oneof![20 => select(steps.concat()), 1 => (2..9_usize).prop_map(Repeat)];
        vec((0..3_usize, step), 0..60)
    };
    let history = prop_oneof![
        history(&[&[LOGIN, LOGOUT, Collect, ReadEarly, Pull(1), Repeat(2), Repeat(3)]]),
        history(&[&[LOGIN, LOGOUT, Collect, ReadEarly, Wait, SwitchNetwork, CLEAR], OF_VALUES]),
        history(&[&[LOGIN, LOGOUT, Collect, ReadEarly, Pull(1), Repeat(2), SwitchClient]]),
        history(&[OF_BOTH, OF_VALUES]),
        history(&[OF_BOTH, OF_MAPS]),
        history(&[OF_JOINS, &[RESET, Send(Add("y", 1), Unset, WithoutId)]]),
        history(&[OF_JOINS, OF_JOINS, OF_JOINS, OF_BOTH, OF_MAPS]),
        history(&[OF_BOTH, OF_VALUES, OF_MAPS])
    ];
    let seed = std::env::var("DYNKV_SEED").map_or(1, |seed| seed.parse().unwrap());
    let config = ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(seed),
        max_shrink_iters: 100_000,
        ..ProptestConfig::with_cases(cases)
    };
    let result = TestRunner::new(config).run(&(select(BUCKETS), 2..4_usize, history), |it| {
        run(it.0, it.1, &it.2);
        Ok(())
    });
    if let Err(TestError::Fail(reason, (bucket, replicas, mut history))) = result {
        history.iter_mut().for_each(|(at, _)| *at %= replicas);
        // Removing a step can make an earlier one needless, and proptest tries each only once.
        for at in (0..history.len()).rev().cycle().take(3 * history.len()) {
            let shorter: Vec<_> =
                history.iter().take(at).chain(history.iter().skip(at + 1)).copied().collect();
            if catch_unwind(|| run(bucket, replicas, &shorter)).is_err() {
                history = shorter;
            }
        }
        panic!("after {history:?} on {replicas} replicas of {bucket:?}: {reason}");
    }
    result.unwrap();
}

#[test]
fn all_histories_of_two_steps() {
    all_histories(3, 2);
}

#[test]
fn some_long_random_histories() {
    random_histories(200);
}

#[test]
#[ignore = "`.ci/run models`"]
fn all_histories_of_three_steps() {
    all_histories(3, 3);
}

#[test]
#[ignore = "`.ci/run models`"]
fn long_random_histories() {
    random_histories(2000);
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn all_histories_of_four_steps() {
    all_histories(3, 4);
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn many_long_random_histories() {
    random_histories(30_000);
}

fn check_savings(bucket: Bucket, history: &[(usize, Step)]) {
    let mut world = World::new(bucket, 2);
    let mut pasts: [Past; 2] = Default::default();
    for &(at, step) in history {
        world.take(at, step);
        if step == Collect {
            pasts.iter_mut().for_each(Past::forget);
        }
        world.check_savings(&mut pasts);
    }
}

#[test]
fn savings_forget_nothing_of_two_writes() {
    for &bucket in BUCKETS {
        for writes in [OF_VALUES, OF_MAPS] {
            for &first in writes {
                for &second in writes.iter().chain(OF_BOTH) {
                    check_savings(bucket, &[(0, first), (0, second)]);
                }
            }
        }
    }
}

proptest! {
    /// Values, maps and counters.
    #[test]
    fn savings_forget_nothing(
        bucket in select(BUCKETS),
        history in prop_oneof![
            vec((0..2_usize, select([OF_BOTH, OF_VALUES].concat())), 0..12),
            vec((0..2_usize, select([OF_BOTH, OF_MAPS].concat())), 0..12),
        ],
    ) {
        check_savings(bucket, &history);
    }
}

const LOGIN: Step = Send(Put, Unset, Plain);
const CLEAR: Step = Send(Clear, Unset, WithoutId);
const LOGOUT: Step = Send(Delete, Unset, Plain);

/// Runs steps at the first of two replicas.
fn run_at_one(bucket: Bucket, steps: &[Step]) {
    run(bucket, 2, &steps.iter().map(|step| (0, *step)).collect::<Vec<_>>());
}

#[test]
fn repeated_change_does_not_count_in_the_next_window() {
    let add = Send(Add("x", 1), Window(1), Plain);
    run_at_one(Bucket::Siblings, &[add, Wait, add, Repeat(1)]);
}

#[test]
fn late_delete_does_not_let_an_edit_undo_a_collected_logout() {
    let history =
        [LOGIN, LOGOUT, LOGIN, Send(Put, Unset, Plain), LOGOUT, Collect, Repeat(3), Repeat(2)];
    run_at_one(Bucket::DeleteWins, &history);
}

#[test]
fn login_survives_a_collected_logout() {
    let short = Send(Put, Until(1), Plain);
    for history in [
        &[LOGIN, LOGOUT, LOGIN, LOGOUT, Collect, Repeat(2), LOGIN][..],
        &[LOGIN, LOGOUT, Collect, CLEAR, LOGIN],
        &[LOGIN, LOGOUT, short, LOGOUT, Collect, Repeat(1), Wait, LOGIN],
    ] {
        run_at_one(Bucket::DeleteWins, history);
    }
}

#[test]
fn logout_spares_the_values_that_have_asked_for_no_life() {
    let session = [(0, LOGIN), (1, Pull(1)), (0, LOGOUT), (1, SwitchClient)];
    // The other replica has missed the logout, or the removal of its tombstone.
    for missed in [&[][..], &[(1, Collect)]] {
        run(Bucket::Shared, 2, &[&session, missed, &[(1, LOGIN), (0, Pull(1))]].concat());
    }
}

#[test]
fn logout_ends_the_successor_of_a_value_without_a_life() {
    let session = [(0, SwitchClient), (0, LOGIN), (0, SwitchClient), (0, LOGIN), (1, Pull(1))];
    run(Bucket::Shared, 2, &[&session[..], &[(0, LOGOUT), (1, LOGIN)]].concat());
}

#[test]
fn late_put_without_a_life_reopens_none() {
    let forgotten = [LOGIN, ReadEarly, SwitchClient, LOGIN, SwitchClient, LOGOUT, Collect];
    run_at_one(Bucket::Shared, &[&forgotten[..], &[Repeat(1), LOGIN]].concat());
}

#[test]
fn emptied_tally_of_a_living_writer_outlasts_a_collection() {
    let assign = Send(Assign("y"), Unset, WithoutId);
    run(Bucket::Siblings, 3, &[UP, RESET, assign, Collect, UP].map(|step| (0, step)));
}

#[test]
fn repeated_change_does_not_prolong_a_value() {
    let (assign, put) = (Send(Assign("x"), Unset, Plain), Send(Put, Until(1), Plain));
    run(Bucket::Siblings, 2, &[(0, assign), (1, put), (0, Pull(1)), (0, Repeat(1))]);
}

/// A reset reads and arrives at every moment of a join, and at every replica.
#[test]
fn reset_beside_a_join_is_exact_or_refused() {
    let join = [
        (1, UP),
        (1, DOWN),
        (0, Pull(1)),
        (0, UP),
        (1, UP),
        (1, Pull(2)),
        (0, Agree),
        (0, Join),
        (0, JoinAll),
        (0, JoinAll),
        (1, UP),
        (1, DOWN),
        (0, Pull(1)),
    ];
    for (read, sent) in (0..=join.len()).flat_map(|sent| (0..=sent).map(move |read| (read, sent))) {
        for (reset, at) in [RESET, LOGOUT].into_iter().flat_map(|it| (0..3).map(move |at| (it, at)))
        {
            let mut history = join.to_vec();
            history.insert(sent, (at, reset));
            history.insert(read, (1, ReadEarly));
            run(Bucket::Siblings, 3, &history);
        }
    }
}
