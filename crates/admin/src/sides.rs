//! The sides of a split network, by the connections that the nodes report.
//!
//! A *side* is a group of nodes that reach each other, directly or through other nodes. In each
//! region, the side with the most serving hosts is the main one, and the other nodes are cut off.
//! So a cut between two regions leaves no node cut off, although it hides copies from both sides.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::proto::StatusReply;
use dynkv_client::ring::{Member, Membership, NodeId};

use crate::nodes::NodeStatus;
use crate::text;

/// After its start, a node may take this long to connect to the others.
const CONNECT_MS: u64 = 3000;

/// Which of the nodes that answer do not reach each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sides {
    /// For each node of a split cluster, the serving nodes of other hosts on other sides.
    apart: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// The nodes that reach no other host, or are not on the main side of their region.
    cut_off: BTreeSet<NodeId>,
    /// The pairs of serving nodes that are on one side, but have no connection.
    gaps: BTreeSet<[NodeId; 2]>,
}

/// A member that answers, and has had the time to connect.
struct Witness<'a> {
    member: &'a Member,
    status: &'a StatusReply,
    missed: BTreeSet<NodeId>,
}

impl<'a> Witness<'a> {
    fn of(membership: &'a Membership, row: &'a NodeStatus) -> Option<Witness<'a>> {
        let status = row.answer.as_ref().ok().filter(|it| it.uptime_ms > CONNECT_MS)?;
        // A node that has just joined is not connected yet, but not suspected either.
        let missed = status.peers.iter().filter(|peer| !peer.connected && peer.suspected);
        Some(Witness {
            member: &membership.member(&row.info.id)?.member,
            status,
            missed: missed.map(|peer| peer.id).collect(),
        })
    }

    /// A connection within a host says nothing about the network.
    fn reaches(&self, other: &Witness<'_>) -> bool {
        !self.member.shares_host_with(other.member)
            && !self.missed.contains(&other.member.id)
            && !other.missed.contains(&self.member.id)
    }
}

impl Sides {
    pub(crate) fn of(membership: &Membership, rows: &[NodeStatus]) -> Sides {
        let witnesses = Vec::from_iter(rows.iter().filter_map(|row| Witness::of(membership, row)));
        let groups = connected_groups(&witnesses);
        let mut sides = Sides::default();
        for (at, group) in groups.iter().enumerate() {
            let others = groups[..at].iter().chain(&groups[at + 1..]).flatten();
            // A node that does not serve may refuse connections, although the network works.
            let others = others.filter(|other| other.status.serving);
            for Witness { member, .. } in group {
                let far = others.clone().filter(|other| !other.member.shares_host_with(member));
                let far = BTreeSet::from_iter(far.map(|other| other.member.id));
                if far.is_empty() {
                    continue;
                }
                sides.apart.insert(member.id, far);
                if group.len() == 1 || main_side(membership, &groups, &member.id) != Some(at) {
                    sides.cut_off.insert(member.id);
                }
            }
            let serving = Vec::from_iter(group.iter().map(|it| it.status).filter(|it| it.serving));
            let ids = BTreeSet::from_iter(serving.iter().map(|status| status.node.id));
            for status in serving {
                let node = status.node.id;
                let lost = status.peers.iter().filter(|it| !it.connected && ids.contains(&it.id));
                sides.gaps.extend(lost.map(|peer| [node.min(peer.id), node.max(peer.id)]));
            }
        }
        sides
    }

    pub(crate) fn is_cut_off(&self, node: &NodeId) -> bool {
        self.cut_off.contains(node)
    }

    /// Whether the nodes are on different sides.
    pub(crate) fn divides(&self, one: &NodeId, other: &NodeId) -> bool {
        self.apart.get(one).is_some_and(|far| far.contains(other))
    }

    /// The words of all views for a node that is cut off: `cut off from n3, n4`.
    pub(crate) fn cut_text(&self, node: &NodeId) -> String {
        format!("cut off from {}", text::some(self.apart.get(node).into_iter().flatten()))
    }

