//! The nodes, their histories, and the calls on their way.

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

/// Whether these are most of the three replicas.
pub(super) fn is_majority(replicas: Set) -> bool {
    replicas.count_ones() >= 2
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Marks {
    pub promise: u32,
    pub agreed: u32,
    pub decided: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Role {
    #[default]
    Unadmitted,
    Outsider,
    /// The end of the enrolment is written, but not yet on disk.
    Entering(Marks),
    Keeper,
    /// A new disk that stores states, and has yet to enrol.
    Guest,
    /// The resignation is written, but not yet on disk.
    Resigning,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// The number of the entry that names the disk.
    pub disk: u32,
    pub history: History,
    pub epoch: usize,
    pub is_sealed: bool,
    /// The epoch for which the node has read the sealed replicas.
    pub joins: usize,
    pub is_refilling: bool,
    pub role: Role,
    pub marks: Marks,
    /// Zero is nothing, odd numbers are values, and even ones tombstones. The greater one wins.
    pub version: u32,
    pub listed: Set,
    pub is_closed: bool,
    /// In memory: the round that the node may still decide.
    pub pending: u32,
    /// In memory: the disks that have answered the roll call.
    pub heard: [Option<u32>; NODES],
    /// Known only to the checks: the disk is an old copy, so it may be set aside.
    pub is_copy: bool,
}

impl Node {
    pub(super) fn may_store(&self) -> bool {
        matches!(self.role, Role::Keeper | Role::Guest)
    }

    pub(super) fn sync(&mut self) {
        match self.role {
            Role::Entering(marks) => (self.role, self.marks) = (Role::Keeper, marks),
            Role::Resigning => {
                (self.role, self.listed, self.is_closed) = (Role::Outsider, 0, false);
                self.heard = [None; NODES];
            }
            _ => {}
        }
    }

    pub(super) fn restarted(self) -> Node {
        let role = match self.role {
            Role::Entering(_) => Role::Outsider,
            Role::Resigning => Role::Keeper,
            role => role,
        };
        Node { role, pending: 0, heard: [None; NODES], ..self }
    }

    pub(super) fn adopt(&mut self, epoch: usize) {
        if epoch > self.epoch {
            (self.epoch, self.is_sealed) = (epoch, false);
        }
    }
}

/// A request to several nodes. Each message carries a copy of its sender.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Call {
    pub kind: Kind,
    pub from: usize,
    /// In a round, its marks name the round and the last decided one.
    pub sender: Node,
    pub unreached: Set,
    pub answers: Vec<(usize, Node)>,
    /// The requests may still arrive, but the caller ignores the answers.
    pub is_void: bool,
}

impl Call {
    pub(super) fn answered(&self, test: impl Fn(usize, &Node) -> bool) -> Set {
        self.answers.iter().map(|(at, node)| Set::from(test(*at, node)) << at).sum()
    }

    /// The marks of an empty node that takes over those of the answers.
    pub(super) fn latest(&self, own: Marks) -> Marks {
        let all = || self.answers.iter().map(|(_, node)| node.marks);
        let promise = all().map(|it| it.promise).fold(own.promise, u32::max);
        let decided = all().map(|it| it.decided).fold(own.decided, u32::max);
        Marks { promise, agreed: promise, decided }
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
    pub(super) removed: (u32, u32),
}

impl State {
    pub(super) fn founded() -> State {
        State {
            nodes: [Node { history: FOUNDING, role: Role::Keeper, ..Node::default() }; NODES],
            last_entry: LIMIT.ilog2(),
            rings: vec![(FOUNDING, 0b111, 3)],
            disks: [FOUNDING; NODES],
            epochs: vec![(0b111, FOUNDING)],
            ..State::default()
        }
    }

    pub(super) fn add_entry(&mut self, at: usize) -> History {
        self.last_entry += 1;
        self.nodes[at].history |= 1 << self.last_entry;
        1 << self.last_entry
    }

    pub(super) fn disk(&self, history: History, at: usize) -> u32 {
        (history & self.disks[at]).ilog2()
    }

    pub(super) fn ring(&self, view: &Node) -> (Set, usize) {
        let known = self.rings.iter().rfind(|ring| view.history & ring.0 != 0);
        known.map(|&(_, homes, fallback)| (homes, fallback)).expect("all know the founding")
    }

    pub(super) fn wanted(&self, view: &Node) -> Set {
        let (homes, fallback) = self.ring(view);
        match view.history & LIMIT {
            0 => ALL,
            _ => self.epochs[view.epoch].0 | homes | 1 << fallback,
        }
    }

    pub(super) fn is_replica(&self, epoch: usize, at: usize, disk: u32) -> bool {
        let (replicas, history) = self.epochs[epoch];
        has(replicas, at) && self.disk(history, at) == disk
    }

    /// The replicas that `view` knows to have another disk.
    pub(super) fn missing(&self, view: &Node) -> Set {
        let (replicas, history) = self.epochs[view.epoch];
        replicas & those(|at| self.disk(view.history, at) > self.disk(history, at))
    }

    pub(super) fn find(&self, kind: Kind, from: usize) -> Option<usize> {
        self.calls.iter().position(|call| (call.kind, call.from) == (kind, from))
    }

    pub(super) fn void(&mut self, test: impl Fn(&Call) -> bool) {
        self.calls.iter_mut().for_each(|call| call.is_void |= test(call));
    }

    pub(super) fn restart(&mut self, at: usize, store: Node) {
        self.nodes[at] = store.restarted();
        self.void(|call| call.from == at);
    }

    /// Starts a node on `store` under a new disk id.
    pub(super) fn replace_disk(&mut self, at: usize, store: Node) {
        let (disk, history) = (self.last_entry + 1, store.history | FOUNDING);
        let role = Role::Unadmitted;
        // Left out: a copy whose agreement to an undecided round no running disk remembers.
        self.snapshots[at]
            .take_if(|it| it.marks.agreed > it.marks.decided.max(store.marks.promise));
        self.restart(at, Node { disk, history, role, joins: 0, is_refilling: true, ..store });
        self.disks[at] |= self.add_entry(at);
    }
}
