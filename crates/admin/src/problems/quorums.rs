//! Named quorums that the present replicas cannot meet.

use std::collections::BTreeSet;

use dynkv_client::ClusterView;
use dynkv_client::proto::Answer;
use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::{Advice, Critical, Warning};
use crate::live::Separation;
use crate::nodes::NodeAnswer;
use crate::survey::Survey;
use crate::{regions, text};

/// Limit for the partitions that a problem names.
const NAMED_MAX: usize = 8;

/// Regions that have running nodes, but whose clients miss the quorum `local` or `remote`.
pub(super) fn of_regions(Survey { view, status, holdings, .. }: &Survey) -> Vec<Problem> {
    let regional = view.buckets().quorums().filter(|(_, quorum)| quorum.is_regional());
    let buckets = Vec::from_iter(regional.map(|(name, _)| name));
    let reached = Separation::of(view.membership(), status).reached;
    let problem = |(region, up): (&String, &BTreeSet<NodeId>)| {
        let Answer::No(why) = holdings.serves(&buckets, Some(region), up) else { return None };
        let text = format!("requests in region {region} fail, because {why}");
        let help = "start those nodes, or repair the link; if they were removed or have new disks, see `dyn transfers`";
        Some(Problem::of(Critical, "quorums", None, text, help))
    };
    reached.iter().filter_map(problem).collect()
}

/// Regions in which one fault would stop the quorums `local` and `remote`.
pub(super) fn of_small_regions(view: &ClusterView) -> Vec<Problem> {
    let is_used = view.buckets().quorums().any(|(_, quorum)| quorum.is_regional());
    let (severity, help) = (if is_used { Warning } else { Advice }, regions::GROW);
    let texts = regions::all(view.membership()).into_iter().filter_map(|it| it.fragility());
    texts.map(|text| Problem::of(severity, "regions", None, text, help)).collect()
}

/// Partitions whose seals cannot end, because a sealed replica is cut off from too many others.
pub(super) fn of_seals(Survey { health, holdings, .. }: &Survey) -> Option<Problem> {
    let answers = health.iter().filter_map(NodeAnswer::answered);
    let cut_off = answers.filter(|(_, health)| health.partitions_without_majority > 0);
    let cut_off = BTreeSet::from_iter(cut_off.map(|(node, _)| node));
    let stuck = holdings.iter().filter(|(_, it)| it.sealed.iter().any(|it| cut_off.contains(it)));
    let stuck = Vec::from_iter(stuck.map(|(partition, _)| partition));
    let text = format!(
        "a move was interrupted, so sealed replicas refuse strict and named quorums in {}: {}{}",
        text::count(stuck.len() as u64, "partition"),
        text::join(stuck.iter().take(NAMED_MAX)),
        if stuck.len() > NAMED_MAX { ", ..." } else { "" },
    );
    let help = "repair the link, or start the missing nodes: a seal ends when most replicas reach each other. Until then, requests with `--quorum none` work";
    (!stuck.is_empty()).then(|| Problem::of(Critical, "sealed", None, text, help))
}
