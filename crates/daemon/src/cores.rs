//! The nodes that a host with a number of processor cores runs.

use std::str::FromStr;

use dynkv_admin::members::spec::{MemberSpec, split_address};
use dynkv_admin::problems::PARTITIONS_OF_NODE_MIN;
use dynkv_client::ring::{Member, NodeId, PartitionCount};

use crate::DaemonError;

/// The most nodes of one process.
const NODES_MAX: usize = 64;

/// The number of cores of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(transparent)]
pub struct Cores(pub std::num::NonZeroU16);

impl Cores {
    /// One node for every two cores: a node has a thread for requests and one for its store.
    pub fn nodes(self) -> usize {
        usize::from(self.0.get() / 2).clamp(1, NODES_MAX)
    }
}

impl FromStr for Cores {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Cores, Self::Err> {
        text.parse().map(Cores).map_err(|_| "write the number of cores, as `nproc` prints it")
    }
}

/// The partitions for a new cluster of `nodes`, which leave it room to grow tenfold.
pub fn partitions_for(nodes: usize) -> PartitionCount {
    let count = (nodes * 10 * PARTITIONS_OF_NODE_MIN).next_power_of_two().clamp(256, 1 << 16);
    PartitionCount::new(count as u32).unwrap_or(PartitionCount::MAX)
}

/// The id of the node with this number on `host`, such as `db1-2`.
pub fn numbered(host: NodeId, number: usize) -> Result<NodeId, DaemonError> {
    format!("{host}-{number}").parse().map_err(|_| {
        DaemonError::Usage(format!("{host} is too long for the ids of its nodes: use a shorter id"))
    })
}

/// The host after which the nodes `ids` are named, if they are `db1`, `db1-2` and so on.
pub(crate) fn host_of(ids: &[NodeId]) -> Option<&NodeId> {
    let [first, second, ..] = ids else { return None };
    numbered(*first, 2).is_ok_and(|id| id == *second).then_some(first)
}

/// The ids of `count` nodes of `host`. They begin with those that it has.
pub fn node_ids(
    host: NodeId,
    present: &[NodeId],
    count: usize,
) -> Result<Vec<NodeId>, DaemonError> {
    let mut ids = if present.is_empty() { vec![host] } else { present.to_vec() };
    ids.truncate(count);
    for number in ids.len() + 1..=count {
        ids.push(numbered(host, number)?);
    }
    Ok(ids)
}

/// The port of the node with this index, if the first node has `first`.
pub(crate) fn port_of(first: u16, index: usize) -> Result<u16, DaemonError> {
    u16::try_from(usize::from(first) + index).map_err(|_| {
        DaemonError::Usage(format!(
            "the nodes of a host need consecutive ports: choose a lower first port than {first}"
        ))
    })
}

/// The address of the node with this index, if the first node has `first`.
pub(crate) fn address_of(first: &str, index: usize) -> Result<String, DaemonError> {
    let (host, port) = split_address(first);
    Ok(format!("{host}:{}", port_of(port, index)?))
}

/// The first node of a host, and the host's cores: a [`MemberSpec`] with the option `cores=C`.
#[derive(Clone, Debug)]
pub struct HostSpec {
    /// The first node, after which the others are named.
    pub first: MemberSpec,
    /// The cores of the host, if they are given.
    pub cores: Option<Cores>,
}

impl FromStr for HostSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<HostSpec, String> {
        let mut parts: Vec<&str> = text.split(',').collect();
        let at = parts.iter().skip(1).position(|part| part.starts_with("cores="));
        let cores = at.map(|at| parts.remove(at + 1)).map(|option| {
            let number = option.trim_start_matches("cores=");
            number.parse().map_err(|why| format!("'{}': {why}", option.escape_debug()))
        });
        let first = parts.join(",").parse().map_err(|error| format!("{error}"))?;
        Ok(HostSpec { first, cores: cores.transpose()? })
    }
}

impl HostSpec {
    /// The number of nodes of the host.
    pub fn nodes(&self) -> usize {
        self.cores.map_or(1, Cores::nodes)
    }

    /// All nodes of the host.
    pub fn members(&self) -> Result<Vec<MemberSpec>, DaemonError> {
        let mut first = self.first.member.clone();
        if self.nodes() > 1 && first.host.is_empty() {
            first.host = first.id.to_string();
        }
        let ids = node_ids(first.id, &[], self.nodes())?.into_iter().enumerate();
        ids.map(|(index, id)| {
            let address = address_of(&self.first.address, index)?;
            Ok(MemberSpec { member: Member { id, ..first.clone() }, address })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_give_nodes_and_partitions() {
        let nodes = ["1", "3", "4", "16", "512"].map(|text| text.parse::<Cores>().unwrap().nodes());
        assert_eq!(nodes, [1, 1, 2, 8, 64]);
        let partitions = [1, 6, 7, 24, 100, 10_000].map(|nodes| partitions_for(nodes).get());
        assert_eq!(partitions, [256, 256, 512, 1024, 4096, 65_536]);
    }
}
