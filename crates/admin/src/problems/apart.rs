//! Nodes that are apart from the others, each as one problem in place of its many symptoms.

use std::collections::BTreeMap;

use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::Warning;
use crate::condition::Condition;
use crate::live::Live;
use crate::nodes::{NodeStatus, PeerState, is_failed_lookup, peer_state};

/// How a restore can separate a node from the others: the words of their warnings, the problem,
/// and the help. Released nodes send these words, so they cannot change.
const RESTORES: [[&str; 3]; 3] = [
    [
        " has data from before a restore of the cluster ",
        "has missed the restore of the cluster, so the other nodes exchange nothing with it",
        "stop it, restore the same backup there with --whole-cluster, and start it on the new directory: see docs/backup.md. Keep its old directory, which may have later writes",
    ],
    [
        " has data from a restore that this node has missed ",
        "was restored without the other nodes, so they exchange nothing with it",
        "if that was a mistake, start it on its former directory, or else on an empty one. To restore the cluster, restore the same backup on all hosts: see docs/backup.md. Delete no data directory",
    ],
    [
        " was restored from another backup than this node",
        "was restored from another backup, or in another restore, so the other nodes exchange nothing with it",
        "restore the same backup as on the others, or start it on an empty directory. Delete no data directory. A rehearsal on spare machines needs --new-addresses, and seeds of its own",
    ],
];

/// Names the cause for each node that a restore or the network separates from the others, and
/// marks the `problems` that follow from it.
pub(super) fn explain(live: &Live, rows: &[NodeStatus], problems: &mut Vec<Problem>) {
    explain_cuts(live, rows, problems);
    explain_restores(live, rows, problems);
}

fn explain_cuts(live: &Live, rows: &[NodeStatus], problems: &mut [Problem]) {
    let is_out = |node: &NodeId| live.condition(node) >= Condition::CutOff;
    for status in rows.iter().flat_map(|row| &row.answer) {
        let node = status.node.id;
        let is_cut_off = live.condition(&node) == Condition::CutOff;
        let mut missed = status.peers.iter().filter(|peer| peer_state(peer) != PeerState::Up);
        let lacks_names = missed.clone().any(|peer| is_failed_lookup(&peer.last_error));
        let misses_only_those_out = missed.all(|peer| is_out(&peer.id));
        for problem in problems.iter_mut().filter(|it| it.node == Some(node)) {
            match problem.code {
                "no_connection" if is_cut_off => {
                    problem.follows = false;
                    problem.text = live.sides.cut_text(&node);
                    if !lacks_names {
                        problem.help = "check the network between them: `dyn status` shows which nodes reach each other".into();
                    }
                }
                // A node that does not serve may be the only one to know that it lacks connections.
                "no_connection" | "suspected" if status.serving => {
                    problem.follows |= misses_only_those_out;
                }
                _ => {}
            }
        }
    }
}

fn explain_restores(live: &Live, rows: &[NodeStatus], problems: &mut Vec<Problem>) {
    let restore = |text: &str| RESTORES.iter().find(|[words, ..]| text.contains(words));
    let is_out =
        |node: &NodeId| matches!(live.condition(node), Condition::CutOff | Condition::NotServing);
    let serving = rows.iter().flat_map(|row| &row.answer).filter(|status| status.serving);
    let named = serving.flat_map(|status| &status.warnings).filter_map(|warning| {
        let node: NodeId = warning.split_once(" at ")?.0.parse().ok()?;
        Some((node, restore(warning)?))
    });
    let strays = BTreeMap::from_iter(named.filter(|(node, _)| is_out(node)));
    if strays.is_empty() {
        return;
    }
    problems.retain(|it| it.code != "warning" || restore(&it.text).is_none());
    // All else that such a node reports is about a cluster that no longer exists.
    problems.retain(|it| it.node.is_none_or(|node| !strays.contains_key(&node)));
    for (node, [_, text, help]) in strays {
        let is_serving = live.condition(&node) == Condition::CutOff;
        let code = if is_serving { "no_connection" } else { "not_serving" };
        problems.push(Problem::of(Warning, code, node, *text, *help));
    }
}
