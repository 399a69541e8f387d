//! Members that join or leave.

use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::Warning;
use crate::condition::Condition;
use crate::live::Live;
use crate::nodes::NodeStatus;

/// Corrects the `problems` of such members, which would be faults in any other member.
pub(super) fn explain(live: &Live, rows: &[NodeStatus], problems: &mut Vec<Problem>) {
    problems.retain(|problem| !is_step_of_change(live, rows, problem));
    for problem in problems.iter_mut().filter(|problem| problem.code == "node_down") {
        if let Some(node) = problem.node.filter(|it| live.condition(it) == Condition::NeverRan) {
            *problem = never_ran(node);
        }
    }
}

/// Whether a healthy join or leave has this problem for a moment.
fn is_step_of_change(live: &Live, rows: &[NodeStatus], problem: &Problem) -> bool {
    let Some(node) = problem.node else { return false };
    let is_changing =
        |node: &NodeId| matches!(live.condition(node), Condition::Joining | Condition::Leaving);
    match problem.code {
        "not_serving" | "node_slow" => is_changing(&node),
        "view" => live.conditions.keys().any(is_changing),
        "no_connection" => {
            let statuses = rows.iter().flat_map(|row| &row.answer);
            let peers = statuses.filter(|it| it.node.id == node).flat_map(|it| &it.peers);
            let members = peers.filter(|peer| live.conditions.contains_key(&peer.id));
            // A connection that does not come about makes its peer suspect within seconds.
            members
                .filter(|peer| !peer.connected)
                .all(|peer| !peer.suspected && (is_changing(&node) || is_changing(&peer.id)))
        }
        _ => false,
    }
}

/// The problem of a member with [`Condition::NeverRan`].
pub fn never_ran(node: NodeId) -> Problem {
    let text = "has never run as a member: its partitions stay on the other nodes";
    let help = format!(
        "start it with a member as its seed, and check that it reaches the members. If it was added by mistake: `dyn cluster plan --remove {node}`"
    );
    Problem::of(Warning, "node_down", node, text, help)
}
