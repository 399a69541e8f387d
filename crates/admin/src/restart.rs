//! Whether the cluster keeps serving while some nodes restart with their disks.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::proto::{BucketProperties, Obstacle, Quorum, are_keepers_limited};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterView};

use crate::hosts::quorum_counter;
use crate::nodes::{NodeAnswer, NodeStatus, PeerState, peer_state};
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
    let mut verdict = of_quorums(&survey.view, &left);
    verdict.reasons.extend(of_named_quorums(&survey.view, &left, nodes));
    if !verdict.reasons.is_empty() {
        verdict.reasons.extend(unfit.iter().map(|(node, why)| format!("{node}: {why}")));
    }
    // The ring tells where the replicas are only while no partition moves.
    let replies = survey.redundancy.iter().filter_map(NodeAnswer::answered);
    for (node, reply) in replies.filter(|(node, _)| left.contains(node)) {
        let obstacles = reply.obstacles.iter().map(|text| Obstacle::of(text));
        // Hints survive a restart.
        let obstacles = obstacles.filter(|it| !matches!(it, Obstacle::Hints(_)));
        verdict.reasons.extend(obstacles.map(|text| format!("{node}: {text}")));
        if reply.view != survey.view.digest() {
            verdict.reasons.push(format!("{node}: a change of the cluster is still spreading"));
        }
    }
    verdict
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

/// Checks the quorums of all buckets against the members that are `left`.
fn of_quorums(view: &ClusterView, left: &BTreeSet<NodeId>) -> Verdict {
    let (ring, counter) = (view.ring(), quorum_counter(view));
    let count = |nodes: &[NodeId]| {
        counter(&Vec::from_iter(nodes.iter().copied().filter(|node| left.contains(node))))
    };
    let keepers = |it| count(&[ring.homes(it), &view.membership().fallbacks(it)].concat());
    let hosts = match are_keepers_limited(view.membership()) {
        true => ring.partitions().ids().map(keepers).min().unwrap_or(0),
        false => count(&Vec::from_iter(ring.members().map(|member| member.id))),
    };
    let homes = ring.partitions().ids().map(|it| count(ring.homes(it))).min().unwrap_or(0);
    let n = usize::from(ring.replica_count()).min(ring.members().len());
    // The bucket that needs the most, and how many. Coordinators cap quorums at `n`.
    let most = |need: &dyn Fn(&BucketProperties) -> usize| {
        let set = view.buckets().iter().map(|(name, it)| (format!("bucket '{name}'"), it));
        let all = set.chain([("a bucket with default properties".into(), view.buckets().get(""))]);
        all.map(|(name, it)| (name, need(it).min(n))).max_by_key(|it| it.1).unwrap_or_default()
    };
    let mut verdict = Verdict::default();
    let (bucket, needed) = most(&|it| it.r.max(it.w).into());
    if hosts < needed {
        let hosts = text::count(hosts as u64, "host");
        verdict
            .reasons
            .push(format!("{hosts} would be left, but {bucket} needs {needed} for r or w"));
    }
    let kept = format!("some partitions would keep {}", text::count(homes as u64, "home replica"));
    let (bucket, needed) = most(&|it| it.pr.max(it.pw).into());
    if homes == 0 {
        verdict.reasons.push(kept.clone());
    } else if homes < needed {
        verdict.reasons.push(format!("{kept}, but {bucket} needs {needed} for pr or pw"));
    }
    let (bucket, needed) = most(&|it| (n + 1).saturating_sub(it.w.into()));
    if homes < needed {
        verdict.warnings.push(format!(
            "{kept}, so sloppy reads may be stale meanwhile, for example in {bucket}"
        ));
    }
    verdict
}

/// A bucket whose named quorum the members that are `left` cannot meet in some partition.
fn of_named_quorums(
    view: &ClusterView,
    left: &BTreeSet<NodeId>,
    restarting: &[NodeId],
) -> Option<String> {
    let (ring, regions) = (view.ring(), view.membership().regions());
    let kept = |homes: &[NodeId]| homes.iter().filter(|home| left.contains(home)).count();
    let is_met = |quorum: Quorum, homes: &[NodeId]| {
        let all = if quorum.is_regional() { regions.split(homes) } else { vec![homes.to_vec()] };
        let living = all.iter().filter(|part| kept(part) > 0).count();
        let mut concerned = all.iter().filter(|part| part.iter().any(|it| restarting.contains(it)));
        concerned.all(|part| kept(part) > part.len() / 2)
            && (quorum != Quorum::Remote || living >= all.len().min(2))
    };
    let is_missed = |quorum| ring.partitions().ids().any(|it| !is_met(quorum, ring.homes(it)));
    let (bucket, quorum) = view.buckets().quorums().find(|(_, quorum)| is_missed(*quorum))?;
    Some(format!(
        "too few home replicas would be left for the quorum {quorum} of bucket '{bucket}'"
    ))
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
