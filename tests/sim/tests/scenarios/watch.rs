//! Watches deliver the latest state of each key.

use dynkv_sim::{
    plan::{Fault, MemberChange, Plan},
    watcher::SCENARIOS,
};

use crate::{assert_some, check, plain_key};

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

/// No client can learn a new address from a node, so watchers and operator need their seeds.
#[test]
fn seeds_lead_to_nodes_that_have_all_moved_at_once() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(seed, 3, 5_000).random_sessions(1, &[plain_key()]);
        let plan = (0..3).fold(plan, |plan, node| plan.fault(1_000, 500, Fault::Move(node)));
        Plan { watchers: true, ..plan.fault(2_000, 0, Fault::Change(MemberChange::Weight(0, 2))) }
    });
    assert_some(&coverage, "watches reset");
}
