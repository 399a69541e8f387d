//! The ring: the home replicas and fallbacks of each partition.

mod placement;
mod table;

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::fmt;

use self::table::Node;
use crate::{InvalidMember, InvalidNodeId, Member, NodeId, PartitionCount, PartitionId, Position};

/// The home replicas of all keys, and the fallbacks for them (sections 4.3 and 6.2 of the Dynamo
/// paper).
///
/// A key belongs to one of the equal *partitions*. Each partition has as many *home replicas*, or
/// homes, as configured, or all nodes if there are fewer. They are in different zones and on
/// different hosts, as far as there are enough. A node is a home of more partitions if it has a
/// greater weight.
///
/// Methods such as [`join`](Self::join) change the ring and move as few replicas as possible. So the
/// homes depend on the order of the changes. Rings are equal if they were made by the same changes:
/// nodes that must agree on the ring share a [`History`](crate::History).
///
/// # Examples
///
/// ```
/// use dynkv_ring::{Member, Ring};
///
/// let node = |id: &str, zone: &str| Member::new(id.parse().unwrap()).with_zone(zone);
/// let nodes = [node("n1", "a"), node("n2", "a"), node("n3", "b"), node("n4", "b"), node("n5", "c")];
/// let mut ring = Ring::new(nodes, 3)?;
/// let before = ring.clone();
///
/// ring.join(node("n6", "c").with_weight(2))?;
/// let copies = before.diff(&ring)?;
/// assert!(copies.transfers().all(|transfer| transfer.to == "n6"));
///
/// let zones = ring.replicas("alice").iter().map(|id| ring.member(id).unwrap().zone.as_str());
/// assert_eq!(zones.collect::<std::collections::BTreeSet<_>>().len(), 3);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    partitions: PartitionCount,
    replicas: u8,
    /// The members. The index of a member is its *slot*.
    nodes: Vec<Node>,
    /// All slots, ordered by the ids of the members.
    order: Vec<u32>,
    /// The homes of each partition, `width` for each, the first home in front: as slots and as ids.
    slots: Vec<u32>,
    homes: Vec<NodeId>,
    width: usize,
}

/// How much a node of a [`Ring`] stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Load {
    /// The number of partitions whose home it is.
    pub partitions: u32,
    /// The number of partitions whose first home it is.
    pub firsts: u32,
}

impl Ring {
    /// A ring of 256 partitions, each of which is stored on `replicas` nodes. `nodes` are ids or
    /// [`Member`]s, sorted by id as text: `n10` comes before `n2`.
    ///
    /// The order of joins decides the placement. Because only one order is accepted here, the same
    /// nodes always give the same ring. For another order, use [`empty`](Self::empty) and
    /// [`join`](Self::join).
    ///
    /// A ring that has been changed differs from a new ring of its present nodes. To keep a ring
    /// over a restart, save its [`History`](crate::History).
    ///
    /// # Errors
    ///
    /// If an id is invalid, out of order or listed twice, or a member is invalid.
    ///
    /// # Examples
    ///
    /// ```
    /// use dynkv_ring::Ring;
    ///
    /// let ring = Ring::new(["n1", "n2", "n3", "n4", "n5"], 3)?;
    /// assert_eq!(ring.replicas("alice").len(), 3);
    /// # Ok::<(), dynkv_ring::RingError>(())
    /// ```
    pub fn new<M>(nodes: impl IntoIterator<Item = M>, replicas: u8) -> Result<Self, RingError>
    where
        M: TryInto<Member>,
        RingError: From<M::Error>,
    {
        let mut ring = Self::empty(PartitionCount::default(), replicas);
        for node in nodes {
            let member = ring.check_new(node.try_into()?)?;
            // Sorting here would silently misplace the keys of a ring that has another order.
            if ring.members().last().is_some_and(|last| last.id > member.id) {
                return Err(RingError::Unsorted { node: member.id });
            }
            ring.add(member);
        }
        Ok(ring)
    }

