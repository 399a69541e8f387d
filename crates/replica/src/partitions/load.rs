//! Builds the table from the store, and keeps it in step with the history.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use dynkv_partition::{Disk, Seat};
use dynkv_proto::Round;
use dynkv_ring::{Founding, Membership, NodeId, PartitionId};
use dynkv_store::{Storage, StorageError};

use crate::{
    notify::ChangeNotifier,
    partitions::{
        members::{Members, founding_ring},
        seats::{DiskCheck, Seats},
        stored::{Stored, StoredVote},
        table::{Part, Partitions, Table},
    },
};

impl Partitions {
    /// Loads the table of the node `me`, whose store has the id `disk` and this condition.
    pub fn load(
        storage: Arc<dyn Storage>,
        me: NodeId,
        disk: u64,
        condition: Disk,
    ) -> Result<Partitions, StorageError> {
        let Stored { votes, marks, roles, lists } = Stored::load(&*storage)?;
        let mut table = Table {
            parts: BTreeMap::new(),
            blank: Part::default(),
            count: 0,
            held: BTreeSet::new(),
            unswept: BTreeSet::new(),
            with_role: BTreeSet::new(),
            assigned: BTreeSet::new(),
            loaded: votes,
            disk: condition,
            seats: Seats::new(me, disk),
            version: 0,
            all_placed_at: None,
            last_misplaced: 0,
        };
        if let Some(roles) = roles {
            table.blank.rules.load_role(None);
            for (partition, role) in roles {
                table.part_mut(partition).rules.load_role(Some(role));
            }
        }
        for (partition, marks) in marks {
            table.part_mut(partition).rules.load_marks(marks);
        }
        for (partition, list) in lists {
            table.part_mut(partition).rules.load_list(list.nodes, list.is_closed);
        }
        table.index_all();
        Ok(Partitions {
            storage,
            table: table.into(),
            changed: ChangeNotifier::default(),
            is_old: false.into(),
            found_old: Default::default(),
        })
    }

    /// Takes over four facts from the history: the founding, which gives the replicas at epoch 0,
    /// this node's first disk, its region, and its partitions on the ring.
    pub fn follow(&self, membership: &Membership, are_regions_ready: bool) {
        let Some(founding) = membership.founding() else { return };
        let me = self.table.read().seats.me;
        let first_disk = membership.member(&me).and_then(|state| state.first_disk);
        let region_of = |node: &NodeId| membership.regions().of(node);
        let departed = membership.departed().map(|(node, _)| node);
        let near: BTreeSet<NodeId> = (membership.members().map(|it| it.member.id).chain(departed))
            .filter(|node| are_regions_ready && region_of(node) == region_of(&me))
            .collect();
        let is_assigned = |it: &PartitionId| membership.ring().homes(*it).contains(&me);
        let assigned = membership.partitions().ids().filter(is_assigned).map(|it| it.0).collect();
        let mut table = self.table.write();
        table.version += 1;
        table.assigned = assigned;
        if table.count == 0 || table.seats.first_disk != first_disk || table.seats.near != near {
            table.seats.first_disk = first_disk;
            table.seats.near = near;
            table.found(founding);
        }
        drop(table);
        self.changed.notify();
    }

    /// Notes how far the check of the disk has come.
    pub fn note_check(&self, check: DiskCheck) {
        let seats = &mut self.table.write().seats;
        seats.check = seats.check.max(check);
    }

    /// Notes that `node` is connected but confirms nothing, as with a failed disk.
    pub fn note_unable(&self, node: NodeId) {
        self.table.write().seats.unable.insert(node);
    }

    /// Whether enough of these `peers` have confirmed this disk, or all `connected` ones that can.
    pub fn is_disk_checked(&self, peers: &[NodeId], connected: &[NodeId]) -> bool {
        let table = self.table.read();
        let seats = &table.seats;
        let has_confirmed = |peer: &NodeId| seats.confirmed_by.contains(peer);
        let is_done = |peer: &NodeId| has_confirmed(peer) || seats.unable.contains(peer);
        let is_seated = |at: &u32| seats.among(&table.part(*at).members) != Seat::Unconfirmed;
        let suffice = || peers.iter().any(has_confirmed) && table.held.iter().all(is_seated);
        let is_checked = match seats.check {
            DiskCheck::Begun => peers.is_empty() || suffice(),
            DiskCheck::AllAsked => suffice() || connected.iter().all(is_done),
            DiskCheck::ByAdmission => true,
        };
        is_checked && !self.is_old()
    }

    /// Notes that `node` has answered, since this run began, that it knows no later disk of this
    /// node, and no round that this disk has missed.
    pub fn confirmed_by(&self, node: NodeId) {
        // The version stays, because a confirmation moves no partition.
        let mut table = self.table.write();
        table.seats.confirmed_by.insert(node);
        // Any other part is reviewed when this node becomes a replica.
        for partition in table.held.clone() {
            table.review(partition);
        }
        drop(table);
        self.changed.notify();
    }
}

impl Table {
    /// Gives each partition its replicas, unless it has them, and reviews it.
    fn found(&mut self, founding: &Founding) {
        if self.count == 0 {
            let ring = founding_ring(founding, self.seats.me);
            let mut loaded = std::mem::take(&mut self.loaded);
            for partition in ring.partitions().ids() {
                let vote = loaded.remove(&partition.0);
                let vote = vote.unwrap_or_else(|| StoredVote::founded(&ring, partition));
                self.part_mut(partition.0).load_vote(vote);
            }
            self.count = ring.partitions().get();
        }
        (0..self.count).for_each(|partition| self.review(partition));
    }

    /// To be called after the replicas of a partition, the seats, or what this node holds changed.
    pub(super) fn review(&mut self, partition: u32) {
        let Some(part) = self.parts.get_mut(&partition) else { return };
        debug_assert_eq!(part.members.epoch, part.rules.epoch());
        part.rules.take_seat(self.seats.among(&part.members));
        self.index(partition);
    }
}

impl Part {
    pub(super) fn load_vote(&mut self, vote: StoredVote) {
        let StoredVote(epoch, holders, promised, accepted, joining, holds) = vote;
        let is_sealed = promised != Round::default() || accepted.is_some();
        self.rules.load_vote(epoch, is_sealed.then_some(promised), joining, holds);
        self.members = Members::new(epoch, holders);
        self.accepted = accepted;
    }
}

#[cfg(test)]
impl Partitions {
    /// The table of a cluster with this node as its only member.
    pub(crate) fn alone(storage: Arc<dyn Storage>) -> Arc<Partitions> {
        let me: NodeId = "n1".parse().expect("a good id");
        let partitions =
            Partitions::load(storage, me, 1, Disk::Sound).expect("nothing unreadable is stored");
        let founding = Founding {
            id: dynkv_ring::FoundingId::new(7),
            cluster: "test".into(),
            partitions: dynkv_ring::PartitionCount::new(512).expect("a power of two"),
            replicas: 1,
            members: vec![dynkv_ring::Member::new(me)],
        };
        let mut table = partitions.table.write();
        table.seats.first_disk = Some(1);
        table.found(&founding);
        drop(table);
        Arc::new(partitions)
    }
}
