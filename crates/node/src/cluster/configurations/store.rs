//! What this node knows of the configurations of all partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use dynkv_proto::{Configuration, Digest, Holder, Round, Stamp};
use dynkv_ring::{NodeId, PartitionId};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::{
    cluster::disk::{REFILLING, TORN},
    cluster::{
        configurations::cell::{Cell, Members, Stored, founded, founding_ring},
        view::View,
    },
    notify::{ChangeListener, ChangeNotifier},
    planted::{self, Bug},
    storage::{CONFIGURATIONS, Space, Storage, StorageError},
};

/// The configurations of all partitions, and this node's promises about the next ones.
pub(crate) struct Configurations {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) me: NodeId,
    pub(super) disk: u64,
    pub(super) state: RwLock<State>,
    pub(super) changed: ChangeNotifier,
}

#[derive(Default)]
pub(super) struct State {
    /// By partition; empty before the founding.
    pub(super) cells: Vec<Cell>,
    /// The partitions whose cells say that this node holds them.
    pub(super) held: BTreeSet<u32>,
    /// The partitions that the latest ring assigns to this node.
    assigned: BTreeSet<u32>,
    /// The stored cells, until the founding is known.
    pub(super) loaded: BTreeMap<u32, Stored>,
    /// This node's first disk.
    pub(super) first_disk: Option<u64>,
    /// Whether the disk may lack writes that it has acknowledged, until it is refilled.
    is_torn: bool,
    /// The nodes of this node's region, once the regions are ready.
    pub(super) near: BTreeSet<NodeId>,
    /// Nodes that have confirmed, since this run began, that they know no later disk of this node.
    pub(super) confirmed_by: BTreeSet<NodeId>,
    /// Goes up with every change of a cell, promises included.
    pub(super) version: u64,
    /// See [`Configurations::find_misplaced`].
    all_placed_at: Option<(Digest, u64)>,
    last_misplaced: u32,
}

pub(super) fn cell_key(partition: u32) -> Bytes {
    let mut out = BytesMut::from(CONFIGURATIONS);
    // At most 65,536 partitions.
    out.put_u16(partition as u16);
    out.freeze()
}

impl Configurations {
    /// Loads the stored cells.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if a cell cannot be read. It may contain a promise, and a node
    /// that has forgotten a promise could break it.
    pub(crate) fn load(
        storage: Arc<dyn Storage>,
        me: NodeId,
        disk: u64,
    ) -> Result<Configurations, StorageError> {
        let mut loaded = BTreeMap::new();
        let mut damaged = false;
        storage.scan(Space::Meta, CONFIGURATIONS, &[], &mut |key, value| {
            let partition =
                key.get(CONFIGURATIONS.len()..).and_then(|tail| <[u8; 2]>::try_from(tail).ok());
            match (partition, ciborium::from_reader::<Stored, _>(&value[..])) {
                (Some(partition), Ok(stored)) => {
                    loaded.insert(u32::from(u16::from_be_bytes(partition)), stored);
                }
                _ => damaged = true,
            }
            ControlFlow::Continue(())
        })?;
        if damaged {
            return Err(StorageError::Damaged {
                reason: "the configuration of a partition".into(),
            });
        }
        let is_torn = storage.get(Space::Meta, &REFILLING)?.is_some_and(|mark| mark == TORN);
        let state = RwLock::new(State { loaded, is_torn, ..State::default() });
        Ok(Configurations { storage, me, disk, state, changed: ChangeNotifier::default() })
    }

