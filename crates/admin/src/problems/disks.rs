//! Disks for which partitions wait, and stores that were set aside.

use std::collections::BTreeSet;

use dynkv_client::proto::{Holder, RedundancyReply};

use super::Problem;
use super::Severity::{Critical, Warning};
use crate::nodes::NodeAnswer;
use crate::text;

pub(super) fn of_disks(rows: &[NodeAnswer<RedundancyReply>]) -> Vec<Problem> {
    let answers = || rows.iter().filter_map(NodeAnswer::answered);
    let mut problems = Vec::new();
    if let Some(waiting @ 1..) = answers().map(|(_, reply)| reply.waiting).max() {
        let awaited = answers().flat_map(|(_, reply)| &reply.awaited);
        let nodes: BTreeSet<&str> = awaited.map(|disk| disk.node.as_ref()).collect();
        let nodes = Vec::from_iter(nodes);
        let problem = format!(
            "the former disks of {} may have the last copies of writes in {}: requests fail there, or return old values",
            nodes.join(", "),
            text::count(waiting.into(), "partition"),
        );
        let help = format!(
            "start these nodes on their former data directories (after a restore of all nodes: repeat it with --whole-cluster). Only if the disks are gone for good: `dyn cluster accept-loss {}`",
            nodes.join(" ")
        );
        problems.push(Problem::of(Critical, "data_lost", None, problem, help));
    }
    for (node, reply) in answers() {
        problems.extend(reply.set_aside.iter().map(|path| {
            let name = path.rsplit('/').next().unwrap_or_default();
            let help = format!(
                "save it with `dyn snapshot fetch {name} --to DIR`; if keys are missing, `dyn export --from` reads that copy. Then free its space with `dyn snapshot delete {name}`, once `dyn node removable {node}` succeeds"
            );
            let problem = format!("has set a store aside: {path}");
            Problem { can_wait: true, ..Problem::of(Warning, "store_set_aside", node, problem, help) }
        }));
    }
    problems
}

/// No partition waits for these disks, because the other replicas have moved on without them.
pub(super) fn of_missed(disks: &[Holder]) -> Option<Problem> {
    let nodes = Vec::from_iter(disks.iter().map(|disk| disk.node.as_str()));
    let problem = format!(
        "the former disks of {} were replaced before they had caught up with the cluster's growth, and may have the only copies of some writes: backups, exports and emptyings are incomplete",
        nodes.join(", ")
    );
    let help = format!(
        "start these nodes on their former data directories. If a node sets that store aside, save it with `dyn snapshot fetch`, then run `dyn export --from` and `dyn import`. Only after that, or if the disks are gone for good: `dyn cluster accept-loss {}`",
        nodes.join(" ")
    );
    (!nodes.is_empty()).then(|| Problem::of(Warning, "data_lost", None, problem, help))
}
