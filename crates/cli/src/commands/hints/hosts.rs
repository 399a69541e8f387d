//! The hints of a cluster with a line for each host that they are for.

use std::collections::BTreeSet;

use dynkv_admin::hosts;
use dynkv_admin::live::Live;
use dynkv_client::ring::Membership;

use super::{Answer, Kept, kept};
use crate::{output, text};

/// `None` if there are no hints.
pub(super) fn table(membership: &Membership, live: &Live, rows: &[Answer]) -> Option<String> {
    let all = kept(rows, &[]);
    let hosts = hosts::by_zone(membership).into_iter();
    let mut targets = Vec::from_iter(hosts.map(|host| (host.name, host.nodes)));
    // Hints can outlast the membership of their target.
    let gone = all.iter().map(|it| it.totals.target).filter(|it| membership.member(it).is_none());
    targets.extend(BTreeSet::from_iter(gone).into_iter().map(|it| (it.to_string(), vec![it])));
    let lines = targets.into_iter().filter_map(|(name, nodes)| {
        let kept: Vec<&Kept<'_>> =
            all.iter().filter(|it| nodes.contains(&it.totals.target)).collect();
        let totals = || kept.iter().map(|it| it.totals);
        let oldest_ms = totals().map(|it| it.oldest_ms).max()?;
        let fallbacks = BTreeSet::from_iter(kept.iter().map(|it| it.fallback));
        // `dyn diag` says why a node is out of reach.
        let failure = totals().find(|it| it.reachable && !it.last_error.is_empty());
        Some([
            name,
            live.of_host(&nodes),
            totals().map(|it| it.hints).fold(0, u64::saturating_add).to_string(),
            text::bytes(totals().map(|it| it.bytes).fold(0, u64::saturating_add)),
            text::duration(oldest_ms),
            text::count(fallbacks.len() as u64, "node"),
            failure.map(|it| it.last_error.clone()).unwrap_or_default(),
        ])
    });
    let lines = Vec::from_iter(lines);
    let header = ["for host", "state", "hints", "bytes", "oldest", "kept by", "note"];
    (!lines.is_empty()).then(|| output::table(header, &[2, 3, 4, 5], lines))
}
