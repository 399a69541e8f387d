//! Whether the cluster keeps serving while some nodes restart.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::proto::{Answer, Holdings, Obstacle, RedundancyReply, Warning, WarningKind};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterView};

use crate::nodes::{NodeAnswer, NodeStatus, PeerState, answer_time, member_ids, peer_state};
use crate::survey::Survey;
use crate::text;

/// Whether nodes may restart now.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Verdict {
    /// Why they must not; empty if they may.
    pub reasons: Vec<String>,
    /// What applications may notice while the nodes are down.
    pub warnings: Vec<String>,
}

/// Asks all members whether `nodes` may restart at once. The answer reserves nothing.
pub async fn check(client: &Client, nodes: &[NodeId]) -> Verdict {
    if let Err(error) = client.refresh().await {
        return Verdict { reasons: vec![error.to_string()], warnings: Vec::new() };
    }
    let survey = Survey::take(client).await;
    let unfit = unfit(&survey, nodes);
    let members = survey.status.iter().map(|row| row.info.id);
    let left = members.filter(|node| !nodes.contains(node) && !unfit.contains_key(node)).collect();
    let holdings = &survey.holdings;
    let mut verdict = Verdict::default();
    verdict
        .reasons
        .extend(service(&survey.view, holdings, nodes, &left).find_map(Answer::objection));
    let undecided = holdings.decides(&left).objection();
    verdict.warnings.extend(
        undecided.map(|why| format!("conditional writes may be refused meanwhile, because {why}")),
    );
    let stale = holdings.has_all_writes(&holdings.buckets(), &left).objection();
    verdict.warnings.extend(stale.map(|why| format!("sloppy reads may be stale meanwhile: {why}")));
    if !verdict.reasons.is_empty() {
        verdict.reasons.extend(unfit.iter().map(|(node, why)| format!("{node}: {why}")));
    }
    verdict.reasons.extend(with_unusable_files(&survey, nodes));
    // A partition that moves may have other replicas by the time of the restart.
    let replies = survey.redundancy.iter().filter_map(NodeAnswer::answered);
    // The others may not have heard of a new disk yet, for which partitions are about to move.
    let has_new_disk = |node: &NodeId, reply: &RedundancyReply| {
        let mut obstacles = reply.obstacles.iter().map(|text| Obstacle::of(text));
        let is_unadmitted = obstacles.any(|it| matches!(it, Obstacle::UnadmittedDisk(_)));
        !nodes.contains(node) && (reply.is_refilling || is_unadmitted)
    };
    for (node, reply) in replies.filter(|(node, it)| left.contains(node) || has_new_disk(node, it))
    {
        let obstacles = reply.obstacles.iter().map(|text| Obstacle::of(text));
        // Hints survive a restart.
        let obstacles = obstacles.filter(|it| !matches!(it, Obstacle::Hints(_)));
        verdict.reasons.extend(obstacles.map(|text| format!("{node}: {text}")));
        if reply.view != survey.view.digest() && !holdings.is_settled(&node) {
            verdict.reasons.push(format!("{node}: a change of the cluster is still spreading"));
        }
    }
    let engine = |node: &NodeId| holdings.reply(node).map(|reply| reply.is_in_memory);
    // A node that is cut off or paused probably has the engine of the others.
    let is_common = survey.status.iter().any(|row| engine(&row.info.id) == Some(true));
    let with_engine = |wanted: Option<bool>| {
        let has_it = |node: &NodeId| engine(node).or(is_common.then_some(true)) == wanted;
        Vec::from_iter(nodes.iter().copied().filter(has_it))
    };
    let (in_memory, untold) = (with_engine(Some(true)), with_engine(None));
    if !untold.is_empty() {
        verdict.warnings.push(format!(
            "the engine of {} is unknown (silent): with --engine memory, ask without --for-restart",
            text::join(untold)
        ));
    }
    if verdict.reasons.is_empty() && !in_memory.is_empty() {
        verdict.reasons = client.removal_obstacles(&in_memory, answer_time(client)).await;
        if !verdict.reasons.is_empty() {
            let nodes = text::join(in_memory);
            let why = format!("with --engine memory, a restart of {nodes} is the loss of a disk");
            verdict.reasons.insert(0, why);
        }
    }
    verdict
}

