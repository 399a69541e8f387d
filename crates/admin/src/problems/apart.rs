//! Nodes that are apart from the others, each as one problem in place of its many symptoms.

use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::Warning;
use super::nodes::lookup_help;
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
        "restore the same backup as on the others, or start it on an empty directory. Delete no data directory. A rehearsal on spare machines needs its own addresses in `advertise` and `seeds`",
    ],
];

/// The words of a node that does not serve, because a restore separates it from most hosts.
const GIVES_WAY: &str = " has another past than ";

/// Names the cause for each node that a restore or the network separates from the others, and
/// marks the `problems` that follow from it.
pub(super) fn explain(live: &Live, rows: &[NodeStatus], problems: &mut Vec<Problem>) {
    explain_cuts(live, rows, problems);
    explain_restores(rows, problems);
}

fn explain_cuts(live: &Live, rows: &[NodeStatus], problems: &mut Vec<Problem>) {
    let is_out = |node: &NodeId| live.condition(node) >= Condition::CutOff;
    for status in rows.iter().flat_map(|row| &row.answer).filter(|status| status.serving) {
        let node = status.node.id;
        let missed = || status.peers.iter().filter(|peer| peer_state(peer) != PeerState::Up);
        let is_about_links = |problem: &Problem| {
            problem.node == Some(node) && matches!(problem.code, "no_connection" | "suspected")
        };
        // Then a warning of the node names the cause, and the network works.
        let has_other_past = missed().any(|peer| restore(&peer.last_error).is_some());
        if live.condition(&node) == Condition::CutOff && !has_other_past {
            let help = if missed().any(|peer| is_failed_lookup(&peer.last_error)) {
                lookup_help(node)
            } else {
                "check the network between them: `dyn status` shows which nodes reach each other"
                    .into()
            };
            let text = live.sides.cut_text(&node);
            problems.retain(|problem| !is_about_links(problem));
            problems.push(Problem::of(Warning, "no_connection", node, text, help));
        } else if missed().all(|peer| is_out(&peer.id) || restore(&peer.last_error).is_some()) {
            for problem in problems.iter_mut().filter(|problem| is_about_links(problem)) {
                problem.follows = true;
            }
        }
    }
}

/// Explains only the nodes that have given way to most hosts. Without such a majority, it is not
/// known which side has the data that should stay.
fn explain_restores(rows: &[NodeStatus], problems: &mut Vec<Problem>) {
    let answers = || rows.iter().flat_map(|row| &row.answer);
    let warnings = || answers().filter(|status| status.serving).flat_map(|it| &it.warnings);
    for stray in answers().filter(|status| status.reason.contains(GIVES_WAY)) {
        let node = stray.node.id;
        let is_about_it = |text: &str| text.starts_with(&format!("{node} at "));
        let cause = warnings().filter(|text| is_about_it(text)).find_map(|text| restore(text));
        let Some([_, text, help]) = cause else { continue };
        problems.retain(|problem| {
            let is_own = problem.node == Some(node);
            match problem.code {
                "warning" if is_own || is_about_it(&problem.text) => {
                    restore(&problem.text).is_none()
                }
                "not_serving" | "no_connection" | "suspected" | "view" | "gc_paused" => !is_own,
                _ => true,
            }
        });
        problems.push(Problem::of(Warning, "not_serving", node, text, help));
    }
}

/// The entry of [`RESTORES`] that fits what a node says about another.
fn restore(text: &str) -> Option<[&'static str; 3]> {
    RESTORES.into_iter().find(|[words, ..]| text.contains(words))
}
