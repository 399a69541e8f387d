//! Members that join or leave.

use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::Warning;
use crate::condition::Condition;
use crate::live::Live;

/// Corrects the `problems` of such members, which would be faults in any other member.
pub(super) fn explain(live: &Live, problems: &mut [Problem]) {
    for problem in problems.iter_mut().filter(|problem| problem.code == "node_down") {
        if let Some(node) = problem.node.filter(|it| live.condition(it) == Condition::NeverRan) {
            *problem = never_ran(node);
        }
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