    pub(super) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.write();
        state.version += 1;
        change(&mut state)
    }

    /// A partition that is not where it should be under `view`. To check all partitions takes long.
    /// So the search begins at its last result, and "none" is kept until something changes.
    pub(crate) fn find_misplaced(
        &self,
        view: Digest,
        is_misplaced: impl Fn(&PartitionId) -> bool,
    ) -> Option<PartitionId> {
        let (of, first, count) = {
            let state = self.state();
            let of = (view, state.version);
            if state.all_placed_at == Some(of) {
                return None;
            }
            (of, state.last_misplaced, state.cells.len() as u32)
        };
        let found = (first..count).chain(0..first).map(PartitionId).find(is_misplaced);
        match found {
            Some(partition) => self.state.write().last_misplaced = partition.0,
            None => self.state.write().all_placed_at = Some(of),
        }
        found
    }

    /// A listener for changes of the configurations, and of what this node may serve.
    pub(crate) fn subscribe(&self) -> ChangeListener {
        self.changed.listen()
    }

    /// The number of these changes so far.
    pub(crate) fn changes(&self) -> u64 {
        self.changed.changes()
    }

    /// Takes over four facts from the history: the founding, which gives the replicas at epoch 0,
    /// this node's first disk, its region, and its partitions on the ring.
    pub(crate) fn follow(&self, view: &View) {
        let membership = &view.membership;
        let Some(founding) = membership.founding() else { return };
        let first_disk = membership.member(&self.me).and_then(|state| state.first_disk);
        let region_of = |node: &NodeId| membership.regions().of(node);
        let departed = membership.departed().map(|(node, _)| node);
        let near: BTreeSet<NodeId> = (membership.members().map(|it| it.member.id).chain(departed))
            .filter(|node| view.are_regions_ready && region_of(node) == region_of(&self.me))
            .collect();
        let is_assigned = |it: &PartitionId| membership.ring().homes(*it).contains(&self.me);
        let assigned = membership.partitions().ids().filter(is_assigned).map(|it| it.0).collect();
        self.change(|state| {
            state.assigned = assigned;
            if !state.cells.is_empty() && state.first_disk == first_disk && state.near == near {
                return;
            }
            (state.first_disk, state.near) = (first_disk, near);
            if state.cells.is_empty() {
                let ring = founding_ring(founding, self.me);
                let mut loaded = std::mem::take(&mut state.loaded);
                state.cells = ring
                    .partitions()
                    .ids()
                    .map(|partition| match loaded.remove(&partition.0) {
                        Some(stored) => Cell::from(stored),
                        None => founded(&ring, partition),
                    })
                    .collect();
            }
            self.review_all(state);
        });
        self.changed.notify();
    }

    /// Notes that `node` has answered, since this run began, that it knows no later disk of this
    /// node.
    pub(crate) fn confirmed_by(&self, node: NodeId) {
        // The version stays, because a confirmation moves no partition.
        let mut state = self.state.write();
        let State { cells, held, first_disk, near, confirmed_by, .. } = &mut *state;
        confirmed_by.insert(node);
        // Any other cell is reviewed when this node becomes its member.
        for partition in held.iter() {
            self.review(&mut cells[*partition as usize], *first_disk, near, confirmed_by);
        }
        drop(state);
        self.changed.notify();
    }

    fn review_all(&self, state: &mut State) {
        let State { cells, first_disk, near, confirmed_by, .. } = state;
        cells.iter_mut().for_each(|cell| self.review(cell, *first_disk, near, confirmed_by));
        state.held =
            (0..).zip(&state.cells).filter(|(_, cell)| cell.holds).map(|it| it.0).collect();
    }

    pub(super) fn review(
        &self,
        cell: &mut Cell,
        first_disk: Option<u64>,
        near: &BTreeSet<NodeId>,
        confirmed_by: &BTreeSet<NodeId>,
    ) {
        cell.is_member = cell.members.holders.iter().any(|holder| self.is_me(holder, first_disk));
        cell.holds |= cell.members.homes.contains(&self.me);
        let members = cell.members.homes.len();
        let confirmed =
            cell.members.homes.iter().filter(|home| confirmed_by.contains(home)).count();
        // Each majority without this node must contain a replica that has confirmed. Such a
        // majority has `members / 2 + 1` of the `members - 1` other replicas.
        cell.is_confirmed = confirmed + 1 + members / 2 >= members;
        // A proposer seals a majority of this region, or all of its replicas that are left.
        let near = cell.members.homes.iter().filter(|home| near.contains(home));
        let members = near.clone().count();
        // The only replica of a region is a `local` quorum by itself.
        if members == 1 && cell.members.homes.len() > 1 && !planted::is(Bug::PairUnconfirmed) {
            cell.is_confirmed &= confirmed > 0;
        }
        let confirmed = near.filter(|home| confirmed_by.contains(home)).count();
        cell.is_confirmed |= confirmed > 0 && confirmed + 1 + members / 2 >= members;
    }

    fn is_me(&self, holder: &Holder, first_disk: Option<u64>) -> bool {
        // Until the history names a first disk, this node is not admitted and does not serve.
        let disk = if holder.disk == Holder::FIRST_DISK { first_disk } else { Some(holder.disk) };
        holder.node == self.me && disk == Some(self.disk)
    }

    /// The replicas that serve a partition, as far as this node knows. There are none before the
    /// founding.
    pub(crate) fn members(&self, partition: PartitionId) -> Arc<Members> {
        let state = self.state();
        match state.cells.get(partition.0 as usize) {
            Some(cell) => cell.members.clone(),
            None => Arc::default(),
        }
    }

    /// The epoch at which this node serves reads of a partition that begin now. [`Stamp::NO_EPOCH`]
    /// if it serves none, for example because it is sealed, and [`Stamp::LACKS_DATA`] if it is no
    /// replica, or its journal was torn.
    pub(crate) fn serving(&self, partition: u32) -> u64 {
        match self.is_torn() {
            true => Stamp::LACKS_DATA,
            false => self.serving_unless(partition, planted::is(Bug::NoSealOnReads)),
        }
    }

    pub(crate) fn is_torn(&self) -> bool {
        self.state().is_torn
    }

    pub(crate) fn note_refilled(&self) {
        self.state.write().is_torn = false;
    }

    /// Whether the configuration of a partition does not name this node's disk.
    pub(crate) fn is_no_replica(&self, partition: u32) -> bool {
        self.serving_writes(partition) == Stamp::LACKS_DATA
    }

    /// Whether this node may lack keys of a partition, because it is no replica or has a new disk.
    pub(crate) fn lacks_data(&self, partition: u32) -> bool {
        self.serving(partition) == Stamp::LACKS_DATA
    }

    /// The epoch for the answer to a read that began at `epoch`. If the epoch has changed since,
    /// the partition may have moved, and its records may have been deleted during the read.
    pub(crate) fn epoch_after_read(&self, partition: u32, epoch: u64) -> u64 {
        match self.serving(partition) == epoch || planted::is(Bug::LateReadCounts) {
            true => epoch,
            false => Stamp::LACKS_DATA,
        }
    }

    /// The epoch at which this node serves writes. Call this within the transaction of the write.
    pub(crate) fn serving_writes(&self, partition: u32) -> u64 {
        self.serving_unless(partition, planted::is(Bug::NoSealOnWrites))
    }

    pub(crate) fn serving_unless(&self, partition: u32, seal_ignored: bool) -> u64 {
        let state = self.state();
        match state.cells.get(partition as usize) {
            Some(cell)
                if cell.is_member && cell.is_confirmed && (seal_ignored || !cell.is_sealed()) =>
            {
                cell.members.epoch
            }
            Some(cell) if !cell.is_member => Stamp::LACKS_DATA,
            _ => Stamp::NO_EPOCH,
        }
    }

    /// Whether this node may store records of a partition.
    pub(crate) fn holds(&self, partition: u32) -> bool {
        self.state().cells.get(partition as usize).is_some_and(|cell| cell.holds)
    }

    /// The partitions that this node [holds](Configurations::holds), in order.
    pub(crate) fn held(&self) -> Vec<u32> {
        self.state().held.iter().copied().collect()
    }

    /// The partitions that this node holds, or that the ring assigns to it, in order.
    pub(crate) fn own(&self) -> Vec<PartitionId> {
        let state = self.state();
        state.held.union(&state.assigned).copied().map(PartitionId).collect()
    }

    /// Whether this node is a sealed member of a partition.
    pub(crate) fn is_sealed(&self, partition: u32) -> bool {
        self.state()
            .cells
            .get(partition as usize)
            .is_some_and(|cell| cell.is_member && cell.is_sealed())
    }

    /// Breaks a promise, for the planted [`Bug::SealTimesOut`].
    pub(crate) fn unseal(&self, partition: u32) {
        self.change(|state| {
            if let Some(cell) = state.cells.get_mut(partition as usize) {
                (cell.promised, cell.accepted) = Default::default();
            }
        });
    }

    /// The highest ballot promised.
    pub(crate) fn promised(&self, partition: u32) -> Round {
        self.state().cells.get(partition as usize).map_or(Round::default(), |cell| cell.promised)
    }

    /// All configurations but those of the founding.
    pub(crate) fn all(&self) -> Vec<Configuration> {
        let state = self.state();
        (0..)
            .zip(&state.cells)
            .filter(|(_, cell)| cell.members.epoch > 0)
            .map(|(partition, cell)| cell.members.to_configuration(partition))
            .collect()
    }
}

#[cfg(test)]
impl Configurations {
    /// The configurations of a cluster with this node as its only member.
    pub(crate) fn alone(storage: Arc<dyn Storage>) -> Arc<Configurations> {
        let me: NodeId = "n1".parse().expect("a good id");
        let configurations =
            Configurations::load(storage, me, 1).expect("nothing unreadable is stored");
        let members = vec![dynkv_ring::Member::new(me)];
        let founding = dynkv_ring::Founding {
            id: dynkv_ring::FoundingId::new(7),
            cluster: "test".into(),
            partitions: dynkv_ring::PartitionCount::MIN,
            replicas: 1,
            members,
        };
        configurations.change(|state| {
            let ring = founding_ring(&founding, me);
            state.first_disk = Some(1);
            state.cells =
                ring.partitions().ids().map(|partition| founded(&ring, partition)).collect();
            configurations.review_all(state);
        });
        Arc::new(configurations)
    }
}
