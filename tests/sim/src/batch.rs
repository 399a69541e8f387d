//! Many runs in parallel. Each run is single-threaded.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering},
};

use parking_lot::Mutex;

use crate::{
    plan::Plan,
    report::{Coverage, Report, add},
    run::run_plan,
};

/// Result of a batch.
#[derive(Debug)]
pub struct Batch {
    /// Coverage of all runs together.
    pub coverage: Coverage,
    /// Number of runs made.
    pub runs: usize,
    /// A failed run. No run begins after it.
    pub failed: Option<Box<Report>>,
}

/// Number of cores of this machine.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for all items, `jobs` at once, and returns the results in the order of the items.
pub fn in_parallel<I: Sync, T: Send>(
    items: &[I],
    jobs: usize,
    work: impl Fn(&I) -> T + Sync,
) -> Vec<T> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(result) = items.get(at).map(&work) else { return };
                    results.lock().insert(at, result);
                }
            });
        }
    });
    results.into_inner().into_values().collect()
}

/// Runs the plans `plan(0)` to `plan(count - 1)`, and stops after the first failure.
pub fn run_all(count: usize, jobs: usize, plan: impl Fn(usize) -> Plan + Sync) -> Batch {
    let next = AtomicUsize::new(0);
    let batch = Mutex::new(Batch { coverage: Coverage::new(), runs: 0, failed: None });
    let lock = || batch.lock();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= count || lock().failed.is_some() {
                        return;
                    }
                    let report = run_plan(&plan(at));
                    let mut batch = lock();
                    batch.runs += 1;
                    add(&mut batch.coverage, &report.coverage);
                    if report.verdict.is_err() {
                        batch.failed.get_or_insert_with(|| Box::new(report));
                    }
                }
            });
        }
    });
    batch.into_inner()
}
