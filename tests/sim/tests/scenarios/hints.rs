//! Home replicas that are out of reach, and the hints kept for them.

use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, Plan},
    plans,
    workload::Action,
};

use crate::{assert_none, assert_some, check, plain_key, repeat};

const KEPT: &str = "nodes: hints_kept";
const DELIVERED: &str = "nodes: hints_delivered";

/// No client reads or writes after the home replica is back.
#[test]
fn hints_are_delivered_without_traffic() {
    let coverage = check(|seed| {
        Plan::quiet(seed, 3, 25_000)
            .session(repeat(20, 200, Action::BlindPut, &plain_key()))
            .session(repeat(20, 210, Action::ReadModifyWrite, &Key::shared(Bucket::Lww, "k0")))
            .fault(1_000, 9_000, Fault::Kill(seed as usize % 3))
    });
    assert_some(&coverage, KEPT);
    assert_some(&coverage, DELIVERED);
    assert_none(&coverage, "repairs after the faults");
}

#[test]
fn hints_find_a_moved_target() {
    let coverage = check(|seed| {
        Plan::quiet(seed, 3, 25_000)
            .session(repeat(30, 200, Action::ReadModifyWrite, &plain_key()))
            .fault(1_000, 6_000, Fault::Move(seed as usize % 3))
    });
    assert_some(&coverage, "moves");
    assert_some(&coverage, DELIVERED);
    assert_none(&coverage, "repairs after the faults");
}

/// The nodes with the hints lose power before the target is back, and return later.
#[test]
fn hints_survive_power_loss_of_their_holder() {
    let coverage = check(|seed| {
        let target = seed as usize % 5;
        let plan = Plan::quiet(seed, 5, 40_000)
            .session(repeat(20, 200, Action::ReadModifyWrite, &plain_key()))
            .session(repeat(20, 210, Action::BlindPut, &Key::shared(Bucket::Strict, "k0")))
            .fault(1_000, 14_000, Fault::Kill(target));
        (1..5).fold(plan, |plan, other| {
            plan.fault(8_000 + 500 * other as u64, 12_000, Fault::PowerLoss((target + other) % 5))
        })
    });
    assert_some(&coverage, KEPT);
    assert_some(&coverage, DELIVERED);
}

#[test]
fn fallback_reuses_no_dots() {
    let coverage = check(plans::fallback_writes_twice);
    assert_some(&coverage, "nodes: puts_fallback");
    assert_some(&coverage, "nodes: puts_sloppy");
    assert_some(&coverage, DELIVERED);
}

/// Each short absence begins new hints.
#[test]
fn hints_reach_a_flapping_home() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(seed, 4, 30_000)
            .session(repeat(60, 300, Action::ReadModifyWrite, &plain_key()))
            .session(repeat(60, 310, Action::BlindPut, &plain_key()));
        (0..8).fold(plan, |plan, turn| {
            plan.fault(
                1_000 + 3_000 * turn,
                1_400 + 200 * turn,
                Fault::Split(vec![seed as usize % 4]),
            )
        })
    });
    assert_some(&coverage, "nodes: hints_kept");
    assert_some(&coverage, DELIVERED);
}

#[test]
fn hints_survive_power_loss_of_their_target() {
    // Odd seeds, because anti-entropy would repair what is missing.
    let coverage = check(|seed| plans::hint_target_loses_power(2 * seed + 1));
    assert_some(&coverage, DELIVERED);
    assert_some(&coverage, "power losses");
    assert_none(&coverage, "repairs after the faults");
}

/// A slow home replica is replaced by a fallback, and acknowledges later. The two must count as one
/// copy.
#[test]
fn late_home_and_its_fallback_count_once() {
    let wide = Key::shared(Bucket::Wide, "k0");
    let coverage = check(|seed| {
        let plan = Plan::quiet(seed, 5, 30_000)
            .session(repeat(40, 200, Action::ReadModifyWrite, &wide))
            .session(repeat(40, 210, Action::BlindPut, &wide));
        (0..6).fold(plan, |plan, turn| {
            plan.fault(
                1_000 + 3_000 * turn,
                2_000,
                Fault::SlowNode(turn as usize % 5, 150 + 50 * seed),
            )
        })
    });
    assert_some(&coverage, KEPT);
}
