//! The nodes, their histories, and the calls on their way.

use std::collections::BTreeSet;

use dynkv_partition::{List, Marks, Partition, Role, RollCall, Roster, Round, Seat, Unsynced};

use super::Kind;

pub(super) const NODES: usize = 6;
/// A set of nodes, with one bit for each.
pub type Set = u8;
/// All members.
pub const ALL: Set = (1 << NODES) - 1;
/// A set of entries, with one bit for each. Later entries have higher bits.
pub(super) type History = u64;
const FOUNDING: History = 1;
pub(super) const LIMIT: History = 2;

pub(super) fn has(set: Set, node: usize) -> bool {
    set & 1 << node != 0
}

pub(super) fn each(set: Set) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |&node| has(set, node))
}

pub(super) fn those(test: impl Fn(usize) -> bool) -> Set {
    (0..NODES).map(|node| Set::from(test(node)) << node).sum()
}

pub(super) fn set_of(nodes: &BTreeSet<usize>) -> Set {
    nodes.iter().map(|node| 1 << node).sum()
}

/// Whether these are most of the three replicas.
pub(super) fn is_majority(replicas: Set) -> bool {
    replicas.count_ones() >= 2
}

/// The entries of a disk that a write may fail to change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stored {
    pub role: Option<Role>,
    pub marks: Option<Marks>,
    /// The listed nodes, and whether the list is closed.
    pub list: Option<(Set, bool)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// The number of the entry that names the disk.
    pub disk: u32,
    pub history: History,
    pub is_admitted: bool,
    /// The product's own value.
    pub part: Partition<usize>,
    pub stored: Stored,
    /// A change of the role that is written, but not yet on disk.
    pub unsynced: Option<Unsynced>,
    pub fails_next_sync: bool,
    /// The epoch for which the node has read the sealed replicas.
    pub joins: usize,
    pub is_refilling: bool,
    /// Zero is nothing, odd numbers are values, and even ones tombstones. The greater one wins.
    pub version: u32,
    /// Known only to the checks: the disk is an old copy, so it may be set aside.
    pub is_copy: bool,
}

impl Node {
    pub(super) fn epoch(&self) -> usize {
        self.part.epoch() as usize
    }

    pub(super) fn may_store(&self) -> bool {
        self.is_admitted && self.part.keeps()
    }

    /// Syncs the change of the role, if there is one.
    pub(super) fn sync(&mut self) {
        if let Some(unsynced) = self.unsynced.take() {
            let has_lost_list = self.part.list().is_none();
            _ = self.commit(Some(unsynced), has_lost_list);
        }
    }

    /// Writes and syncs a change, and with `has_list` the list. `None` if the sync fails.
    pub(super) fn commit(&mut self, unsynced: Option<Unsynced>, has_list: bool) -> Option<()> {
        self.sync();
        if std::mem::take(&mut self.fails_next_sync) {
            return None;
        }
        if has_list {
            self.stored.list = self.part.list().map(|it| (set_of(it.nodes()), it.is_closed()));
        }
        if let Some(unsynced) = unsynced {
            self.stored.marks = unsynced.marks().or(self.stored.marks);
            self.stored.role = unsynced.role().unwrap_or(self.stored.role);
            self.part.synced(unsynced);
        }
        Some(())
    }

    /// Forgets all that is not on disk. A vote always is.
    fn restart(&mut self) {
        let before = std::mem::take(&mut self.part);
        self.part.load_vote(before.epoch(), before.ballot(), before.joining(), before.holds());
        self.part.load_role(self.stored.role);
        if let Some(marks) = self.stored.marks {
            self.part.load_marks(marks);
        }
        if let Some((nodes, is_closed)) = self.stored.list {
            self.part.load_list(each(nodes).collect(), is_closed);
        }
        self.unsynced = None;
        self.fails_next_sync = false;
    }

    /// The facts that the node's messages carry.
    pub(super) fn told(&self) -> Told {
        let list = self.part.list();
        Told {
            disk: self.disk,
            history: self.history,
            is_admitted: self.is_admitted,
            epoch: self.epoch(),
            serves_at: self.part.service().epoch(),
            is_sealed: self.part.is_sealed(),
            marks: self.part.announced_marks(),
            denial: self.part.denial(),
            listed: list.map_or(0, |it| set_of(it.nodes())),
            is_closed: list.is_some_and(List::is_closed),
            version: self.version,
        }
    }
}

/// A request or an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Told {
    pub disk: u32,
    pub history: History,
    pub is_admitted: bool,
    pub epoch: usize,
    pub serves_at: Option<u64>,
    pub is_sealed: bool,
    pub marks: Marks,
    pub denial: Option<Round>,
    pub listed: Set,
    pub is_closed: bool,
    pub version: u32,
}

/// A request to several nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Call {
    pub kind: Kind,
    pub from: usize,
    /// In a round, its marks name the round and the last decided one.
    pub sender: Told,
    pub roll_call: Option<RollCall<usize>>,
    pub unreached: Set,
    pub answers: Vec<(usize, Told)>,
    /// The requests may still arrive, but the caller ignores the answers.
    pub is_void: bool,
}

impl Call {
    pub(super) fn answered(&self, test: impl Fn(&Told) -> bool) -> Set {
        self.answers.iter().map(|(at, told)| Set::from(test(told)) << at).sum()
    }

    /// The latest marks in the answers.
    pub(super) fn latest(&self) -> Marks {
        self.answers.iter().map(|(_, told)| told.marks).fold(Marks::default(), Marks::latest)
    }
}

