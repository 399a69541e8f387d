//! The transfers of a cluster with a line for each host.

use dynkv_admin::hosts;
use dynkv_admin::live::Live;
use dynkv_admin::transfers::NodeTransfers;
use dynkv_client::ring::Membership;

use crate::nodes::NodeAnswer;
use crate::{output, text};

/// The hosts that receive or give up partitions or do not answer, and what is stalled or limited.
pub(super) fn lines(
    membership: &Membership,
    live: &Live,
    rows: &[NodeAnswer<NodeTransfers>],
) -> Vec<String> {
    let line = |host: hosts::Host| {
        let rows = || rows.iter().filter(|row| host.nodes.contains(&row.node));
        let replies = || rows().flat_map(|row| &row.answer);
        let sum = |of: fn(&NodeTransfers) -> u64| replies().map(of).fold(0, u64::saturating_add);
        let [left, finished] = [sum(|it| it.to_receive.into()), sum(|it| it.finished.into())];
        let gives_up = sum(|it| it.to_give_up.into());
        if left + gives_up == 0 && rows().all(|row| row.answer.is_ok()) {
            return None;
        }
        let eta_ms = replies().filter_map(|it| it.eta_ms).max();
        let [partitions, records, rate, time] = [
            format!("{finished} of {}", finished + left),
            format!("{} of ~{}", sum(|it| it.records), sum(|it| it.records_estimated)),
            format!("{}/s", text::bytes(sum(|it| it.rate_bytes))),
            eta_ms.map_or("-".into(), |ms| format!("~{}", text::duration(ms))),
        ]
        .map(|cell| if left > 0 { cell } else { "-".into() });
        let gives_up = if gives_up > 0 { gives_up.to_string() } else { "-".into() };
        let state = live.of_host(&host.nodes);
        Some([host.name.clone(), state, gives_up, partitions, records, rate, time])
    };
    let table = Vec::from_iter(hosts::by_zone(membership).into_iter().filter_map(line));
    let header = ["host", "state", "gives up", "received", "records", "rate", "left"];
    let table = (!table.is_empty()).then(|| output::table(header, &[2, 3, 4, 5, 6], table));
    let mut lines = Vec::from_iter(table);
    let answers = || rows.iter().filter_map(NodeAnswer::answered);
    let stalled = answers().flat_map(|(_, reply)| &reply.transfers).filter(|it| it.stalled);
    if let all @ [first, ..] = &Vec::from_iter(stalled)[..] {
        let (count, reason) = (text::count(all.len() as u64, "transfer"), &first.reason);
        let line =
            format!("{count} stalled, such as from {} to {}: {reason}", first.from, first.to);
        lines.push(text::one_line(&line));
    }
    if let Some(lowest) = answers().filter_map(|(_, reply)| reply.limit_bytes).min() {
        let limit = super::limit::text(Some(lowest));
        lines.push(format!("the lowest limit of a node is {limit}: see `dyn transfers limit`"));
    }
    lines.extend(live.movement().map(|it| it + "; --nodes shows each pair of nodes"));
    lines
}
