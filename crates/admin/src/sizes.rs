//! The sizes of partitions, from the nodes' trees: the base of all estimates.

use std::collections::BTreeMap;

use dynkv_client::Client;
use dynkv_client::ring::NodeId;

use crate::merkle::trees;
use crate::nodes::{NodeStatus, ask_each};

/// The sizes of the partitions, as far as nodes told them.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Sizes {
    /// The number of records, by partition and node.
    pub records: BTreeMap<u32, BTreeMap<NodeId, u64>>,
    /// The records of a partition whose size is unknown.
    pub mean_records: u64,
    /// The mean size of a record on disk. Journals and old versions do not move, and do not count.
    pub record_bytes: f64,
}

impl Sizes {
    /// Asks the nodes that have answered in `rows`.
    pub(crate) async fn ask(client: &Client, rows: &[NodeStatus]) -> Sizes {
        let (view, statuses) = (client.view(), || rows.iter().flat_map(|row| &row.answer));
        let nodes: Vec<NodeId> = statuses().map(|status| status.node.id).collect();
        let records = statuses().map(|status| status.records).sum::<u64>() as f64;
        let bytes = statuses().map(|status| status.live_bytes).sum::<u64>() as f64;
        let replicas: u32 = nodes.iter().map(|node| view.ring().load(node).partitions).sum();
        let mut sizes = Sizes {
            records: BTreeMap::new(),
            mean_records: (records / f64::from(replicas.max(1))).round() as u64,
            record_bytes: if records > 0.0 { bytes / records } else { 0.0 },
        };
        for row in ask_each(client, &nodes, |node| trees(client.clone(), node, None)).await {
            let trees = row.answer.iter().flat_map(|reply| &reply.trees);
            for tree in trees.filter(|tree| tree.root.is_some()) {
                sizes.records.entry(tree.partition).or_default().insert(row.node, tree.entries);
            }
        }
        sizes
    }

    /// The records that a node has of a partition, if it told them.
    pub(crate) fn at(&self, partition: u32, node: NodeId) -> Option<u64> {
        self.records.get(&partition)?.get(&node).copied()
    }

    /// The records of a partition's fullest replica.
    pub(crate) fn most(&self, partition: u32) -> u64 {
        let known = self.records.get(&partition).and_then(|by| by.values().max());
        known.copied().unwrap_or(self.mean_records)
    }

    pub(crate) fn bytes(&self, records: u64) -> u64 {
        (records as f64 * self.record_bytes) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;

    #[test]
    fn unknown_partitions_have_the_mean_size() {
        let records = [(0, [(id("n1"), 7), (id("n2"), 9)].into())].into();
        let sizes = Sizes { records, mean_records: 10, record_bytes: 100.0 };
        assert_eq!((sizes.most(0), sizes.most(1), sizes.bytes(9)), (9, 10, 900));
    }
}
