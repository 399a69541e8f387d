//! Data that could be lost when a plan removes nodes at once.

use std::collections::BTreeSet;

use dynkv_client::proto::StatusReply;
use dynkv_client::ring::{NodeId, Plan};
use serde::Serialize;

use crate::nodes::NodeStatus;
use crate::text;

/// The data at risk on one node, as far as the others know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Risk {
    /// The node.
    pub node: NodeId,
    /// Whether the node answers. Then it could hand over its data instead.
    pub answers: bool,
    /// Hints that it keeps for others, as it says itself or as the others last heard.
    pub hints: Option<u64>,
    /// Partitions of which it is a home replica.
    pub partitions: u32,
    /// Those of which no other home replica answers.
    #[serde(rename = "partitions_without_other_replica")]
    pub alone: u32,
    /// Those of which no majority of the home replicas is left that answers.
    #[serde(rename = "partitions_without_majority")]
    pub without_majority: u32,
}

impl Risk {
    /// The risk of each node that the plan removes at once.
    pub(super) fn all(plan: &Plan, rows: &[NodeStatus]) -> Vec<Risk> {
        let answered: Vec<&StatusReply> = rows.iter().flat_map(|row| &row.answer).collect();
        let up: BTreeSet<NodeId> = answered.iter().map(|status| status.node.id).collect();
        let dropped: Vec<NodeId> = plan.removed_at_once().collect();
        let ring = plan.before().ring();
        let risk = |&node: &NodeId| {
            let own =
                answered.iter().find(|status| status.node.id == node).map(|status| status.hints);
            // The others heard different numbers at different times. The largest is a safe
            // estimate.
            let heard =
                answered.iter().flat_map(|status| &status.peers).filter(|peer| peer.id == node);
            let heard = heard.filter_map(|peer| peer.load.as_ref()).map(|load| load.hints).max();
            let mut risk = Risk {
                node,
                answers: up.contains(&node),
                hints: own.or(heard),
                partitions: 0,
                alone: 0,
                without_majority: 0,
            };
            for partition in ring.partitions().ids() {
                let homes = ring.homes(partition);
                if !homes.contains(&node) {
                    continue;
                }
                let others = homes.iter().filter(|home| **home != node);
                let left =
                    others.filter(|home| up.contains(home) && !dropped.contains(home)).count();
                risk.partitions += 1;
                risk.alone += u32::from(left == 0);
                risk.without_majority += u32::from(left * 2 <= homes.len());
            }
            risk
        };
        dropped.iter().map(risk).collect()
    }

    /// One text for each point to consider.
    pub(super) fn lines(&self) -> Vec<String> {
        let Risk { node, answers, hints, partitions, alone, without_majority } = self;
        let mut lines = Vec::new();
        if *answers {
            lines.push(format!("{node} answers: with --leave it would hand over its data first"));
        }
        lines.push(match hints {
            Some(0) => format!("{node} keeps no hints, as far as is known"),
            Some(hints) => {
                format!("{} that {node} keeps for others are lost", text::count(*hints, "hint"))
            }
            None => format!("{node} may keep hints for others, which are lost"),
        });
        if *without_majority > 0 {
            lines.push(format!(
                "{node} has replicas of {partitions} partitions; {without_majority} of these have no majority of home replicas left that answers, {alone} have none at all: what only {node} has of them is lost"
            ));
        } else {
            lines.push(format!(
                "{node} has replicas of {partitions} partitions; a majority of the home replicas of each answers, but what only {node} has is lost"
            ));
        }
        lines
    }
}
