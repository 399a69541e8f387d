//! No schedule of missing or replaced disks loses a write; planted mistakes do.

use dynkv_models::{
    disks::{Bug, Operator, World},
    engine::{search::search, shrink::shrink},
};

const STATES_MAX: usize = 5_000_000;

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn only_an_operator_gives_up_data() {
    let mounts = ["a store returns", "a store is set aside", "a loss is accepted"];
    for (operator, events) in
        [(Operator::Mounts, &mounts[..]), (Operator::Replaces, &["a refill ends"])]
    {
        let world = World { operator, starts: 5, writes: 1, bug: None };
        let search = search(&world, 200, STATES_MAX);
        if let Some(failure) = search.failed {
            panic!("{}", shrink(&world, failure).show(&world));
        }
        assert!(search.complete, "{} states were not enough", search.states);
        assert!(events.iter().all(|event| search.coverage.count(event) > 0), "{world:?}");
    }
}

#[test]
fn planted_mistakes_are_caught() {
    for (operator, bug) in [
        (Operator::Mounts, Bug::NeverWaits),
        (Operator::Mounts, Bug::WaitsForLastDisk),
        (Operator::Mounts, Bug::CollectsMeanwhile),
        (Operator::Mounts, Bug::SetsAside),
        (Operator::Mounts, Bug::IgnoresReturned),
        (Operator::Replaces, Bug::ReadyWhenEmpty),
        (Operator::Replaces, Bug::ReadyDespiteHint),
        (Operator::Replaces, Bug::ReadyWithoutSpreading),
    ] {
        let world = World { operator, starts: 4, writes: 1, bug: Some(bug) };
        assert!(search(&world, 200, STATES_MAX).failed.is_some(), "{bug:?}");
    }
}
