//! The table, and the questions that need no more than a look into it.
//!
//! Hold its lock across no read of the disk. To combine two answers about one partition, ask them
//! in one [`Partitions::look`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
};

use dynkv_partition::{Disk, Partition};
use dynkv_proto::{Accepted, Configuration, Digest};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_store::Storage;
use parking_lot::RwLock;
use tokio::{sync::Notify, time::Instant};

use crate::{
    notify::{ChangeListener, ChangeNotifier},
    partitions::{members::Members, seats::Seats, stored::StoredVote},
};

/// This node's part in all partitions.
pub struct Partitions {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) table: RwLock<Table>,
    pub(super) changed: ChangeNotifier,
    /// Whether this node's disk has turned out to be an old copy.
    pub(super) is_old: AtomicBool,
    /// Notified when `is_old` is set.
    pub found_old: Notify,
}

/// This node's part in one partition.
#[derive(Clone, Default)]
pub struct Part {
    /// The state that the rules of `dynkv-partition` keep.
    pub rules: Partition<NodeId>,
    /// The replicas at the epoch of `rules`. There are none before the founding.
    pub members: Arc<Members>,
    /// The proposal for the next replicas that this node has accepted.
    pub(super) accepted: Option<Accepted>,
    /// Until when comparisons are suspended.
    pub(super) quiet_until: Option<Instant>,
}

pub(super) struct Table {
    /// After the founding, each partition has one.
    pub(super) parts: BTreeMap<u32, Part>,
    /// Stands for each missing part.
    pub(super) blank: Part,
    /// The number of partitions; 0 before the founding.
    pub(super) count: u32,
    /// The partitions whose parts say that this node holds them.
    pub(super) held: BTreeSet<u32>,
    /// Those that it does not hold, but of which records may be left.
    pub(super) unswept: BTreeSet<u32>,
    /// Those in which it has a role.
    pub(super) with_role: BTreeSet<u32>,
    /// The partitions that the latest ring assigns to this node.
    pub(super) assigned: BTreeSet<u32>,
    /// The stored votes, until the founding is known.
    pub(super) loaded: BTreeMap<u32, StoredVote>,
    pub(super) disk: Disk,
    pub(super) seats: Seats,
    /// Goes up with every change of a configuration, promises included.
    pub(super) version: u64,
    /// See [`Partitions::find_misplaced`].
    pub(super) all_placed_at: Option<(Digest, u64)>,
    pub(super) last_misplaced: u32,
}

impl Part {
    /// Whether the partition belongs into the sets `held`, `unswept` and `with_role` of the table.
    fn sets(&self) -> [bool; 3] {
        let rules = &self.rules;
        [rules.holds(), !rules.holds() && !rules.is_swept(), rules.role().is_some()]
    }
}

impl Table {
    pub(super) fn part(&self, partition: u32) -> &Part {
        self.parts.get(&partition).unwrap_or(&self.blank)
    }

    pub(super) fn part_mut(&mut self, partition: u32) -> &mut Part {
        self.parts.entry(partition).or_insert_with(|| self.blank.clone())
    }

    /// Updates the sets that spare periodic work a walk through all parts.
    pub(super) fn index(&mut self, partition: u32) {
        let belongs = self.part(partition).sets();
        let sets = [&mut self.held, &mut self.unswept, &mut self.with_role];
        for (set, belongs) in sets.into_iter().zip(belongs) {
            if belongs {
                set.insert(partition);
            } else {
                set.remove(&partition);
            }
        }
    }

    /// Updates those sets for each part.
    pub(super) fn index_all(&mut self) {
        for partition in Vec::from_iter(self.parts.keys().copied()) {
            self.index(partition);
        }
    }
}

impl Partitions {
    /// Answers a question about one partition, at one moment. `ask` must not use this table.
    pub fn look<T>(&self, partition: u32, ask: impl FnOnce(&Part) -> T) -> T {
        ask(self.table.read().part(partition))
    }

    /// Changes a part in memory, and stores nothing. `change` must not use this table.
    pub fn change<T>(&self, partition: u32, change: impl FnOnce(&mut Part) -> T) -> T {
        let mut table = self.table.write();
        // A message may name a partition that does not exist.
        if table.count > 0 && partition >= table.count {
            return change(&mut table.blank.clone());
        }
        let part = table.part_mut(partition);
        let before = part.sets();
        let result = change(part);
        if part.sets() != before {
            table.index(partition);
        }
        result
    }

    /// A partition that is not where it should be under `view`. To check all partitions takes long.
    /// So the search begins at its last result, and "none" is kept until something changes.
    pub fn find_misplaced(
        &self,
        view: Digest,
        is_misplaced: impl Fn(PartitionId, &Part) -> bool,
    ) -> Option<PartitionId> {
        let (of, first, count) = {
            let table = self.table.read();
            let of = (view, table.version);
            if table.all_placed_at == Some(of) {
                return None;
            }
            (of, table.last_misplaced, table.count)
        };
        let mut all = (first..count).chain(0..first).map(PartitionId);
        let found = all.find(|it| self.look(it.0, |part| is_misplaced(*it, part)));
        match found {
            Some(partition) => self.table.write().last_misplaced = partition.0,
            None => self.table.write().all_placed_at = Some(of),
        }
        found
    }

    /// A listener for changes of the configurations, and of what this node may serve.
    pub fn subscribe(&self) -> ChangeListener {
        self.changed.listen()
    }

    /// The number of these changes so far.
    pub fn changes(&self) -> u64 {
        self.changed.changes()
    }

    /// The replicas that serve a partition, as far as this node knows.
    pub fn members(&self, partition: PartitionId) -> Arc<Members> {
        self.look(partition.0, |part| part.members.clone())
    }

    /// Whether the disk may lack writes that it has acknowledged, until it is refilled.
    pub fn is_torn(&self) -> bool {
        self.table.read().disk == Disk::Torn
    }

    /// Notes that the disk has all its lost copies again.
    pub fn note_refilled(&self) {
        self.table.write().disk = Disk::Sound;
    }

    /// Whether this node may store records of a partition.
    pub fn holds(&self, partition: u32) -> bool {
        self.look(partition, |part| part.rules.holds())
    }

    /// The partitions that this node [holds](Partitions::holds), in order.
    pub fn held(&self) -> Vec<u32> {
        self.table.read().held.iter().copied().collect()
    }

    /// The partitions that this node does not hold, but of which records may be left. After a start
    /// that is all others, because the last process may have been stopped while it deleted some.
    pub fn unswept(&self) -> Vec<PartitionId> {
        let table = self.table.read();
        table.unswept.range(..table.count).copied().map(PartitionId).collect()
    }

    /// The partitions that this node holds, or that the ring assigns to it, in order.
    pub fn own(&self) -> Vec<PartitionId> {
        let table = self.table.read();
        table.held.union(&table.assigned).copied().map(PartitionId).collect()
    }

    /// All configurations but those of the founding.
    pub fn all(&self) -> Vec<Configuration> {
        let table = self.table.read();
        let moved = table.parts.iter().filter(|(_, part)| part.members.epoch > 0);
        moved.map(|(partition, part)| part.members.to_configuration(*partition)).collect()
    }
}
