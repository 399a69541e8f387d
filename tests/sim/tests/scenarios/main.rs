//! Simulated clusters. Most are written plans, each for a case that has broken similar stores.
//!
//! Each plan runs with one or more seeds, which determine the fate of datagrams, and must keep each
//! promise. The additional assertions check that the case did occur, or its special result.

mod absence;
mod advice;
mod aging;
mod clients;
mod conditions;
mod copies;
mod counters;
mod data;
mod defaults;
mod dials;
mod disks;
mod distance;
mod empty_replica;
mod failover;
mod founding;
mod garbage_collection;
mod gossip;
mod hints;
mod hollow;
mod large;
mod late;
mod leader;
mod listing;
mod membership;
mod missed_disks;
mod network;
mod processes;
mod regions;
mod repair;
mod replay;
mod seeds;
mod sick;
mod sizes;
mod slow;
mod turns;
mod upgrade;
mod verdicts;
mod watch;

use dynkv_sim::{
    batch::{cores, run_all},
    buckets::Bucket,
    history::Key,
    plan::Plan,
    report::{Coverage, Report},
    run::run_plan,
    workload::{Action, Step},
};

const SEEDS: usize = 8;

/// All of `seeds` if `DYNKV_FULL` is set, as in `.ci/run long`. Otherwise only the first.
fn seeds_of(seeds: std::ops::Range<u64>) -> std::ops::Range<u64> {
    if std::env::var_os("DYNKV_FULL").is_some() { seeds } else { seeds.start..seeds.start + 1 }
}

/// The [`seeds_of`] the first `count` numbers.
fn first_seeds(count: usize) -> std::ops::Range<u64> {
    seeds_of(0..count as u64)
}

/// Runs the plans of the [`first_seeds`]. Returns the coverage of all runs together.
fn check(plan: impl Fn(u64) -> Plan + Sync) -> Coverage {
    check_seeds(first_seeds(SEEDS).count(), plan)
}

/// Like [`check`], but always with so many seeds, for a case that not every seed produces.
fn check_seeds(seeds: usize, plan: impl Fn(u64) -> Plan + Sync) -> Coverage {
    let batch = run_all(seeds, cores(), |seed| plan(seed as u64));
    if let Some(report) = &batch.failed {
        panic!("{}", report.failure());
    }
    batch.coverage
}

/// Like [`check_some`], with the usual number of seeds.
fn check_each(plan: impl Fn(u64) -> Plan, expect: impl Fn(&Report)) {
    check_some(SEEDS, plan, expect);
}

/// Runs the plans of the [`first_seeds`], and calls `expect` after each.
fn check_some(seeds: usize, plan: impl Fn(u64) -> Plan, expect: impl Fn(&Report)) {
    for seed in first_seeds(seeds) {
        let report = run_plan(&plan(seed));
        assert_eq!(report.failure(), "");
        expect(&report);
    }
}

/// A key in the bucket with the default properties.
fn plain_key() -> Key {
    Key::shared(Bucket::Plain, "k0")
}

/// `times` equal steps.
fn repeat(times: usize, wait_ms: u64, action: Action, key: &Key) -> Vec<Step> {
    vec![Step::new(wait_ms, action, key); times]
}

/// The values of `key` at the end.
fn final_values<'a>(report: &'a Report, key: &Key) -> Vec<&'a str> {
    report.final_values[key].iter().map(String::as_str).collect()
}

/// Checks that an event happened.
fn assert_some(coverage: &Coverage, what: &str) {
    assert!(coverage.get(what).is_some_and(|count| *count > 0), "no {what} in {coverage:?}");
}

/// Checks that an event did not happen.
fn assert_none(coverage: &Coverage, what: &str) {
    assert_eq!(coverage.get(what).copied().unwrap_or_default(), 0, "{what} in {coverage:?}");
}
