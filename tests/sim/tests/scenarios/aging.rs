//! Promise 16: costs follow the living keys.

use dynkv_sim::data::aging;

use crate::first_seeds;

#[test]
fn distance_does_not_slow_collection_down() {
    let rate = aging::rate_across_regions(1);
    assert!(rate >= 3_700.0, "{rate}");
}

#[test]
fn new_buckets_end_few_rounds() {
    for seed in first_seeds(3) {
        let (begun, decided) = aging::rounds_beside_new_buckets(seed);
        assert!(4 * (begun - decided) < begun, "{decided} of {begun} rounds were decided");
    }
}

#[test]
fn longer_grace_period_holds_within_a_pass() {
    let [before, after] = aging::tombstones_after_a_longer_grace(1);
    assert!(before > 2_000 && after == before, "{before} {after}");
}

#[test]
#[ignore = "takes half a minute"]
fn collection_keeps_up_with_deletes() {
    let [first, second, third] = aging::garbage_under_full_load(1);
    println!("{first} {second} {third}");
    assert!(third <= first.max(second) * 3 / 2 && third < 8_000, "{first} {second} {third}");
}

#[test]
fn fifty_turnovers_cost_no_more_than_five() {
    let [early, late] = aging::costs_of_turnovers(1);
    assert!(late.0 <= early.0 * 3 / 2 && late.1 <= early.1 * 3 / 2, "{early:?} {late:?}");
}

#[test]
fn bucket_without_a_ttl_is_searched_in_time() {
    let seconds = aging::stay_of_expired_keys(1);
    assert!((59..=80).contains(&seconds), "{seconds}");
}

#[test]
fn metric_names_the_cause_of_overdue_garbage() {
    for (is_down, expected) in [(true, "member"), (false, "clock")] {
        let [(cause, seconds), (_, later)] = aging::overdue_during_a_fault(1, is_down);
        assert_eq!((&cause[..], later), (expected, 0));
        assert!((220..=240).contains(&seconds), "{seconds}");
    }
}

#[test]
fn hollow_hint_stays_until_it_is_delivered() {
    for seed in first_seeds(4) {
        assert_eq!(aging::replica_misses_expired_values(seed, 3), ([50, 50], 0));
        let ([replacing, new], old_values) = aging::replica_misses_expired_values(seed, 5);
        assert!(replacing > 10 && new > 10, "{replacing}, {new}");
        assert_eq!(old_values, 0);
    }
}

#[test]
fn slow_clock_shortens_no_grace_period() {
    assert_eq!(aging::tombstones_of_a_slow_clock(1), [20, 0]);
}

#[test]
fn empty_pages_make_progress_through_tombstones() {
    for seed in first_seeds(3) {
        let (keys, pages) = aging::pages_behind_tombstones(seed, 6_000);
        assert_eq!(keys, ["k006000", "k006001", "k006002"]);
        assert!((2..=4).contains(&pages), "{pages}");
    }
}

#[test]
fn former_bucket_costs_a_new_client_few_bytes() {
    let bytes = aging::bytes_of_former_buckets(1);
    assert!(bytes < 25, "{bytes}");
}

#[test]
fn tombstones_do_not_slow_a_diagnosis_down() {
    let [before, after] = aging::diagnoses_across_regions(1);
    assert!(after <= before * 5 / 4, "{before:?} {after:?}");
}

#[test]
fn interrupted_copy_keeps_no_collected_key() {
    assert_eq!(aging::notes_of_a_copy_that_name_a_deleted_key(1), [1, 0]);
}