    /// A ring without members. 0 replicas count as 1.
    ///
    /// The load is well balanced if each node stores at least 30 partitions: with fewer, a
    /// difference of one partition matters. With three replicas, this takes ten times as many
    /// partitions as nodes.
    #[must_use]
    pub fn empty(partitions: PartitionCount, replicas: u8) -> Self {
        Self {
            partitions,
            replicas: replicas.max(1),
            nodes: Vec::new(),
            order: Vec::new(),
            slots: Vec::new(),
            homes: Vec::new(),
            width: 0,
        }
    }

    /// Adds a node. It takes its share from the others, which exchange nothing among themselves.
    ///
    /// # Errors
    ///
    /// If the node is invalid or on the ring already; nothing has changed then.
    pub fn join<M>(&mut self, node: M) -> Result<(), RingError>
    where
        M: TryInto<Member>,
        RingError: From<M::Error>,
    {
        let member = self.check_new(node.try_into()?)?;
        self.add(member);
        Ok(())
    }

    /// Removes the node with this id. The others take over its share, and exchange nothing among
    /// themselves.
    ///
    /// # Errors
    ///
    /// If the node is not on the ring or is the last one; nothing has changed then.
    pub fn leave(&mut self, node: impl AsRef<str>) -> Result<(), RingError> {
        let node = NodeId::try_from(node.as_ref())?;
        let slot = self.slot(&node)?;
        if self.nodes.len() == 1 {
            return Err(RingError::LastNode { node });
        }
        self.remove(slot);
        Ok(())
    }

    /// Replaces the node with the id `old`. The new one takes over exactly its partitions, unless
    /// weight, zone or host differ.
    ///
    /// # Errors
    ///
    /// If the old node is not on the ring, or the new one is invalid or on the ring already;
    /// nothing has changed then.
    pub fn replace(&mut self, old: impl AsRef<str>, new: Member) -> Result<(), RingError> {
        let slot = self.slot(&NodeId::try_from(old.as_ref())?)?;
        let new = self.check_new(new)?;
        self.update(slot, new);
        Ok(())
    }

    /// Changes weight, zone and host of the node with this id.
    ///
    /// # Errors
    ///
    /// If the node is not on the ring or the new values are invalid; nothing has changed then.
    pub fn change(&mut self, node: Member) -> Result<(), RingError> {
        let slot = self.slot(&node.id)?;
        node.validate()?;
        self.update(slot, node);
        Ok(())
    }

    /// Stores each partition on this many nodes. 0 replicas count as 1. Partitions gain or lose
    /// homes, and other replicas move only if the balance demands it.
    pub fn set_replica_count(&mut self, replicas: u8) {
        self.replicas = replicas.max(1);
        self.resize(self.nodes.len().min(self.replicas.into()));
    }

    fn check_new(&self, member: Member) -> Result<Member, RingError> {
        member.validate()?;
        match self.slot(&member.id) {
            Ok(_) => Err(RingError::DuplicateNode { node: member.id }),
            Err(_) => Ok(member),
        }
    }

    fn slot(&self, node: &NodeId) -> Result<usize, RingError> {
        let found =
            self.order.binary_search_by(|&slot| self.nodes[slot as usize].member.id.cmp(node));
        found.map(|at| self.order[at] as usize).map_err(|_| RingError::UnknownNode { node: *node })
    }

    /// The home replicas of a key, its first home in front.
    ///
    /// The key can be a text or bytes, whose MD5 is its position, or any [`Position`].
    #[must_use]
    pub fn replicas(&self, key: impl Into<Position>) -> &[NodeId] {
        self.homes(key.into().partition(self.partitions))
    }

    /// The home replicas of a partition, its first home in front. Empty if the partition does not
    /// exist.
    #[must_use]
    pub fn homes(&self, partition: PartitionId) -> &[NodeId] {
        let exists = partition.0 < self.partitions.get();
        if exists { &self.homes[self.row_range(partition.0)] } else { &[] }
    }