/// Why requests fail while `nodes` are away, even if all other members are up.
pub async fn outage(client: &Client, nodes: &[NodeId]) -> Option<String> {
    let view = client.view();
    let members = member_ids(&view);
    let holdings = client.holdings(&members, answer_time(client)).await;
    let left = members.into_iter().filter(|node| !nodes.contains(node)).collect();
    let no = |answer| match answer {
        Answer::No(why) => Some(why),
        _ => None,
    };
    let of_conditions =
        || no(holdings.decides(&left)).map(|why| format!("with a condition, {why}"));
    service(&view, &holdings, nodes, &left).find_map(no).or_else(of_conditions)
}

/// For each region of the `absent` nodes, whether the nodes that are `left` serve its clients.
fn service(
    view: &ClusterView,
    holdings: &Holdings,
    absent: &[NodeId],
    left: &BTreeSet<NodeId>,
) -> impl Iterator<Item = Answer> {
    let regions = view.membership().regions();
    let mut concerned = BTreeSet::from_iter(absent.iter().map(|node| regions.of(node)));
    concerned.extend(absent.is_empty().then_some(None));
    concerned.into_iter().map(|region| holdings.serves(&holdings.buckets(), region, left))
}

/// The `restarting` nodes that could not reload their files, and so would not come back.
fn with_unusable_files(survey: &Survey, restarting: &[NodeId]) -> Vec<String> {
    let is_fatal = |warning: &&Warning| match warning.kind {
        WarningKind::Settings => true,
        // Other warnings of this kind are about the expiry.
        WarningKind::Certificate => warning.text.contains("was not reloaded"),
        _ => false,
    };
    let mut reasons = Vec::new();
    for (node, health) in survey.health.iter().filter_map(NodeAnswer::answered) {
        let fatal = health.warnings.iter().find(is_fatal).filter(|_| restarting.contains(&node));
        reasons.extend(fatal.map(|warning| format!("{node}: {}", warning.text)));
    }
    reasons
}

/// The members that cannot stand in for the `restarting` nodes, each with the reason.
fn unfit(survey: &Survey, restarting: &[NodeId]) -> BTreeMap<NodeId, &'static str> {
    let totals = survey.hints.iter().flat_map(|row| &row.answer).flat_map(|reply| &reply.totals);
    // A fallback that is cut off has hints for healthy members, too.
    let behind: BTreeSet<NodeId> =
        totals.filter(|it| it.hints > 0 && it.reachable).map(|it| it.target).collect();
    let (mut unfit, mut fit) = (BTreeMap::new(), Vec::new());
    for (row, redundancy) in survey.status.iter().zip(&survey.redundancy) {
        let why = match (&row.answer, &redundancy.answer) {
            _ if restarting.contains(&row.info.id) => continue,
            (Err(_), _) | (_, Err(_)) => "it does not answer",
            (Ok(status), _) if !status.serving => "it does not serve",
            (Ok(status), _) if !status.disk_problem.is_empty() => "its disk has a problem",
            (_, Ok(reply)) if reply.is_refilling => "its new disk is being refilled",
            _ if behind.contains(&row.info.id) => "hints wait for it",
            _ => {
                fit.push(row);
                continue;
            }
        };
        unfit.insert(row.info.id, why);
    }
    while let Some(node) = worst_connected(&fit) {
        fit.retain(|row| row.info.id != node);
        unfit.insert(node, "it lacks connections to other members");
    }
    unfit
}

/// The node that lacks the most connections among `rows`; `None` if all reach each other.
fn worst_connected(rows: &[&NodeStatus]) -> Option<NodeId> {
    let mut missing: BTreeMap<NodeId, usize> = BTreeMap::new();
    for status in rows.iter().flat_map(|row| &row.answer) {
        let missed = status.peers.iter().filter(|peer| peer_state(peer) != PeerState::Up);
        for peer in missed.filter(|peer| rows.iter().any(|row| row.info.id == peer.id)) {
            *missing.entry(peer.id).or_default() += 1;
            *missing.entry(status.node.id).or_default() += 1;
        }
    }
    missing.into_iter().max_by_key(|(_, count)| *count).map(|(node, _)| node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, node_info, peer, status};

    #[test]
    fn only_the_node_that_is_cut_off_is_left_out() {
        let row = |node, missed: &[&str]| {
            let peers = missed.iter().map(|other| peer(other, false, 0)).collect();
            NodeStatus { info: node_info(node), answer: Ok(status(node, peers)) }
        };
        let [n1, n2, n3] = [row("n1", &["n2"]), row("n2", &[]), row("n3", &["n2"])];
        assert_eq!(worst_connected(&[&n1, &n2, &n3]), Some(id("n2")));
        assert_eq!(worst_connected(&[&n1, &n3]), None);
    }
}
