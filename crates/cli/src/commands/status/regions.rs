//! The status of a cluster with a line for each region.

use dynkv_admin::regions::Region;
use dynkv_client::proto::{HintsReply, Holdings};

use crate::nodes::{NodeAnswer, NodeStatus};
use crate::{output, text};

pub(super) fn table(
    regions: &[Region],
    rows: &[NodeStatus],
    hints: &[NodeAnswer<HintsReply>],
    holdings: &Holdings,
) -> String {
    let copying = holdings.regions_without_copy();
    let line = |Region { region, zones, nodes, .. }: &Region| {
        let answers = rows.iter().flat_map(|row| &row.answer);
        let serving = answers.filter(|it| it.serving && nodes.contains(&it.node.id)).count();
        let totals = hints.iter().flat_map(|row| &row.answer).flat_map(|reply| &reply.totals);
        let waiting = totals.filter(|it| it.hints > 0 && nodes.contains(&it.target));
        let behind = waiting.map(|it| it.oldest_ms).max().map_or("-".into(), text::duration);
        let behind = if copying.contains(&**region) { "copying".into() } else { behind };
        [region.clone(), format!("{serving} of {}", nodes.len()), behind, text::join(zones)]
    };
    output::table(["region", "serving", "behind", "zones"], &[], regions.iter().map(line).collect())
}