/// The present disk of each member, as one history names them.
pub(super) struct Disks([u32; NODES]);

impl Roster<usize> for Disks {
    fn members(&self) -> impl Iterator<Item = (usize, Option<u64>)> {
        self.0.iter().map(|disk| Some(u64::from(*disk))).enumerate()
    }

    fn has_departed(&self, _: &usize) -> bool {
        false
    }
}

/// The state of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) nodes: [Node; NODES],
    pub(super) calls: Vec<Call>,
    pub(super) last_entry: u32,
    /// The entries that change the ring, each with the home replicas and the fallback.
    pub(super) rings: Vec<(History, Set, usize)>,
    /// The entries that name a disk of each node.
    pub(super) disks: [History; NODES],
    /// The replicas of each epoch, and a history that names their disks.
    pub(super) epochs: Vec<(Set, History)>,
    pub(super) snapshots: [Option<Node>; NODES],
    /// The disks for which another partition waits.
    pub(super) unmounted: [Option<Node>; NODES],
    pub(super) disk_faults: u8,
    pub(super) has_rolled_back: bool,
    /// A replica was rolled back, so it may have forgotten a keeper.
    pub(super) has_forgotten: bool,
    /// The source of numbers for versions and rounds.
    pub(super) clock: u32,
    /// The latest tombstone that was removed, and the first round that did so.
    pub(super) removed: (u32, Round),
}

impl State {
    pub(super) fn founded() -> State {
        let mut state = State {
            last_entry: LIMIT.ilog2(),
            rings: vec![(FOUNDING, 0b111, 3)],
            disks: [FOUNDING; NODES],
            epochs: vec![(0b111, FOUNDING)],
            ..State::default()
        };
        let stored = Stored { role: Some(Role::Keeper), ..Stored::default() };
        let node = Node { history: FOUNDING, is_admitted: true, stored, ..Node::default() };
        each(ALL).for_each(|at| state.restart(at, node.clone()));
        state
    }

    pub(super) fn add_entry(&mut self, at: usize) -> History {
        self.last_entry += 1;
        self.nodes[at].history |= 1 << self.last_entry;
        1 << self.last_entry
    }

    pub(super) fn disk(&self, history: History, at: usize) -> u32 {
        (history & self.disks[at]).ilog2()
    }

    pub(super) fn roster(&self, history: History) -> Disks {
        Disks(std::array::from_fn(|at| self.disk(history, at)))
    }

    pub(super) fn ring(&self, history: History) -> (Set, usize) {
        let known = self.rings.iter().rfind(|ring| history & ring.0 != 0);
        known.map(|&(_, homes, fallback)| (homes, fallback)).expect("all know the founding")
    }

    pub(super) fn wanted_under(&self, history: History, epoch: usize) -> Set {
        let (homes, fallback) = self.ring(history);
        match history & LIMIT {
            0 => ALL,
            _ => self.epochs[epoch].0 | homes | 1 << fallback,
        }
    }

    pub(super) fn wanted(&self, view: &Node) -> Set {
        self.wanted_under(view.history, view.epoch())
    }

    pub(super) fn is_replica(&self, epoch: usize, at: usize, disk: u32) -> bool {
        let (replicas, history) = self.epochs[epoch];
        has(replicas, at) && self.disk(history, at) == disk
    }

    fn seat(&self, epoch: usize, at: usize) -> Seat {
        if self.is_replica(epoch, at, self.nodes[at].disk) {
            Seat::Replica
        } else if has(self.epochs[epoch].0, at) {
            Seat::FormerDisk
        } else {
            Seat::Outside
        }
    }

    pub(super) fn adopt(&mut self, at: usize, epoch: usize) {
        let seat = self.seat(epoch, at);
        self.nodes[at].part.adopt(epoch as u64, seat);
    }

    /// The replicas that `view` knows to have another disk.
    pub(super) fn missing(&self, view: &Node) -> Set {
        let (replicas, history) = self.epochs[view.epoch()];
        replicas & those(|at| self.disk(view.history, at) > self.disk(history, at))
    }

    pub(super) fn find(&self, kind: Kind, from: usize) -> Option<usize> {
        self.calls.iter().position(|call| (call.kind, call.from) == (kind, from))
    }

    /// Whether a node enrols or resigns. One task does both, so they never overlap.
    pub(super) fn changes_role(&self, at: usize) -> bool {
        self.nodes[at].unsynced.is_some()
            || self.find(Kind::Enrol, at).is_some_and(|it| !self.calls[it].is_void)
    }

    pub(super) fn restart(&mut self, at: usize, mut store: Node) {
        store.restart();
        self.nodes[at] = store;
        let seat = self.seat(self.nodes[at].epoch(), at);
        self.nodes[at].part.take_seat(seat);
        self.calls.iter_mut().for_each(|call| call.is_void |= call.from == at);
    }

    /// Starts a node on `store` under a new disk id.
    pub(super) fn replace_disk(&mut self, at: usize, store: Node) {
        let disk = self.last_entry + 1;
        let history = store.history | FOUNDING;
        // Left out: a copy whose agreement to an undecided round no running disk remembers.
        let promise = store.stored.marks.unwrap_or_default().promise;
        self.snapshots[at]
            .take_if(|it| it.stored.marks.is_some_and(|it| it.agreed > it.decided.max(promise)));
        let node =
            Node { disk, history, is_admitted: false, joins: 0, is_refilling: true, ..store };
        self.restart(at, node);
        self.disks[at] |= self.add_entry(at);
    }
}