    /// The preference list of a partition: its home replicas, then all other nodes as *fallbacks*,
    /// which store writes for homes that are out of reach. Empty if the partition does not exist.
    ///
    /// Among the fallbacks the zones take turns, beginning with those that have the fewest homes.
    /// Within a zone, the homes of the next partitions come first. So the fallbacks of different
    /// partitions differ, heavy nodes are fallbacks more often, and a change of the membership
    /// changes few lists.
    ///
    /// # Examples
    ///
    /// ```
    /// use dynkv_ring::{PartitionId, Ring};
    ///
    /// let ring = Ring::new(["n1", "n2", "n3", "n4", "n5"], 3)?;
    /// let list = ring.preference_list(PartitionId(7));
    /// assert_eq!(list.len(), 5);
    /// assert_eq!(list[..3], *ring.homes(PartitionId(7)));
    /// # Ok::<(), dynkv_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn preference_list(&self, partition: PartitionId) -> Vec<NodeId> {
        if partition.0 >= self.partitions.get() {
            return Vec::new();
        }
        let nodes = self.nodes.len();
        let (before, after) = self.slots.split_at(self.row_range(partition.0).start);
        // Nearly all nodes occur within this many replicas. The others follow.
        let near = after.iter().chain(before).take(4 * nodes).map(|&slot| slot as usize);
        let mut is_listed = vec![false; nodes];
        let mut in_zone: BTreeMap<Position, u32> = BTreeMap::new();
        let mut list = Vec::with_capacity(nodes);
        for slot in near.chain(0..nodes) {
            if !core::mem::replace(&mut is_listed[slot], true) {
                let turn = in_zone.entry(self.nodes[slot].zone).or_default();
                list.push((*turn, slot));
                *turn += 1;
            }
        }
        list[self.width..].sort_by_key(|(turn, _)| *turn);
        list.into_iter().map(|(_, slot)| self.nodes[slot].member.id).collect()
    }

    /// The number of partitions.
    #[must_use]
    pub fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// The configured number of replicas. With fewer members there are fewer homes.
    #[must_use]
    pub fn replica_count(&self) -> u8 {
        self.replicas
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The members, ordered by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.order.iter().map(|&slot| &self.nodes[slot as usize].member)
    }

    /// The member with this id.
    #[must_use]
    pub fn member(&self, node: &NodeId) -> Option<&Member> {
        self.slot(node).ok().map(|slot| &self.nodes[slot].member)
    }

    /// The share of all replicas that a node stores, 0 to 1.
    #[must_use]
    pub fn share(&self, node: &NodeId) -> f64 {
        f64::from(self.load(node).partitions) / self.slots.len().max(1) as f64
    }

    /// How much a node stores; 0 if it is not a member.
    #[must_use]
    pub fn load(&self, node: &NodeId) -> Load {
        self.slot(node).map_or_else(
            |_| Load::default(),
            |slot| {
                let Node { partitions, firsts, .. } = &self.nodes[slot];
                Load { partitions: partitions.len() as u32, firsts: *firsts as u32 }
            },
        )
    }
}

/// Why a change of a [`Ring`] is refused. Nothing has changed then.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingError {
    /// A text is not the id of a node.
    Id(InvalidNodeId),
    /// The member is invalid.
    Member(InvalidMember),
    /// The node is on the ring already.
    DuplicateNode {
        /// The node.
        node: NodeId,
    },
    /// The node is not on the ring.
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// The node is the last one, and the partitions need a home.
    LastNode {
        /// The node.
        node: NodeId,
    },
    /// The nodes for [`Ring::new`] are not sorted by id.
    Unsorted {
        /// The first node that follows a greater id.
        node: NodeId,
    },
}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(error) => error.fmt(f),
            Self::Member(error) => error.fmt(f),
            Self::DuplicateNode { node } => {
                write!(f, "node {node} is already on the ring; choose another id")
            }
            Self::UnknownNode { node } => write!(f, "node {node} is not on the ring; check the id"),
            Self::LastNode { node } => {
                write!(f, "node {node} is the last one on the ring; let another node join first")
            }
            Self::Unsorted { node } => write!(
                f,
                "node {node} is out of order; for a new ring, sort the ids as text; for a ring \
                 that has data, keep the order and use `Ring::empty` and `join`"
            ),
        }
    }
}

impl core::error::Error for RingError {}

impl From<InvalidNodeId> for RingError {
    fn from(error: InvalidNodeId) -> Self {
        Self::Id(error)
    }
}

impl From<InvalidMember> for RingError {
    fn from(error: InvalidMember) -> Self {
        Self::Member(error)
    }
}

/// For [`Ring::new`] with nodes that are [`Member`]s already.
impl From<Infallible> for RingError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
