//! Number of copies of an acknowledged version, read from the disks at its acknowledgement and
//! later.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dynkv_node::storage::Space;
use dynkv_proto::{Actor, Holder, Round};
use dynkv_replica::partitions::CONFIGURATIONS;
use dynkv_ring::{NodeId, PartitionId, Position, Ring};
use dynkv_vclock::Dot;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde::de::IgnoredAny;

use crate::{
    disk::Disk,
    history::{History, Key, PutOutcome},
    replicas,
    world::World,
};

/// Time between two counts.
const PERIOD: Duration = Duration::from_millis(250);

/// Number of puts checked at each count.
const AT_ONCE: usize = 6;

/// A stored configuration, in CBOR: its epoch, its replicas, and the state of the next proposal.
type StoredConfiguration = (u64, Vec<Holder>, Round, IgnoredAny, IgnoredAny, IgnoredAny);

/// What one disk knows of the replicas of a partition.
#[derive(Default)]
pub(crate) struct Configuration {
    pub(crate) epoch: u64,
    pub(crate) homes: Vec<NodeId>,
    /// Whether the disk has promised a ballot for the next replicas.
    pub(crate) is_sealed: bool,
}

/// `None` if the disk has stored nothing about the partition since the founding.
pub(crate) fn configuration_on(disk: &Disk, partition: PartitionId) -> Option<Configuration> {
    let key = [CONFIGURATIONS, &(partition.0 as u16).to_be_bytes()].concat();
    let (_, cell) = disk.content(Space::Meta, &key).pop()?;
    let (epoch, holders, promised, ..): StoredConfiguration =
        ciborium::from_reader(&cell[..]).expect("nothing spoils what is stored of partitions");
    let homes = holders.into_iter().map(|holder| holder.node).collect();
    Some(Configuration { epoch, homes, is_sealed: promised != Round::default() })
}

/// The disks of all nodes.
#[derive(Clone)]
pub struct Copies {
    disks: Vec<(NodeId, Disk)>,
    founding: Arc<Ring>,
}

impl Copies {
    /// The disks of the first `nodes` hosts. `founding` is the first ring of the cluster.
    pub fn new(world: &World, nodes: usize, founding: Ring) -> Copies {
        let disks = world.hosts.iter().take(nodes).map(|host| (host.id, host.disk.clone()));
        Copies { disks: disks.collect(), founding: Arc::new(founding) }
    }

    /// How many copies of the version `dot` are missing.
    ///
    /// Each copy must be for another home replica and on another node: the home replica itself, or
    /// a node with a hint for it. The home replicas are those of the newest configuration that any
    /// node knows. In buckets where hints count, an older configuration is enough.
    pub fn missing(&self, key: &Key, dot: &Dot<Actor>) -> usize {
        let (partition, copies) = self.copies(key, dot);
        let missing = |homes: &Vec<NodeId>| {
            let of_homes: Vec<_> =
                copies.iter().copied().filter(|(_, home)| homes.contains(home)).collect();
            let wanted = key.bucket.copies().min(homes.len());
            wanted.saturating_sub(max_matching(homes, &of_homes, &mut Vec::new()))
        };
        let configurations = self.configurations(partition);
        let latest = if key.bucket.quorums_meet() { 1 } else { configurations.len() };
        configurations.values().rev().take(latest).map(missing).min().unwrap_or_default()
    }

    /// The partition of `key`, and each node with the version, beside the replica that it is for.
    fn copies(&self, key: &Key, dot: &Dot<Actor>) -> (PartitionId, Vec<(NodeId, NodeId)>) {
        let partition = Position::of(key.bucket.name(), key.name.as_bytes())
            .partition(self.founding.partitions());
        let mut copies = Vec::new();
        for (node, disk) in &self.disks {
            let (record, hints) = replicas::held(*node, disk, partition, key);
            let own = record.map(|record| (*node, record));
            let with_dot = own
                .into_iter()
                .chain(hints)
                .filter(|(_, replica)| replica.state.context().contains(dot));
            copies.extend(with_dot.map(|(home, _)| (*node, home)));
        }
        (partition, copies)
    }

    /// The nodes that have the version `dot` or its successor, as a record or as a hint.
    pub fn nodes_with(&self, key: &Key, dot: &Dot<Actor>) -> Vec<NodeId> {
        self.copies(key, dot).1.into_iter().map(|(node, _)| node).collect()
    }

    /// The replicas of the newest configuration on any disk.
    pub fn holders(&self, partition: PartitionId) -> Vec<NodeId> {
        self.configurations(partition).pop_last().map(|(_, homes)| homes).unwrap_or_default()
    }

    /// Whether any disk has promised a ballot for the next replicas of a partition.
    pub fn is_changing(&self, partition: PartitionId) -> bool {
        self.stored(partition).any(|stored| stored.is_sealed)
    }

    /// All configurations of a partition that any node knows, by epoch.
    fn configurations(&self, partition: PartitionId) -> BTreeMap<u64, Vec<NodeId>> {
        let mut known = BTreeMap::from([(0, self.founding.homes(partition).to_vec())]);
        known.extend(self.stored(partition).map(|stored| (stored.epoch, stored.homes)));
        known
    }

    fn stored(&self, partition: PartitionId) -> impl Iterator<Item = Configuration> {
        self.disks.iter().filter_map(move |(_, disk)| configuration_on(disk, partition))
    }

    /// Repeatedly counts the copies of some acknowledged puts in `history`.
    pub async fn watch(self, history: Arc<Mutex<History>>, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        loop {
            tokio::time::sleep(PERIOD).await;
            let mut history = history.lock();
            for _ in 0..AT_ONCE.min(history.puts.len()) {
                let at = random.random_range(0..history.puts.len());
                let put = &mut history.puts[at];
                if let (PutOutcome::Done { dot, .. }, Some(before)) = (&put.outcome, put.missing) {
                    put.missing = Some(before.max(self.missing(&put.key, dot)));
                }
            }
        }
    }
}

/// The largest number of home replicas that can be matched with different nodes.
///
/// `pairs` contains the holder and the home replica of each copy. With three home replicas, trying
/// all matchings is fast.
fn max_matching(homes: &[NodeId], pairs: &[(NodeId, NodeId)], taken: &mut Vec<NodeId>) -> usize {
    let Some((home, rest)) = homes.split_first() else { return 0 };
    let mut most = max_matching(rest, pairs, taken);
    for (node, _) in pairs.iter().filter(|(_, of)| of == home) {
        if !taken.contains(node) {
            taken.push(*node);
            most = most.max(1 + max_matching(rest, pairs, taken));
            taken.pop();
        }
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_counts_once() {
        let ids: Vec<NodeId> =
            (1..=5).map(|n| format!("n{n}").parse().expect("a good id")).collect();
        let count = |pairs: &[(usize, usize)]| {
            let pairs: Vec<_> = pairs.iter().map(|(node, home)| (ids[*node], ids[*home])).collect();
            max_matching(&ids[..3], &pairs, &mut Vec::new())
        };
        assert_eq!(count(&[]), 0);
        assert_eq!(count(&[(0, 0), (1, 1), (2, 2)]), 3);
        // A hint on the same node as another copy does not count.
        assert_eq!(count(&[(0, 0), (3, 0)]), 1);
        assert_eq!(count(&[(3, 0), (3, 1)]), 1);
        // n4 counts for the second home replica, since n5 has a copy for the first.
        assert_eq!(count(&[(3, 0), (3, 1), (4, 0)]), 2);
    }
}
