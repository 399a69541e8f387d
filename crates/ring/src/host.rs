//! Decides which host a node is on, and counts majorities of hosts.

use alloc::collections::BTreeMap;

use crate::{Member, NodeId};

/// Identifies a host. A node without a host is a host of its own, even if another has its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId<'a> {
    name: &'a str,
    is_node: bool,
}

impl<'a> HostId<'a> {
    /// The host of `node`, whose [`Member::host`] is or was `host`.
    #[must_use]
    pub fn of(node: &'a NodeId, host: &'a str) -> Self {
        Self { name: if host.is_empty() { node.as_str() } else { host }, is_node: host.is_empty() }
    }

    /// The name of the host, or the id of a node without one.
    #[must_use]
    pub fn name(self) -> &'a str {
        self.name
    }
}

impl Member {
    /// The host that this member is on.
    #[must_use]
    pub fn host_id(&self) -> HostId<'_> {
        HostId::of(&self.id, &self.host)
    }
}

/// Whether the `voters` that agree have more than half of the votes. Each host has one vote, which
/// its nodes share equally. Two groups without a common node never both have a majority.
pub fn most_hosts<'a>(
    voters: impl IntoIterator<Item = &'a Member>,
    agrees: impl Fn(NodeId) -> bool,
) -> bool {
    const VOTE: u64 = 1 << 32;
    let mut hosts = BTreeMap::<_, (u64, u64)>::new();
    for member in voters {
        let (agreeing, all) = hosts.entry(member.host_id()).or_default();
        *agreeing += u64::from(agrees(member.id));
        *all += 1;
    }
    let votes: u64 = hosts.values().map(|(agreeing, all)| VOTE * agreeing / all).sum();
    2 * votes > VOTE * hosts.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_has_one_vote() {
        let members = [("a", "x"), ("b", "x"), ("c", "x"), ("x", ""), ("y", "")]
            .map(|(node, host)| Member::new(node.parse().unwrap()).with_host(host));
        let wins = |voters, group: &str| most_hosts(voters, |node| group.contains(node.as_str()));
        assert!(wins(&members[..], "xy") && !wins(&members, "abc"));
        assert!(wins(&members, "abx") && !wins(&members, "cy"));
        assert!(!wins(&members[..4], "abc") && !wins(&members[..4], "x"), "a tie");
    }
}
