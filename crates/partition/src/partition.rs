//! The value, and how it is loaded and stored. The other files have its rules.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::{List, Marks, Round};

/// All that one node knows and has promised about one partition. `N` is the id of a node.
///
/// The default is a keeper at epoch 0 whose [seat](Partition::take_seat) is [`Seat::Unconfirmed`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partition<N> {
    /// The number of the latest known set of replicas.
    pub(crate) epoch: u64,
    pub(crate) seat: Seat,
    /// The highest ballot that the node has promised at this epoch.
    pub(crate) seal: Option<Round>,
    /// The latest epoch at which the node may be a replica because a proposer has asked it to join.
    pub(crate) joining: u64,
    pub(crate) records: Records,
    pub(crate) role: Option<Role>,
    // Boxed, because a node has no marks and no list for most partitions of a large cluster.
    pub(crate) rounds: Option<Box<Rounds>>,
    pub(crate) list: Option<Box<List<N>>>,
}

/// Whether the replicas of the present epoch include the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Seat {
    /// They do not.
    Outside,
    /// They include it with a disk that it has lost.
    FormerDisk,
    /// They do, but since its start too few others have confirmed that it has its latest disk.
    Unconfirmed,
    /// They do.
    Replica,
}

/// The role of a node in a partition. Without a role, it denies being a keeper.
///
/// A node acts as a keeper only while its disk says so, and denies being one only while its disk
/// does not. In between, its role is [`Role::Changing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// It has enrolled.
    Keeper,
    /// It has no data, and enrols or resigns.
    Changing,
    /// It has data from before its disk was admitted, and must enrol again.
    Returning,
    /// Its new disk stores states, but has yet to enrol with a majority.
    Guest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Records {
    /// The node may store records.
    Held,
    /// It may not, but some may be left.
    Released,
    /// It has none.
    Swept,
}

/// The marks differ while a batch is being written, and after a failed write.
///
/// Incoming states are checked against the written marks: otherwise, a later transaction of the
/// same batch could accept a state that contradicts an agreement about to be sent. Outgoing states
/// carry the durable marks, because other nodes must not rely on a promise that a crash can undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Rounds {
    pub(crate) written: Marks,
    pub(crate) durable: Marks,
    /// The round that this run of the node has agreed to, and may still decide.
    pub(crate) pending: Option<Round>,
}

/// A change whose transaction is not on disk yet. Hand it to [`Partition::synced`] when it is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use = "a change counts for other nodes only after `Partition::synced`"]
pub struct Unsynced {
    pub(crate) marks: Option<Marks>,
    pub(crate) role: Option<Option<Role>>,
}

impl Unsynced {
    /// The marks that the transaction must store, if any.
    pub fn marks(&self) -> Option<Marks> {
        self.marks
    }

    /// The role that the transaction must store, if it changes the role.
    pub fn role(&self) -> Option<Option<Role>> {
        self.role
    }
}

/// Why a node refuses a state or a step of a round. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The node is no keeper.
    NoKeeper,
    /// The other node is behind these marks. It must promise their round, and read again.
    Behind(Marks),
    /// A round was decided without this disk, so it is an old copy.
    OldDisk,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::NoKeeper => f.write_str("this node is no keeper of the partition"),
            Refusal::Behind(marks) => {
                write!(f, "this node has promised round {}: read again", marks.promise)
            }
            Refusal::OldDisk => f.write_str("this disk has missed a round: set it aside"),
        }
    }
}

impl std::error::Error for Refusal {}

impl<N> Default for Partition<N> {
    fn default() -> Partition<N> {
        Partition {
            epoch: 0,
            seat: Seat::Unconfirmed,
            seal: None,
            joining: 0,
            records: Records::Released,
            role: Some(Role::Keeper),
            rounds: None,
            list: None,
        }
    }
}

impl<N> Partition<N> {
    /// Sets the stored [epoch](Partition::epoch), [ballot](Partition::ballot),
    /// [joined epoch](Partition::joining), and whether the node [holds](Partition::holds) records.
    pub fn load_vote(&mut self, epoch: u64, ballot: Option<Round>, joining: u64, holds: bool) {
        self.epoch = epoch;
        self.seal = ballot;
        self.joining = joining;
        self.records = if holds { Records::Held } else { Records::Released };
    }

    /// Sets the stored marks.
    pub fn load_marks(&mut self, marks: Marks) {
        self.rounds = Some(Box::new(Rounds { written: marks, durable: marks, pending: None }));
    }

    /// Sets the stored role.
    pub fn load_role(&mut self, role: Option<Role>) {
        self.role = role;
    }

    /// Sets the stored [list](Partition::list).
    pub fn load_list(&mut self, nodes: BTreeSet<N>, is_closed: bool) {
        self.list = Some(Box::new(List { nodes, is_closed, ..List::default() }));
    }

    /// Reports that the transaction of a change is on disk. Report changes of the role in order.
    pub fn synced(&mut self, unsynced: Unsynced) {
        if let Some(marks) = unsynced.marks {
            let rounds = self.rounds.get_or_insert_default();
            rounds.durable = rounds.durable.latest(marks);
        }
        if let Some(role) = unsynced.role {
            self.role = role;
        }
    }

    /// The node's role.
    pub fn role(&self) -> Option<Role> {
        self.role
    }

    /// Whether the node may store states of the partition.
    pub fn keeps(&self) -> bool {
        matches!(self.role, Some(Role::Keeper | Role::Guest))
    }

    /// Whether it may also agree to rounds, and become a replica.
    pub fn is_enrolled(&self) -> bool {
        self.role == Some(Role::Keeper)
    }

    /// Whether the node has data of which the lists may know nothing.
    pub fn has_unlisted_data(&self) -> bool {
        matches!(self.role, Some(Role::Returning | Role::Guest))
    }

    /// The nodes that may be keepers. Without a list, any member may.
    pub fn list(&self) -> Option<&List<N>> {
        self.list.as_deref()
    }
}
