//! Compares the ring with the nodes that run in this process.

use dynkv_ring::{Member, Membership, NodeId};

/// Warnings of the node `me`, whose process runs `nodes`. Each has the command that mends it.
pub(crate) fn warnings(membership: &Membership, me: NodeId, nodes: &[NodeId]) -> Vec<String> {
    let members: Vec<&Member> =
        nodes.iter().filter_map(|node| Some(&membership.member(node)?.member)).collect();
    // Only the last member warns, because it also knows the nodes that the process has added.
    let Some(last) = members.last().filter(|last| last.id == me) else { return Vec::new() };
    let mut warnings = Vec::new();
    if !members.iter().all(|member| member.shares_host_with(last)) {
        warnings.push(format!(
            "the ring has the nodes of its process on different hosts, so this machine may hold several replicas of a key: `dyn cluster plan --only-nodes {}`",
            options_for_one_host(&members)
        ));
    }
    let is_new =
        |node: &&NodeId| membership.member(node).is_none() && membership.departure(node).is_none();
    let joins = Vec::from_iter(nodes.iter().filter(is_new).map(|node| format!("--join {node}")));
    if !joins.is_empty() {
        warnings.push(format!(
            "its process has nodes that are no members, so /readyz may fail: `dyn cluster plan {}`",
            joins.join(" ")
        ));
    }
    warnings
}

/// The options of a plan that gives all `members` the host and the zone of the first one.
fn options_for_one_host(members: &[&Member]) -> String {
    let Some(first) = members.first() else { return String::new() };
    let (host, zone) = (first.host_id().name(), first.zone_name());
    // shlex refuses only a NUL, which no argument can contain.
    let shell_word = |name| shlex::try_quote(name).unwrap_or_default();
    let mut options = Vec::new();
    for member in members {
        if member.host != host {
            options.push(format!("--host {}={}", member.id, shell_word(host)));
        }
        if member.zone_name() != zone {
            options.push(format!("--zone {}={}", member.id, shell_word(zone)));
        }
    }
    options.join(" ")
}
