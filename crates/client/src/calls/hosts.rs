//! Orders nodes so that a request does not try one sick host again and again.

use std::collections::BTreeMap;

use dynkv_ring::NodeId;

/// Takes the hosts in turn: first the best node of each host, then the second best, and so on.
/// Nodes come last if another node of their host is sick. Apart from that, the order stays.
pub(crate) fn take_in_turn<'a, T>(
    nodes: &mut [(NodeId, T)],
    host_of: impl Fn(&NodeId) -> Option<&'a str>,
    is_sick: impl Fn(&(NodeId, T)) -> bool,
) {
    let mut hosts: BTreeMap<&str, Vec<(NodeId, bool)>> = BTreeMap::new();
    for node in &*nodes {
        if let Some(host) = host_of(&node.0) {
            hosts.entry(host).or_default().push((node.0, is_sick(node)));
        }
    }
    nodes.sort_by_cached_key(|(id, _)| {
        let here = host_of(id).and_then(|host| hosts.get(host)).map_or(&[][..], Vec::as_slice);
        let is_beside_sick = here.iter().any(|(other, is_sick)| other != id && *is_sick);
        (is_beside_sick, here.iter().take_while(|(other, _)| other != id).count())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The host of a node is its first letter. `x` stands for none.
    fn order(nodes: &str, sick: &str) -> String {
        let mut nodes: Vec<(NodeId, ())> =
            nodes.split(' ').map(|id| (id.parse().unwrap(), ())).collect();
        let host_of = |id: &NodeId| ["a", "b"].into_iter().find(|it| id.as_str().starts_with(it));
        take_in_turn(&mut nodes, host_of, |(id, ())| id.as_str() == sick);
        nodes.iter().map(|(id, ())| id.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn next_node_is_on_another_host() {
        assert_eq!(order("a1 a2 a3 b1 b2", ""), "a1 b1 a2 b2 a3");
        assert_eq!(order("a2 a3 b1 b2 a1", "a1"), "b1 b2 a1 a2 a3");
        assert_eq!(order("x2 x1 a1 b1", "x2"), "x2 x1 a1 b1");
    }
}
