//! The hosts of a cluster, and the nodes that a name stands for.
//!
//! The first node of the host `db1` has the id `db1`, and further ones are `db1-2`, `db1-3` and so
//! on.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::ClusterView;
use dynkv_client::ring::{Change, Member, Membership, NodeId};
use serde::Serialize;

use crate::members::spec::split_address;

/// A machine, and the members that run on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Host {
    /// The host of the members. A member without a host is a host of its own, named by its id.
    #[serde(rename = "host")]
    pub name: String,
    /// The members.
    pub nodes: Vec<NodeId>,
}

/// All hosts, in the order of their names.
pub fn all(membership: &Membership) -> Vec<Host> {
    let mut hosts: BTreeMap<_, Vec<NodeId>> = BTreeMap::new();
    for member in members(membership) {
        hosts.entry(member.host_id()).or_default().push(member.id);
    }
    hosts.into_iter().map(|(host, nodes)| Host { name: host.name().into(), nodes }).collect()
}

/// All hosts as people look for them: by region and zone, and `db9` before `db10`.
pub fn by_zone(membership: &Membership) -> Vec<Host> {
    let mut hosts = all(membership);
    hosts.sort_by_cached_key(|host| (host.place(membership), host.name.len()));
    hosts
}

impl Host {
    /// Its region, which may be empty, and its zone.
    pub fn place(&self, membership: &Membership) -> [String; 2] {
        let first = self.nodes.first().and_then(|node| membership.member(node));
        let region = first.and_then(|it| membership.regions().of(&it.member.id));
        [region, first.map(|it| it.member.zone_name())].map(|it| it.unwrap_or_default().into())
    }
}

/// The members of the host `name`, or else only the node `name`, which may be unknown.
///
/// The id of a member stands for its host only if the other members there are named after it.
pub fn nodes_of(membership: &Membership, name: NodeId) -> Vec<NodeId> {
    let on = |host: &str| -> Vec<NodeId> {
        let here = members(membership).filter(|member| member.host_name() == Some(host));
        here.map(|member| member.id).collect()
    };
    let mut nodes = Vec::new();
    if membership.member(&name).is_none() {
        nodes = on(name.as_str());
    }
    if nodes.is_empty() {
        let named = members(membership).filter(|member| is_named_after(member.id, name));
        let named: Vec<&Member> = named.collect();
        nodes = named.first().map(|first| on(&first.host)).unwrap_or_default();
        if !nodes.iter().eq(named.iter().map(|member| &member.id)) {
            nodes.clear();
        }
    }
    if nodes.is_empty() { vec![name] } else { nodes }
}

/// Like [`nodes_of`], with the nodes of the host that have left or were removed.
pub fn nodes_ever_of(view: &ClusterView, name: NodeId) -> BTreeSet<NodeId> {
    let hosts = latest_hosts(view);
    let was_there =
        |node: &NodeId| is_named_after(*node, name) || hosts.get(node) == Some(&name.as_str());
    let departed = view.membership().departed().map(|(node, _)| node);
    departed.filter(was_there).chain(nodes_of(view.membership(), name)).collect()
}

/// The latest host of each node that was ever a member. Only the history has departed nodes.
fn latest_hosts(view: &ClusterView) -> BTreeMap<NodeId, &str> {
    let mut ignored = view.membership().ignored().iter().peekable();
    let mut hosts = BTreeMap::new();
    for entry in view.history().entries() {
        match entry.change() {
            _ if ignored.next_if(|it| it.entry == *entry).is_some() => {}
            Change::Create(founding) => {
                hosts.extend(founding.members.iter().map(|it| (it.id, &*it.host)));
            }
            Change::Join(new) | Change::Replace { new, .. } => hosts.extend([(new.id, &*new.host)]),
            Change::Place { node, host, .. } => hosts.extend([(*node, &**host)]),
            _ => {}
        }
    }
    hosts
}

/// The nodes of the host `name` that run and have not joined yet, or else only the node `name`.
pub fn waiting(view: &ClusterView, name: NodeId) -> Vec<NodeId> {
    let membership = view.membership();
    let named: Vec<_> = view.nodes().filter(|info| is_named_after(info.id, name)).collect();
    let machine = named.first().map(|first| split_address(&first.address).0);
    let here = named.iter().filter(|info| Some(split_address(&info.address).0) == machine);
    let is_new =
        |id: &NodeId| membership.member(id).is_none() && membership.departure(id).is_none();
    let nodes: Vec<NodeId> = here.map(|info| info.id).filter(is_new).collect();
    if nodes.is_empty() { vec![name] } else { nodes }
}

/// The id without its number: `db1` for `db1-2`.
pub(crate) fn stem(id: &NodeId) -> Option<&str> {
    let (stem, number) = id.as_str().rsplit_once('-')?;
    number.parse::<u8>().is_ok().then_some(stem)
}

/// Whether `id` is `name`, or `name` with a number, such as `db1-2` for `db1`.
pub fn is_named_after(id: NodeId, name: NodeId) -> bool {
    id == name || stem(&id) == Some(name.as_str())
}

fn members(membership: &Membership) -> impl Iterator<Item = &Member> {
    membership.members().map(|state| &state.member)
}

#[cfg(test)]
mod tests {
    use dynkv_client::ring::{Change, Entry, Founding, FoundingId, History, PartitionCount};

    use super::*;
    use crate::fixtures::id;
    use crate::text::join;

    #[test]
    fn names_stand_for_hosts_or_nodes() {
        let members = [
            ("db1", "db1"),
            ("db1-2", "db1"),
            ("big-1", "10.0.0.5"),
            ("big-2", "10.0.0.5"),
            ("n1", "n1"),
            ("n2", "n1"),
            ("shop-0", ""),
            ("shop-1", ""),
        ];
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(16).unwrap(),
            replicas: 3,
            members: members.map(|(node, host)| Member::new(id(node)).with_host(host)).to_vec(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("n1"), Change::Create(founding)).unwrap()).unwrap();
        let membership = Membership::fold(&history);
        for (name, nodes) in [
            ("db1", "db1, db1-2"),
            ("db1-2", "db1-2"),
            ("big", "big-1, big-2"),
            ("10.0.0.5", "big-1, big-2"),
            ("n1", "n1"),
            ("shop", "shop"),
            ("shop-0", "shop-0"),
        ] {
            assert_eq!(join(nodes_of(&membership, id(name))), nodes, "{name}");
        }
        let names = join(all(&membership).into_iter().map(|host| host.name));
        assert_eq!(names, "10.0.0.5, db1, n1, shop-0, shop-1");
    }
}
