//! Decided commands have one order, and a take removes only what it has shown.

use dynkv_models::{
    decided::{
        BLIND_BESIDE, Bug,
        Command::{self, Blind, Increment, Look, Take},
        LOSER_SHOWN, READ_STORED, World,
    },
    engine::{Coverage, search::search, shrink::shrink, walk::walk},
};

const STATES_MAX: usize = 20_000_000;

fn search_all(commands: &'static [Command], restarts: u8) -> Coverage {
    let world = World { commands, restarts, bug: None };
    let search = search(&world, 200, STATES_MAX);
    if let Some(failure) = search.failed {
        panic!("{}", shrink(&world, failure).show(&world));
    }
    assert!(search.complete, "{} states were not enough", search.states);
    search.coverage
}

#[test]
fn two_leaders_keep_the_rules_in_every_schedule() {
    assert!(search_all(&[Increment, Increment], 2).count(LOSER_SHOWN) > 0);
    assert!(search_all(&[Blind, Increment, Look], 2).count(READ_STORED) > 0);
    assert!(search_all(&[Blind, Take, Take], 2).count(READ_STORED) > 0);
    assert!(search_all(&[Blind, Increment, Take], 2).count(BLIND_BESIDE) > 0);
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn three_leaders_keep_the_rules_in_every_schedule() {
    for commands in [&[Increment, Increment, Take], &[Increment, Take, Look]] {
        search_all(commands, 1);
    }
}

#[test]
fn four_leaders_keep_the_rules_in_random_schedules() {
    let world = World { commands: &[Increment, Increment, Take, Take], restarts: 2, bug: None };
    for seed in 0..100_000 {
        if let Err(failure) = walk(&world, seed, 60, &mut Coverage::default()) {
            panic!("{}", shrink(&world, failure).show(&world));
        }
    }
}

#[test]
fn simpler_rules_break_a_promise() {
    let cases: [(Bug, &[Command], &str); 7] = [
        (Bug::PromiseBroken, &[Increment, Increment], "of two"),
        (Bug::OnlyLowerRefused, &[Increment, Increment], "of two"),
        (Bug::CopyCovers, &[Increment, Increment], "of two"),
        (Bug::ReadNotStored, &[Blind, Look, Look], "a command follows"),
        (Bug::ReadStoredBlindly, &[Blind, Increment, Look], "of two"),
        (Bug::TakeRemovesCopy, &[Blind, Blind, Take], "a take"),
        (Bug::TakeEndsLife, &[Blind, Blind, Take], "a take"),
    ];
    for (bug, commands, promise) in cases {
        let world = World { commands, restarts: 1, bug: Some(bug) };
        let broken = search(&world, 200, STATES_MAX).failed.map(|it| it.violation.promise);
        assert!(broken.is_some_and(|broken| broken.starts_with(promise)), "{bug:?}: {broken:?}");
    }
}
