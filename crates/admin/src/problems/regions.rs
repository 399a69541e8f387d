//! A dead region, or a cut between regions, as one problem in place of its many symptoms.

use std::collections::BTreeSet;

use dynkv_client::Quorum;
use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::Warning;
use crate::live::Separation;
use crate::nodes::{PeerState, peer_state};
use crate::survey::Survey;
use crate::text;

/// Marks the `problems` that follow from the separation of regions, and returns their cause.
pub(super) fn explain(survey: &Survey, problems: &mut [Problem]) -> Option<Problem> {
    let Survey { view, status, holdings, .. } = survey;
    let separation = Separation::of(view.membership(), status);
    let cause = separation.text()?;
    let region_of = |node: &NodeId| view.membership().regions().of(node).unwrap_or_default();
    let answers = || status.iter().flat_map(|row| &row.answer);
    let answering = BTreeSet::from_iter(answers().map(|it| it.node.id));
    let misses_only_far = |node: &NodeId| {
        let peers = answers().filter(|it| it.node.id == *node).flat_map(|it| &it.peers);
        let mut missed = peers.filter(|it| peer_state(it) != PeerState::Up);
        missed.all(|it| {
            !answering.contains(&it.id) || separation.divides(region_of(node), region_of(&it.id))
        })
    };
    let mut severity = Warning;
    for problem in problems {
        let follows = match (problem.code, &problem.node) {
            ("node_down" | "node_slow", Some(node)) => separation.silent.contains(region_of(node)),
            ("no_connection" | "suspected", Some(node)) => misses_only_far(node),
            (code, _) => matches!(code, "partitions" | "quorums" | "view" | "gc_paused"),
        };
        if follows {
            (problem.follows, severity) = (true, severity.min(problem.severity));
        }
    }
    // The regions with the same quorums share a sentence.
    let mut groups: Vec<(Vec<&str>, Vec<Quorum>)> = Vec::new();
    for (region, up) in &separation.reached {
        let mut working = vec![Quorum::None, Quorum::Local, Quorum::Remote, Quorum::Majority];
        working.retain(|quorum| holdings.can_write(*quorum, Some(region), up));
        match groups.iter_mut().find(|(_, same)| *same == working) {
            Some((regions, _)) => regions.push(region),
            None => groups.push((vec![region], working)),
        }
    }
    let quorums = groups.iter().map(|(regions, working)| {
        let working = match working.len() {
            0 => "no quorum works".into(),
            1 => format!("only the quorum {} works", working[0]),
            4 => "all quorums work".into(),
            _ => format!("only the quorums {} work", text::list(working)),
        };
        format!("in {}, {working} for writes", text::list(regions))
    });
    let text = [cause, Vec::from_iter(quorums).join("; ")].join(": ");
    let help = "repair the link, or start the region: the other side keeps its writes as hints. Meanwhile `dyn bucket set BUCKET quorum=local` helps a bucket that refuses writes. Remove a region only if it is gone for good: see docs/regions.md";
    Some(Problem::of(severity, "regions", None, text.trim_end_matches(": "), help))
}
