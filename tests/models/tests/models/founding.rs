//! A cluster is founded at most once, in random and in all small schedules; planted mistakes are
//! caught.

use dynkv_models::{
    engine::{
        batch::{cores, walk_all},
        search::search,
        shrink::shrink,
    },
    founding::{Bug, REQUIRED_COVERAGE, World},
};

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
    for (about, world) in World::small() {
        let search = search(&world, 200, 1_000_000);
        if let Some(failure) = search.failed {
            panic!("{about}\n{}", shrink(&world, failure).show(&world));
        }
        assert!(search.complete, "{about}: {} states were not enough", search.states);
        assert!(search.coverage.count("an attempt founds the cluster") > 0, "{about}");
    }
}

#[test]
fn planted_mistakes_are_caught() {
    let missed: Vec<String> = Bug::ALL
        .iter()
        .filter(|&&bug| {
            walk_all(500_000, cores(), |at| World::schedule(at, Some(bug))).failed.is_none()
        })
        .map(ToString::to_string)
        .collect();
    assert!(missed.is_empty(), "{missed:?}");
}
