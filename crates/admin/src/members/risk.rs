//! Data that could be lost when a plan removes nodes at once.

use std::collections::BTreeSet;

use dynkv_client::proto::{Answer, Holdings, StatusReply, lacks_majority};
use dynkv_client::ring::{NodeId, Plan};
use serde::Serialize;

use crate::error::AdminError;
use crate::hosts::nodes_of;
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
    /// Those of which no majority of the home replicas is left that answers, in the whole cluster
    /// or in the node's region.
    #[serde(rename = "partitions_without_majority")]
    pub without_majority: u32,
}

/// Refuses a plan that may remove the last copy of a partition, unless the operator has `accepted`
/// that for each node that it removes at once. In that case it returns a warning.
pub(super) fn check_copies(
    plan: &Plan,
    accepted: &[NodeId],
    holdings: &Holdings,
) -> Result<Option<String>, AdminError> {
    let dropped: BTreeSet<NodeId> = plan.removed_at_once().collect();
    let mut unaccepted = dropped.clone();
    for name in accepted {
        let nodes = nodes_of(plan.before(), *name);
        if !nodes.iter().any(|node| dropped.contains(node)) {
            let why = format!("--accept-loss {name}: this plan does not remove node {name}");
            return Err(AdminError::Invalid(why));
        }
        unaccepted.retain(|node| !nodes.contains(node));
    }
    let loss = match holdings.keeps_a_copy(&dropped) {
        Answer::No(why) => format!("this plan loses data for good, because {why}"),
        Answer::Unknown(why) if !dropped.is_empty() => {
            format!("this plan may lose data for good, because {why}")
        }
        _ => return Ok(None),
    };
    if unaccepted.is_empty() {
        return Ok(Some(format!(
            "{loss}: rename the folder of your latest complete backup, so that --keep does not delete it, and import it afterwards"
        )));
    }
    let options = Vec::from_iter(unaccepted.iter().map(|node| format!("--accept-loss {node}")));
    Err(AdminError::Refused(format!(
        "{loss}: start all nodes that still have their disks, and wait until `dyn transfers` shows no more transfers. Only if those disks are destroyed, add {}",
        options.join(" ")
    )))
}

impl Risk {
    /// The risk of each node that the plan removes at once. Without `holdings`, it assumes that no
    /// partition is moving.
    pub(super) fn all(plan: &Plan, rows: &[NodeStatus], holdings: Option<&Holdings>) -> Vec<Risk> {
        let answered: Vec<&StatusReply> = rows.iter().flat_map(|row| &row.answer).collect();
        let up: BTreeSet<NodeId> = answered.iter().map(|status| status.node.id).collect();
        let dropped: Vec<NodeId> = plan.removed_at_once().collect();
        let ring = plan.before().ring();
        let regions = plan.before().regions();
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
                let planned = ring.homes(partition).iter().copied();
                let (homes, answering) = match holdings.map(|all| all.of(partition)) {
                    Some(Some(now)) => (now.homes(), now.confirmed.clone()),
                    Some(None) => (planned.collect(), Vec::new()),
                    None => {
                        (planned.clone().collect(), planned.filter(|it| up.contains(it)).collect())
                    }
                };
                if !homes.contains(&node) {
                    continue;
                }
                let is_left = |home: &NodeId| answering.contains(home) && !dropped.contains(home);
                risk.partitions += 1;
                risk.alone += u32::from(!homes.iter().any(is_left));
                risk.without_majority +=
                    u32::from(lacks_majority(regions, &homes, regions.of(&node), is_left));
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
        if *partitions == 0 {
            lines.push(format!("{node} is no replica of any partition at the moment"));
        } else if *without_majority > 0 {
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