    /// The missing connections that split nothing: `no connection between n1 and n2`.
    pub(crate) fn gaps_text(&self) -> Option<String> {
        let first = format!("no connection between {}", text::list(self.gaps.first()?));
        Some(match self.gaps.len() - 1 {
            0 => first,
            more => format!("{first}, nor in {}", text::count(more as u64, "further pair")),
        })
    }
}

fn connected_groups<'a>(witnesses: &'a [Witness<'a>]) -> Vec<Vec<&'a Witness<'a>>> {
    let mut groups = Vec::new();
    let mut rest = Vec::from_iter(witnesses);
    while let Some(last) = rest.pop() {
        let mut group = vec![last];
        let mut at = 0;
        while let Some(&next) = group.get(at) {
            group.extend(rest.extract_if(.., |other| next.reaches(other)));
            at += 1;
        }
        groups.push(group);
    }
    groups
}

/// The index of the group with the most serving hosts in the region of `node`. Among equal groups,
/// the choice is arbitrary, but the same in every view.
fn main_side(
    membership: &Membership,
    groups: &[Vec<&Witness<'_>>],
    node: &NodeId,
) -> Option<usize> {
    let regions = membership.regions();
    let hosts = |at: &usize| {
        let serving = groups[*at].iter().filter(|it| it.status.serving).map(|it| it.member);
        let near = serving.filter(|member| regions.of(&member.id) == regions.of(node));
        BTreeSet::from_iter(near.map(Member::host_id)).len()
    };
    (0..groups.len()).max_by_key(hosts)
}

#[cfg(test)]
mod tests {
    use dynkv_client::ring::{Change, Entry, Founding, FoundingId, History};

    use super::*;
    use crate::fixtures::{id, node_info, peer, status};

    /// The cut-off nodes and the gaps. `a-2` runs on the host `a`, and `misses` has pairs such as
    /// `ab`, where the nodes of `a` miss those of `b`. The node `x` does not serve.
    fn found(nodes: &str, misses: &str) -> (String, String) {
        let member = |node: &str| Member::new(id(node)).with_host(&node[..1]);
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: Default::default(),
            replicas: 3,
            members: nodes.split(' ').map(member).collect(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("a"), Change::Create(founding)).unwrap()).unwrap();
        let row = |node: &str| {
            let is_missed = |other: &&str| misses.contains(&[&node[..1], &other[..1]].concat());
            let peers = nodes.split(' ').filter(is_missed).map(|other| peer(other, false, 9000));
            let status = StatusReply { serving: node != "x", ..status(node, peers.collect()) };
            NodeStatus { info: node_info(node), answer: Ok(status) }
        };
        let rows = Vec::from_iter(nodes.split(' ').map(row));
        let sides = Sides::of(&Membership::fold(&history), &rows);
        (text::join(&sides.cut_off), sides.gaps_text().unwrap_or_default())
    }

    #[test]
    fn smaller_side_is_cut_off() {
        for (nodes, misses, cut_off, gaps) in [
            ("a b c", "", "", ""),
            ("a a-2 a-3", "", "", ""),
            ("a b c", "ab ba", "", "no connection between a and b"),
            ("a b c d", "ab cd", "", "no connection between a and b, nor in 1 further pair"),
            ("a b c", "ac bc ca cb", "c", ""),
            // Only the others have noticed the cut.
            ("a b c", "ac bc", "c", ""),
            ("a b c", "ab ac bc", "a, b, c", ""),
            ("a b c d e", "ac ad ae bc bd be", "a, b", ""),
            ("a b c d", "ac ad bc bd", "c, d", ""),
            ("a x", "ax xa", "x", ""),
            // Hosts count, and not their nodes.
            ("a a-2 a-3 b b-2 c d e", "ac ad ae bc bd be", "a, a-2, a-3, b, b-2", ""),
            ("a a-2 b c", "ab ac", "a, a-2", ""),
        ] {
            assert_eq!(found(nodes, misses), (cut_off.into(), gaps.into()), "{nodes}: {misses}");
        }
    }
}
