//! The reconfiguration protocol holds in random and in all small schedules; planted mistakes are
//! caught.

use dynkv_models::{
    engine::{
        Coverage, Failure, Model as _,
        batch::{cores, walk_all},
        search::search,
        shrink::shrink,
        walk::{replay, walk},
    },
    reconfig::{Bug, REQUIRED_COVERAGE, Step, World},
};

/// How many of the small worlds are explored: those that take seconds. For the others run
/// `cargo run --release -p dynkv-models -- reconfig --exhaustive 300`.
const WORLDS: usize = 4;

#[test]
fn random_schedules_keep_every_promise() {
    let batch = walk_all(50_000, cores(), |at| World::schedule(at, None));
    if let Some((seed, world, failure)) = batch.failed {
        panic!("seed {seed}\n{}", shrink(&world, failure).show(&world));
    }
    let missing: Vec<_> =
        REQUIRED_COVERAGE.iter().filter(|what| batch.coverage.count(what) == 0).collect();
    assert!(missing.is_empty(), "never happened: {missing:?}");
}

#[test]
fn all_schedules_of_small_worlds_keep_every_promise() {
    for (about, world) in World::small().into_iter().take(WORLDS) {
        let search = search(&world, 300, 1_000_000);
        if let Some(failure) = search.failed {
            panic!("{about}\n{}", shrink(&world, failure).show(&world));
        }
        assert!(search.complete, "{about}: {} states were not enough", search.states);
        assert!(search.states > 10_000, "{about}: only {} states", search.states);
        assert!(search.coverage.count("changes decided") > 0, "{about}: nothing was decided");
    }
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn planted_mistakes_are_caught() {
    let missed: Vec<String> = Bug::ALL
        .iter()
        .filter(|&&bug| {
            let batch = walk_all(bug.schedules_max(), cores(), |at| World::schedule(at, Some(bug)));
            batch.failed.is_none()
        })
        .map(|bug| format!("{bug} within {}", bug.schedules_max()))
        .collect();
    assert!(missed.is_empty(), "{missed:?}");
}

#[test]
fn exhaustive_search_finds_a_planted_mistake() {
    let (_, mut world) = World::small().swap_remove(1);
    world.bug = Some(Bug::JoinWithoutSync);
    let failure = search(&world, 300, 1_000_000).failed.expect("a replica without data is found");
    assert!(!failure.steps.is_empty());
}

/// The first schedule that catches [`Bug::OneStepLeave`].
fn failing_schedule() -> (World, Failure<Step>) {
    (0..1000)
        .find_map(|seed| {
            let (world, seed, steps_max) = World::schedule(seed, Some(Bug::OneStepLeave));
            let failure = walk(&world, seed, steps_max, &mut Coverage::default()).err()?;
            Some((world, failure))
        })
        .expect("the mistake is found")
}

#[test]
fn same_seed_gives_the_same_schedule() {
    assert_eq!(failing_schedule().1.steps, failing_schedule().1.steps);
}

#[test]
fn shrunk_schedule_needs_every_step() {
    let (world, failure) = failing_schedule();
    let small = shrink(&world, failure.clone());
    assert!(small.steps.len() <= failure.steps.len());
    assert_eq!(small.violation.promise, failure.violation.promise);
    let walked = small.walked();
    for at in 0..walked.len() {
        let mut fewer = walked.to_vec();
        fewer.remove(at);
        let other = replay(&world, &fewer).err().map(|failure| failure.violation.promise);
        assert_ne!(other, Some(small.violation.promise), "step {at} of {walked:?} is not needed");
    }
    let text = small.show(&world);
    assert!(
        text.contains(&world.title()) && text.ends_with(&format!("broken: {}\n", small.violation)),
        "{text}"
    );
}
