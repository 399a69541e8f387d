//! Watches deliver the latest state of each key.

use dynkv_sim::{plan::Plan, watcher::SCENARIOS};

use crate::{assert_some, check};

#[test]
fn each_scenario_keeps_the_copy_equal() {
    for (name, scenario) in SCENARIOS {
        for seed in 1..3 {
            if let Err(violation) = scenario(seed) {
                panic!("{name}, seed {seed}: {violation}");
            }
        }
    }
}

#[test]
fn copies_are_equal_after_random_faults() {
    let coverage = check(|seed| Plan { watchers: true, ..Plan::draw(5_100_000 + seed) });
    assert_some(&coverage, "watches reset");
    assert_some(&coverage, "watches resumed");
}
