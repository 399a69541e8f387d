//! How the nodes of a cluster see each other, in a few lines.

use std::collections::BTreeMap;

use dynkv_client::ring::NodeId;

use crate::nodes::{NodeStatus, PeerState, peer_state};
use crate::text;

/// The most lines. `dyn status --all` has the rest.
const LINES_MAX: usize = 4;

/// A line for each group of nodes that the same nodes miss.
pub(super) fn lines(rows: &[NodeStatus]) -> Option<String> {
    let answers = Vec::from_iter(rows.iter().flat_map(|row| &row.answer));
    let mut seers: BTreeMap<(NodeId, &str), Vec<NodeId>> = BTreeMap::new();
    for status in &answers {
        let members = status.peers.iter().filter(|it| rows.iter().any(|row| row.info.id == it.id));
        for peer in members.filter(|peer| peer_state(peer) != PeerState::Up) {
            seers.entry((peer.id, peer_state(peer).text())).or_default().push(status.node.id);
        }
    }
    let mut groups: BTreeMap<(&str, Vec<NodeId>), Vec<NodeId>> = BTreeMap::new();
    for ((node, state), seers) in seers {
        groups.entry((state, seers)).or_default().push(node);
    }
    let line = |((state, seers), nodes): (&(&str, Vec<NodeId>), &Vec<NodeId>)| {
        let seers = match seers.len() {
            all if all == answers.len() => "all nodes that answer".into(),
            some @ 5.. => format!("{some} nodes"),
            _ => text::join(seers),
        };
        format!("{state} for {seers}: {}", text::some(nodes))
    };
    let mut lines = Vec::from_iter(groups.iter().take(LINES_MAX).map(line));
    match groups.len() {
        0 if answers.is_empty() => return None,
        0 if answers.len() < rows.len() => lines.push("the nodes that answer miss none".into()),
        0 => lines.push("all nodes see each other".into()),
        1..=LINES_MAX => {}
        _ => lines.push("`dyn status --all` shows further missing connections".into()),
    }
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::tests::{node_info, peer, status};

    #[test]
    fn nodes_that_the_same_nodes_miss_share_a_line() {
        let rows = |missed: [&[&str]; 4]| {
            Vec::from_iter(["n1", "n2", "n3", "n4"].into_iter().zip(missed).map(|(id, missed)| {
                let peers = missed.iter().map(|it| peer(it, false, 9000)).collect();
                NodeStatus { info: node_info(id), answer: Ok(status(id, peers)) }
            }))
        };
        assert_eq!(lines(&rows([&["stranger"]; 4])).unwrap(), "all nodes see each other");
        let cut = lines(&rows([&["n3", "n4"], &["n3", "n4"], &[], &[]]));
        assert_eq!(cut.unwrap(), "down for n1, n2: n3, n4");
        assert_eq!(lines(&[]), None);
    }
}
