//! The repairs that operators have started.

use dynkv_client::Client;
use dynkv_client::proto::{RepairRun, RunState};
use dynkv_client::ring::NodeId;

use crate::nodes::{NodeAnswer, answer_time, ask_each, member_ids, run_state};
use crate::report::reports;

/// Asks all members for the state of their repairs.
pub async fn report(client: &Client) -> RepairsReport {
    RepairsReport::of(&ask_repairs(client, &member_ids(&client.view())).await)
}

/// A node and its current or latest repair since its start.
pub type RepairAnswer = NodeAnswer<Option<RepairRun>>;

/// Asks nodes for the state of their repairs.
pub async fn ask_repairs(client: &Client, nodes: &[NodeId]) -> Vec<RepairAnswer> {
    let limit = answer_time(client);
    let rows = ask_each(client, nodes, |node| client.repair_status(node).timeout(limit)).await;
    rows.into_iter().map(|row| row.map(|reply| reply.run)).collect()
}

reports! {
    /// The repairs of a cluster.
    pub struct RepairsReport, pub fn of(rows: &[RepairAnswer]) {
        /// The repair of each node.
        nodes: Vec<NodeAnswer<Repair>> = rows.iter().map(|row| row.with(Repair::of)).collect(),
    }

    /// The repair of one node.
    pub struct Repair, fn of(run: &Option<RepairRun>) {
        /// The current or latest one since its start.
        run: Option<Run> = run.as_ref().map(Run::of),
    }

    /// The progress of a repair.
    pub struct Run, pub fn of(run: &RepairRun) {
        /// Counts the repairs since the node's start.
        number: u64 = run.number,
        /// The partition; `None` for all.
        partition: Option<u32> = run.partition,
        /// `running`, `done`, `stopped` or `failed`.
        state: &'static str = run_state(run.state),
        /// The time since it began.
        age_ms: u64 = run.age_ms,
        /// How long it has run.
        took_ms: u64 = run.took_ms,
        /// The finished comparisons.
        compared: u64 = run.compared,
        /// All comparisons: one for each partition and other home replica.
        comparisons: u64 = run.comparisons,
        /// The entries that differed.
        differences: u64 = run.differences,
        /// The states that the node has received.
        pulled: u64 = run.pulled,
        /// The states that it has sent.
        pushed: u64 = run.pushed,
        /// The length of both.
        bytes: u64 = run.bytes,
        /// The mean rate.
        bytes_per_s: u64 = run.bytes.saturating_mul(1000) / run.took_ms.max(1),
        /// The remaining time at the same speed.
        eta_ms: Option<u64> = eta_ms(run),
        /// The steps that failed.
        errors: u64 = run.errors,
        /// The latest of their errors.
        last_errors: Vec<String> = run.last_errors.clone(),
    }
}

/// The remaining time, if the repair continues at the same speed.
fn eta_ms(run: &RepairRun) -> Option<u64> {
    let left = run.comparisons.saturating_sub(run.compared);
    let known = run.state == RunState::Running && run.compared > 0;
    let eta = u128::from(run.took_ms) * u128::from(left) / u128::from(run.compared.max(1));
    known.then(|| u64::try_from(eta).unwrap_or(u64::MAX))
}
