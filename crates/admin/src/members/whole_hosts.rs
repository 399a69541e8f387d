//! Turns changes of hosts into changes of their nodes.

use dynkv_client::ClusterView;
use dynkv_client::ring::{Member, Membership, NodeId, Status};

use super::changes::{Changes, Newcomer, Setting};
use super::spec::split_address;
use crate::hosts::{nodes_of, stem, waiting};

impl Changes {
    /// The same changes for all nodes of the hosts that they name.
    pub(super) fn of_hosts(&self, view: &ClusterView) -> Changes {
        let membership = view.membership();
        let arriving = |new: &Newcomer| match new.address {
            Some(_) => vec![new.clone()],
            None => {
                let nodes = waiting(view, new.node).into_iter();
                nodes.map(|node| Newcomer { node, address: None }).collect()
            }
        };
        let named = |name: NodeId| {
            let mut nodes = nodes_of(membership, name);
            if let Some(new) = self.newcomers().find(|new| new.node == name) {
                nodes.retain(|node| membership.member(node).is_some());
                nodes.extend(arriving(new).iter().map(|new| new.node));
                nodes.dedup();
            }
            nodes
        };
        let mut all = Changes {
            join: self.join.iter().flat_map(arriving).collect(),
            replace: Vec::new(),
            zone: for_each(&self.zone, named),
            host: for_each(&self.host, named),
            weight: for_each(&self.weight, named),
            leave: going(membership, &self.leave, true),
            remove: going(membership, &self.remove, false),
            ..self.clone()
        };
        for Setting(old, new) in &self.replace {
            let (old, new) = (nodes_of(membership, *old), arriving(new));
            all.replace.extend(old.iter().zip(&new).map(|(old, new)| Setting(*old, new.clone())));
            all.remove.extend(old.iter().skip(new.len()));
            let model = old.first().and_then(|old| membership.member(old));
            for further in new.into_iter().skip(old.len()) {
                if let Some(Member { zone, weight, .. }) = model.map(|state| &state.member) {
                    set_default(&mut all.zone, further.node, zone.clone());
                    set_default(&mut all.weight, further.node, *weight);
                }
                all.join.push(further);
            }
        }
        all.mark_neighbours(view);
        for new in self.newcomers() {
            let nodes = arriving(new);
            for Newcomer { node, .. } in nodes.iter().filter(|_| nodes.len() > 1) {
                set_default(&mut all.host, *node, new.node.to_string());
            }
        }
        all
    }

    /// Gives a further node of a host, such as `db1-2`, the zone and the host of its members. If
    /// `db1` has been a host of its own so far, both get the host `db1`.
    pub(super) fn mark_neighbours(&mut self, view: &ClusterView) {
        let machine = |node: &NodeId| view.node(node).map(|info| split_address(&info.address).0);
        for Newcomer { node, address } in self.newcomers().cloned().collect::<Vec<_>>() {
            let at = address.as_deref().map(|address| split_address(address).0).or(machine(&node));
            let Some((name, at)) = stem(&node).zip(at) else { continue };
            let mut members = view.membership().members().map(|state| &state.member);
            let neighbour = members.find(|Member { id, host, .. }| {
                (id.as_str() == name || host == name || !host.is_empty() && stem(id) == Some(name))
                    && machine(id) == Some(at)
            });
            let Some(Member { id, zone, host, .. }) = neighbour else { continue };
            if host.is_empty() {
                set_default(&mut self.host, *id, name.into());
            }
            set_default(&mut self.host, node, if host.is_empty() { name } else { host }.into());
            if !zone.is_empty() {
                set_default(&mut self.zone, node, zone.clone());
            }
        }
    }
}

/// The nodes that go when `names` do. Nodes that are named themselves are not repeated, and a host
/// that `leaves` may have nodes that do so already.
fn going(membership: &Membership, names: &[NodeId], leaves: bool) -> Vec<NodeId> {
    let is_leaving =
        |node: &NodeId| membership.member(node).is_some_and(|it| it.status == Status::Leaving);
    let of = |name: &NodeId| {
        let mut nodes = nodes_of(membership, *name);
        nodes.retain(|node| {
            (node == name || !names.contains(node)) && !(leaves && is_leaving(node))
        });
        if nodes.is_empty() { vec![*name] } else { nodes }
    };
    names.iter().flat_map(of).collect()
}

/// The settings for all nodes that their names stand for. A node's own setting comes first.
fn for_each<T: Clone>(
    given: &[Setting<T>],
    nodes: impl Fn(NodeId) -> Vec<NodeId>,
) -> Vec<Setting<T>> {
    let mut all = Vec::new();
    for Setting(name, value) in given {
        let is_free = |node: &NodeId| node == name || given.iter().all(|other| other.0 != *node);
        all.extend(nodes(*name).into_iter().filter(is_free).map(|it| Setting(it, value.clone())));
    }
    all
}

fn set_default<T>(settings: &mut Vec<Setting<T>>, node: NodeId, value: T) {
    if settings.iter().all(|setting| setting.0 != node) {
        settings.push(Setting(node, value));
    }
}
