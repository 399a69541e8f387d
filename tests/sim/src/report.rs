//! Result of a run, and its description for people.

use std::{collections::BTreeMap, fmt::Write as _, process::Command};

use crate::{
    checker::Violation, history::Key, log::Line, plan::Plan, plan_file, replicas::Replica,
};

/// How often each interesting event happened. A run proves nothing about events it lacks.
pub type Coverage = BTreeMap<String, u64>;

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The plan that was run.
    pub plan: Plan,
    /// Faults, answers to clients, and counters of the nodes.
    pub coverage: Coverage,
    /// The values of each key at the end.
    pub final_values: BTreeMap<Key, Vec<String>>,
    /// The broken promise, if there is one.
    pub verdict: Result<(), Violation>,
    /// All events.
    pub log: Vec<Line>,
    /// What the nodes hold in the end of the key whose promise was broken.
    pub replicas: Vec<Replica>,
}

impl Report {
    /// Describes a failure, and writes its plan into a file so that it can be repeated. Empty if
    /// every promise held.
    pub fn failure(&self) -> String {
        let Err(violation) = &self.verdict else { return String::new() };
        let commit = commit().unwrap_or_else(|| "unknown".into());
        let repeat = match plan_file::save(&self.plan) {
            Ok(path) => format!("to repeat it: {}", plan_file::command(&path)),
            Err(error) => format!("its plan was not written: {error}"),
        };
        format!(
            "{}\n{}seed {}, commit {commit}: {violation}\n{repeat}\n",
            self.events(),
            self.plan,
            self.plan.seed
        )
    }

    /// All faults, and the requests and replicas of the key whose promise was broken. If no single
    /// key is concerned, all requests.
    fn events(&self) -> String {
        let mut text = String::new();
        let key = self.verdict.as_ref().err().and_then(|violation| violation.key.as_ref());
        for line in self
            .log
            .iter()
            .filter(|line| key.is_none() || line.key.is_none() || line.key.as_ref() == key)
        {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{line}");
        }
        if let Some(key) = key {
            let _ = writeln!(text, "replicas of {key} at the end:");
            for replica in &self.replicas {
                let _ = writeln!(text, "  {replica}");
            }
        }
        text
    }
}

/// The commit of the source, if git is installed and the source is a repository.
fn commit() -> Option<String> {
    // Cargo sets the variable for tests and `cargo run`.
    let directory = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| ".".into());
    let mut git = Command::new("git");
    git.arg("-C").arg(directory).args(["describe", "--always", "--dirty", "--abbrev=12"]);
    let output = git.output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    (output.status.success() && !text.trim().is_empty()).then(|| text.trim().to_owned())
}

/// Adds the coverage of another run.
pub fn add(sum: &mut Coverage, coverage: &Coverage) {
    for (what, count) in coverage {
        *sum.entry(what.clone()).or_default() += count;
    }
}

/// Events that a batch of some hundred runs must contain.
pub const REQUIRED_COVERAGE: [&str; 48] = [
    // Faults.
    "kills",
    "power losses",
    "blackouts",
    "pauses",
    "cuts",
    "splits",
    "storms",
    "slow nodes",
    "slow disks",
    "failing disks",
    "full disks",
    "clock jumps",
    "moves",
    "wiped disks",
    "restored disks",
    "cloned disks",
    "rotten disks",
    "drifted indexes",
    "restarts",
    // Answers to clients.
    "puts done",
    "puts refused",
    "puts unknown",
    "possible duplicates",
    "foreign contexts refused",
    "gets done",
    "gets failed",
    "gets with siblings",
    // Counters of the nodes.
    "nodes: hedged_reads",
    "nodes: read_repairs",
    "nodes: puts_repeated",
    "nodes: incarnations_renewed",
    "nodes: lww_discarded",
    "nodes: puts_refused_siblings",
    "nodes: comparisons_equal",
    "nodes: states_pulled",
    "nodes: states_pushed",
    "nodes: records_healed",
    "nodes: tree_drifts",
    "nodes: gc_decided",
    "nodes: gc_abandoned",
    "nodes: tombstones_dropped",
    "nodes: contexts_compacted",
    "nodes: states_refused_outdated",
    "nodes: disks_set_aside",
    "nodes: disks_admitted",
    "nodes: map_changes",
    "nodes: puts_refused_condition",
    "repairs after the faults",
];

/// The required events that did not happen.
pub fn missing(coverage: &Coverage) -> Vec<&'static str> {
    REQUIRED_COVERAGE
        .into_iter()
        .filter(|what| coverage.get(*what).is_none_or(|count| *count == 0))
        .collect()
}
