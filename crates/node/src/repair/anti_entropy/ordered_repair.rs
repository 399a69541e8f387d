//! Repairs that operators start: compares this node with all its peers now, and reports progress.
//!
//! Periodic comparisons continue, except with the peers that the repair is working on: two passes
//! would send every state twice.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dynkv_proto::{
    Failure, FailureCode, RepairReply, RepairStatusReply, RunState, StopRepairReply,
};
use dynkv_ring::NodeId;
use futures_util::{StreamExt, stream};

use crate::repair::anti_entropy::{
    progress::{Progress, Run},
    repair::Look,
    service::AntiEntropy,
};

/// How often a differing partition is repaired. Without a limit, the repair of a partition with
/// constant writes would not end.
const LOOKS_MAX: u32 = 3;

/// Attempts with a peer that does not answer or is still building trees, and the pause between
/// them.
const ATTEMPTS_MAX: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);

/// Concurrent comparisons.
pub(super) const PASSES_MAX: usize = 8;

impl AntiEntropy {
    /// Starts a repair, unless one is running.
    pub(crate) fn start_repair(&self, partition: Option<u32>) -> Result<RepairReply, Failure> {
        let core = &self.core;
        let view = core.cluster.view();
        if let Err(reason) = core.cluster.serving(&view) {
            return Err(Failure::not_done(FailureCode::NotServing, reason.to_string()));
        }
        let me = core.cluster.me.id;
        if let Some(partition) = partition
            && !core.replica.trees.holds(partition)
        {
            let message = format!(
                "node {me} is not a replica of partition {partition}: see `dyn ring locate`"
            );
            return Err(Failure::not_done(FailureCode::Invalid, message));
        }
        let repairs = &self.repairs;
        let mut latest = repairs.latest();
        let started = latest.as_ref().is_none_or(|run| run.state != RunState::Running);
        if started {
            let number = latest.as_ref().map_or(0, |run| run.number) + 1;
            *latest = Some(Run::new(number, partition));
            repairs.ordered.notify_one();
        }
        let run = latest
            .as_ref()
            .map(Run::to_message)
            .expect("a repair exists: it was started above if there was none");
        Ok(RepairReply { started, run })
    }

    /// The state of the latest repair.
    pub(crate) fn repair_status(&self) -> RepairStatusReply {
        let core = &self.core;
        let run = self.repairs.latest().as_ref().map(Run::to_message);
        RepairStatusReply { node: core.cluster.me.id, run }
    }

    /// Stops the running repair. States in transit are still merged.
    pub(crate) fn stop_repair(&self) -> StopRepairReply {
        let repairs = &self.repairs;
        let stopped = repairs.running();
        if let Some(number) = stopped {
            repairs.change(number, |run| run.end(RunState::Stopped));
            repairs.stopped.notify_one();
        }
        StopRepairReply {
            stopped: stopped.is_some(),
            run: repairs.latest().as_ref().map(Run::to_message),
        }
    }

    /// Runs repairs until the node stops.
    pub(crate) async fn run_repairs(self: Arc<Self>) {
        let repairs = &self.repairs;
        loop {
            let Some(number) = repairs.running() else {
                repairs.ordered.notified().await;
                continue;
            };
            let partition = repairs.latest().as_ref().and_then(|run| run.partition);
            tokio::select! {
                biased;
                () = repairs.until_stopped(number) => {}
                () = self.carry_out(number, partition) => {
                    repairs.change(number, |run| run.end(RunState::Done));
                }
            }
        }
    }

    async fn carry_out(&self, number: u64, partition: Option<u32>) {
        let core = &self.core;
        let repairs = &self.repairs;
        let shares = self.shares(&core.cluster.view());
        let wanted = |shared: &Vec<u32>| -> BTreeSet<u32> {
            shared
                .iter()
                .copied()
                .filter(|shared| partition.is_none_or(|only| only == *shared))
                .collect()
        };
        let pairs: Vec<_> = shares
            .iter()
            .map(|(peer, shared)| (*peer, wanted(shared)))
            .filter(|(_, partitions)| !partitions.is_empty())
            .collect();
        let comparisons = pairs.iter().map(|(_, partitions)| partitions.len() as u64).sum();
        repairs.change(number, |run| run.comparisons = comparisons);
        let passes =
            pairs.into_iter().map(|(peer, partitions)| self.repair_with(number, peer, partitions));
        let mut passes = stream::iter(passes).buffer_unordered(PASSES_MAX);
        while let Some(()) = passes.next().await {}
    }

    /// Repairs the `pending` partitions with `peer` until they are equal, or the limits above are
    /// reached.
    async fn repair_with(&self, number: u64, peer: NodeId, mut pending: BTreeSet<u32>) {
        let core = &self.core;
        let repairs = &self.repairs;
        repairs.change(number, |run| run.peers.extend([peer]));
        let tell = |news| {
            repairs.change(number, |run| match news {
                Progress::Found(entries) => run.differences += entries,
                Progress::Moved(moved) => {
                    run.moved += moved;
                    if moved.failed > 0 {
                        run.error(format!(
                            "{peer}: {} states could not be written; the next comparison finds them again",
                            moved.failed
                        ));
                    }
                }
            });
        };
        let (mut looks, mut failed) = (0, 0);
        let mut problem = String::new();
        while !pending.is_empty() && looks < LOOKS_MAX && failed < ATTEMPTS_MAX {
            if failed > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            let before = pending.len();
            let only = |partition| pending.contains(&partition);
            match self.synchronize_partitions(peer, &only, Look::Second, usize::MAX, &tell).await {
                Ok(compared) => {
                    pending.retain(|partition| compared.equal.binary_search(partition).is_err());
                    let differed = compared.differing.len();
                    if looks + 1 == LOOKS_MAX {
                        let done: BTreeSet<u32> = compared.differing.into_iter().collect();
                        pending.retain(|partition| !done.contains(partition));
                    }
                    looks += u32::from(differed > 0);
                    let skipped = pending.len() > differed;
                    failed = if skipped { failed + 1 } else { 0 };
                    problem = "one of the two nodes is still building its trees".into();
                }
                Err(error) => {
                    // An unreachable peer may stay so for longer than an operator wants to wait.
                    failed = if core.peers.is_reachable(peer) { failed + 1 } else { ATTEMPTS_MAX };
                    problem = error.reason();
                }
            }
            let done = (before - pending.len()) as u64;
            repairs.change(number, |run| run.compared += done);
        }
        repairs.change(number, |run| {
            run.peers.remove(&peer);
            if !pending.is_empty() {
                run.error(format!(
                    "{} partitions were not compared with {peer}: {problem}",
                    pending.len()
                ));
            }
        });
    }
}
