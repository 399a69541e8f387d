//! Random plans from fixed seeds. `.ci/run long` adds fresh seeds.

use dynkv_sim::{
    batch::{Batch, cores, run_all},
    buckets::Bucket,
    plan::{FaultKind, Plan},
    report::missing,
    run::{run, run_plan},
};

use crate::first_seeds;

/// Runs a plan for each of `seeds`.
fn check(seeds: &[u64], plan: impl Fn(u64) -> Plan + Sync) -> Batch {
    let batch = run_all(seeds.len(), cores(), |at| plan(seeds[at]));
    if let Some(report) = &batch.failed {
        panic!("{}", report.failure());
    }
    batch
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn random_plans_keep_every_promise() {
    let seeds: Vec<u64> = (5_000_000..5_000_060).collect();
    let coverage = check(&seeds, Plan::draw).coverage;
    // Rarer events are required in the larger batches of `.ci/run long`.
    let missing: Vec<_> =
        missing(&coverage).into_iter().filter(|what| !what.starts_with("nodes: ")).collect();
    assert!(missing.is_empty(), "no {missing:?} in {coverage:?}");
}

/// Seeds whose plans have found bugs.
const PAST_FAILURES: [u64; 17] = [
    // Every home denied a put that was still on its way, and it was written twice.
    1040,
    // A retry found its own version and another home's, and did not report a possible duplicate.
    20006,
    // Fails if the homes are not asked about a retry.
    20087,
    // An old disk agreed to a round of garbage collection before it was recognised.
    2092,
    // A node with a new disk had promised a newer round than the others, and refused their states.
    2075,
    // A coordinator's write failed, and it acknowledged the state that it read afterwards.
    3160,
    // A home's write failed, but its hint for another home counted as a copy. When a hint for this
    // home was delivered, both copies were on one disk.
    518,
    // A new disk was asked about a put before it was admitted, and was taken for an old one.
    5010,
    // A read dropped the coordinator's own state as outdated. Another replica then reported the
    // same state, which was ignored as well, so the answer was stale.
    720680,
    // A mistake of the checker: a drifted index had lost the age of a tombstone.
    248546766079044,
    // A bit had flipped in a deleted key. Its home could not drop it, and no other home still had
    // the key to heal it.
    4204774,
    // A node held a partition for a moment while it gave up others. The partition was taken for
    // deleted, and an old version stayed on disk.
    4200861,
    // A removed member was taken for reachable, since no connection to it had been tried. The
    // others waited for its proposal.
    91103084025195,
    4203395,
    // A promise had failed on a full disk and was never written again, so a refill stalled.
    5000029,
    // A damaged record was healed without a replica whose writes failed, and lost a delete.
    258970566833148,
    // A mistake of the checker: it took a watcher's get of 2 ms ago for one that never ends.
    219643480316855,
];

#[test]
fn past_failures_stay_fixed() {
    check(&PAST_FAILURES, Plan::draw);
}

#[test]
fn same_seed_gives_the_same_run() {
    for seed in [7, 1040] {
        let (first, second) = (run(seed), run(seed));
        assert_eq!(first.log, second.log, "seed {seed}");
    }
}

#[test]
fn every_request_succeeds_without_faults() {
    for seed in first_seeds(5) {
        let mut plan = Plan::draw_with(seed, &[]);
        // In this bucket a put is refused if it adds too many siblings.
        plan.keys.retain(|key| key.bucket != Bucket::One);
        let report = run_plan(&plan);
        assert_eq!(report.failure(), "");
        for what in ["puts unknown", "gets failed", "possible duplicates"] {
            assert_eq!(report.coverage[what], 0, "seed {seed}: {what} in {:?}", report.coverage);
        }
        assert_eq!(
            report.coverage["puts refused"], report.coverage["foreign contexts refused"],
            "seed {seed}"
        );
        assert!(report.coverage["puts done"] > 20, "{:?}", report.coverage);
    }
}

/// Every run cuts links, so that clients retry at other coordinators.
#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn retry_at_another_node_writes_once() {
    let seeds: Vec<u64> = (0..12).collect();
    let kinds = [FaultKind::Cut, FaultKind::DiskErrors, FaultKind::Kill];
    let batch = check(&seeds, |seed| Plan::draw_with(seed, &kinds));
    assert!(batch.coverage["nodes: puts_repeated"] > 0, "{:?}", batch.coverage);
}

/// Much is collected and little else happens. The hunt for planted bugs of garbage collection uses
/// the same plans.
#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn garbage_collection_survives_slow_nodes() {
    let kinds = [FaultKind::SlowNode, FaultKind::Storm, FaultKind::Cut, FaultKind::SlowDisk];
    let seeds: Vec<u64> = (73..85).collect();
    let batch =
        check(&seeds, |seed| Plan::draw_with(seed, &kinds).grace([0, 100, 500][seed as usize % 3]));
    assert!(batch.coverage["nodes: tombstones_dropped"] > 0, "{:?}", batch.coverage);
    assert!(batch.coverage["nodes: states_refused_outdated"] > 0, "{:?}", batch.coverage);
}
