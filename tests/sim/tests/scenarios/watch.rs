//! Watches deliver the latest state of each key.

use dynkv_sim::{
    plan::{Fault, MemberChange, Plan},
    sick::{self, Layout, Operation, Row},
    watcher::{SCENARIOS, one_node, sick_member},
};

use crate::{assert_some, check, plain_key, seeds_of};

#[test]
fn each_scenario_keeps_the_copy_equal() {
    for (name, scenario) in SCENARIOS {
        for seed in seeds_of(1..3) {
            if let Err(violation) = scenario(seed) {
                panic!("{name}, seed {seed}: {violation}");
            }
        }
    }
}

fn passes(seeds: std::ops::Range<u64>, scenario: dynkv_sim::founding::Scenario) {
    for seed in seeds_of(seeds) {
        if let Err(violation) = scenario(seed) {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn synced_is_complete_beside_a_returned_node() {
    passes(1..4, sick_member::synced_beside_a_returned_node);
}

#[test]
fn changes_pass_each_sick_member() {
    for (sickness, seed) in sick_member::Sick::ALL.into_iter().zip(1..) {
        if let Err(violation) = sick_member::changes_pass(sickness, seed) {
            panic!("{sickness:?}, seed {seed}: {violation}");
        }
    }
}

#[test]
fn expiries_are_reported_in_time() {
    passes(1..4, sick_member::expiries_are_reported);
}

#[test]
fn expiries_beyond_the_memory_are_reported() {
    passes(1..2, sick_member::expiries_exceed_the_memory);
}

#[test]
fn rolling_restart_replays_nothing() {
    passes(1..3, sick_member::rolling_restart_replays_nothing);
}

#[test]
fn erased_key_stays_off_the_disks() {
    passes(1..3, sick_member::erased_key_stays_off_the_disks);
}

#[test]
fn lone_value_ends_with_its_node() {
    passes(1..3, sick_member::lone_value_ends_with_its_node);
}

#[test]
fn spread_value_needs_no_reset() {
    passes(1..3, sick_member::spread_value_needs_no_reset);
}

#[test]
fn busy_consumer_gets_an_expiry() {
    passes(1..3, sick_member::busy_consumer_gets_an_expiry);
}

#[test]
fn dead_member_costs_no_gets() {
    passes(1..3, sick_member::dead_member_costs_no_gets);
}

#[test]
fn stall_names_its_cause() {
    passes(1..3, sick_member::stall_names_its_cause);
}

#[test]
fn start_does_not_await_a_dead_member_after_a_join() {
    let row = Row::new(sick::Fault::Killed, Layout::Unrelated, 1);
    let cells = row.run(&[Operation::Synced, Operation::Join]);
    // A start during the move resets after 1 s. Waiting for the dead member would take 2 s.
    assert!(
        matches!(cells[0], sick::Cell::Right { longest, .. } if longest.as_millis() < 1500),
        "{cells:?}"
    );
}

#[test]
fn clients_of_one_node_keep_working() {
    passes(1..3, one_node::sick_node_sends_it_away);
    passes(1..2, one_node::former_replica_reports_a_gap);
    passes(1..2, one_node::poll_continues_after_a_restart);
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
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
