//! Decides whether a backup without some members has every acknowledged write.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::ClusterView;
use dynkv_client::ring::{HostId, NodeId, Ring};

use super::manifest::{Absence, AbsentNode};
use crate::text;

/// Judges a backup that lacks the files of `absent`. `doubt` says why another disk may lack data.
pub(super) fn judge(
    view: &ClusterView,
    absent: BTreeMap<NodeId, String>,
    doubt: Option<String>,
) -> Absence {
    let ids: Vec<NodeId> = absent.keys().copied().collect();
    let nodes = absent.into_iter().map(|(node, reason)| {
        let host = view.membership().member(&node).map(|state| state.member.host.clone());
        AbsentNode { node, host: host.unwrap_or_default(), reason }
    });
    let nodes: Vec<AbsentNode> = nodes.collect();
    let hosts = BTreeSet::from_iter(nodes.iter().map(|it| HostId::of(&it.node, &it.host))).len();
    Absence { incomplete: shortage(view.ring(), &ids, hosts, view.smallest_w()).or(doubt), nodes }
}

/// Why all `w` copies of a write may be on the `absent` nodes, which run on so many `hosts`.
fn shortage(ring: &Ring, absent: &[NodeId], hosts: usize, w: usize) -> Option<String> {
    // Fallbacks acknowledge writes, too, so hosts count even if they share no partition.
    if hosts >= w {
        let hosts = text::count(hosts as u64, "host");
        return Some(format!("a write with w={w} may be only on the {hosts} concerned"));
    }
    let lacks = |partition| ring.homes(partition).iter().filter(|it| absent.contains(it)).count();
    let short = ring.partitions().ids().filter(|partition| lacks(*partition) >= w).count();
    let partitions = text::count(short as u64, "partition");
    (short > 0).then(|| format!("these have at least {w} replicas of {partitions}"))
}
