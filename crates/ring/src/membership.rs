//! Folds a history into the members, the departed nodes and the ring.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::{
    Change, Entry, Founding, History, Ignored, IgnoredReason, Layout, Member, NodeId,
    PartitionCount, Regions, Ring,
};

/// The state of a cluster's membership after a [`History`].
///
/// The entries are applied in order. An entry that makes no sense at its place, for example because
/// two operators acted at once, has no effect and is listed in [`ignored`](Self::ignored) with the
/// reason. So folding never fails, and every node gets the same result.
///
/// The id of a node that left, was removed or was replaced is never used again: the departed node
/// may still hold old data and have made promises under this id.
///
/// # Examples
///
/// ```
/// use dynkv_ring::{
///     Change, Entry, Founding, FoundingId, History, Member, Membership, PartitionCount,
/// };
///
/// let [a, b, c] = ["a", "b", "c"].map(|id| Member::new(id.parse().unwrap()));
/// let founding = Founding {
///     id: FoundingId::new(7),
///     cluster: "shop".to_owned(),
///     partitions: PartitionCount::new(64)?,
///     replicas: 3,
///     members: vec![a.clone(), b.clone()],
/// };
/// let mut history = History::new();
/// for (time, change) in [
///     (1, Change::Create(founding)),
///     (2, Change::Join(c.clone())),
///     (3, Change::Remove(b.id)),
///     (4, Change::Join(b)),
/// ] {
///     history.insert(Entry::new(time, a.id, change)?)?;
/// }
/// let membership = Membership::fold(&history);
/// assert_eq!(membership.cluster(), "shop");
/// assert_eq!(membership.ring().load(&c.id).partitions, 64);
/// assert_eq!(membership.ignored()[0].reason, dynkv_ring::IgnoredReason::Departed);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Membership {
    founding: Option<Founding>,
    members: BTreeMap<NodeId, MemberState>,
    departed: BTreeMap<NodeId, Departure>,
    others: Vec<Entry>,
    ignored: Vec<Ignored>,
    ring: Ring,
    regions: Regions,
    folded: Option<FoldedHistory>,
}

/// The length and digest of the history that a membership was folded from.
#[derive(Debug, Clone, Copy)]
struct FoldedHistory {
    entries: usize,
    digest: [u8; 16],
}

/// A member with its status and disks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct MemberState {
    /// Name, weight and failure domains.
    pub member: Member,
    /// Whether the member is on the ring.
    pub status: Status,
    /// Its current disk, if one was announced.
    pub disk: Option<u64>,
    /// The first disk that was announced for it.
    pub first_disk: Option<u64>,
}

/// Whether a member is on the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
pub enum Status {
    /// The member is on the ring.
    Active,
    /// The member has no replicas on the ring any more and hands over its data.
    Leaving,
}

/// How a node departed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
pub enum Departure {
    /// It left after handing over its data.
    Left,
    /// It was removed.
    Removed,
    /// Another node, named here, replaced it.
    Replaced(NodeId),
}

impl Membership {
    /// Folds a history: applies its entries in order.
    #[must_use]
    pub fn fold(history: &History) -> Self {
        let unfounded = Self {
            founding: None,
            members: BTreeMap::new(),
            departed: BTreeMap::new(),
            others: Vec::new(),
            ignored: Vec::new(),
            ring: Ring::empty(PartitionCount::default(), Self::DEFAULT_REPLICAS),
            regions: Regions::default(),
            folded: None,
        };
        unfounded.fold_rest(0, history)
    }

    /// Folds a grown history.
    ///
    /// The result is that of [`fold`](Self::fold). It is faster if `history` begins with the
    /// entries that this membership was folded from, since only the others are applied. That is
    /// nearly always so: a new entry has a later time than all entries that its issuer knew.
    ///
    /// # Examples
    ///
    /// ```
    /// use dynkv_ring::{
    ///     Change, Entry, Founding, FoundingId, History, Member, Membership, PartitionCount,
    /// };
    ///
    /// let [a, b] = ["a", "b"].map(|id| Member::new(id.parse().unwrap()));
    /// let founding = Founding {
    ///     id: FoundingId::new(7),
    ///     cluster: "shop".to_owned(),
    ///     partitions: PartitionCount::new(64)?,
    ///     replicas: 3,
    ///     members: vec![a.clone()],
    /// };
    /// let mut history = History::new();
    /// history.insert(Entry::new(1, a.id, Change::Create(founding))?)?;
    /// let before = Membership::fold(&history);
    /// history.insert(Entry::new(2, a.id, Change::Join(b.clone()))?)?;
    /// assert_eq!(before.refold(&history).ring().load(&b.id).partitions, 64);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn refold(&self, history: &History) -> Self {
        match self.folded {
            Some(FoldedHistory { entries, digest })
                if history.digest_of_first(entries) == Some(digest) =>
            {
                self.clone().fold_rest(entries, history)
            }
            _ => Self::fold(history),
        }
    }

    /// Applies all but the first `applied` entries.
    fn fold_rest(mut self, applied: usize, history: &History) -> Self {
        for entry in history.entries().skip(applied) {
            if let Err(reason) = self.apply(entry) {
                self.ignored.push(Ignored { entry: entry.clone(), reason });
            }
        }
        self.folded = Some(FoldedHistory { entries: history.len(), digest: history.digest() });
        self
    }

    /// The number of replicas before the founding.
    const DEFAULT_REPLICAS: u8 = 3;

    /// Whether the history has a founding. Before it the ring is empty.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.founding.is_some()
    }

    /// The founding, if the history has one.
    #[must_use]
    pub fn founding(&self) -> Option<&Founding> {
        self.founding.as_ref()
    }

    /// The cluster's name; empty before the founding.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.founding().map_or("", |founding| &founding.cluster)
    }

    /// The number of partitions; the default, 256, before the founding.
    #[must_use]
    pub fn partitions(&self) -> PartitionCount {
        self.ring.partitions()
    }

    /// The number of replicas of each partition; 3 before the founding.
    #[must_use]
    pub fn replicas(&self) -> u8 {
        self.ring.replica_count()
    }

    /// The members, active and leaving, ordered by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &MemberState> {
        self.members.values()
    }

    /// The member with this id, active or leaving.
    #[must_use]
    pub fn member(&self, node: &NodeId) -> Option<&MemberState> {
        self.members.get(node)
    }

    /// The departed nodes, ordered by id, and how they departed.
    pub fn departed(&self) -> impl ExactSizeIterator<Item = (NodeId, Departure)> {
        self.departed.iter().map(|(node, departure)| (*node, *departure))
    }

    /// How a node departed, if it did.
    #[must_use]
    pub fn departure(&self, node: &NodeId) -> Option<Departure> {
        self.departed.get(node).copied()
    }

    /// The entries with a [`Change::Other`] in order, including those before the founding.
    #[must_use]
    pub fn other_entries(&self) -> &[Entry] {
        &self.others
    }

    /// The entries without effect, in order.
    #[must_use]
    pub fn ignored(&self) -> &[Ignored] {
        &self.ignored
    }

    /// The ring of the active members.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The regions of the zones and nodes.
    #[must_use]
    pub fn regions(&self) -> &Regions {
        &self.regions
    }

    /// Applies one entry, whatever its time, or returns why it has no effect.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<(), IgnoredReason> {
        match entry.change() {
            Change::Other { .. } => {
                self.others.push(entry.clone());
                Layout::of(entry.change()).map_or(Ok(()), |layout| self.lay_out(layout))
            }
            Change::Create(founding) => self.create(founding),
            _ if self.founding.is_none() => Err(IgnoredReason::NotFounded),
            Change::Join(member) => self.join(member),
            Change::Leave(node) => self.leave(*node),
            Change::Left(node) => self.left(*node),
            Change::Remove(node) => self.remove(*node),
            Change::Replace { old, new } => self.replace(*old, new),
            Change::Weight { node, weight } => self.change(*node, |member| member.weight = *weight),
            Change::Place { node, zone, host } => self.change(*node, |member| {
                zone.clone_into(&mut member.zone);
                host.clone_into(&mut member.host);
            }),
            Change::Disk { node, disk } => {
                let state = self.member_mut(*node)?;
                state.disk = Some(*disk);
                state.first_disk.get_or_insert(*disk);
                Ok(())
            }
        }
    }

    fn create(&mut self, founding: &Founding) -> Result<(), IgnoredReason> {
        if self.founding.is_some() {
            return Err(IgnoredReason::AlreadyFounded);
        }
        self.founding = Some(founding.clone());
        self.ring = Ring::empty(founding.partitions, founding.replicas);
        founding.members.iter().try_for_each(|member| self.join(member))
    }

    fn lay_out(&mut self, layout: Layout) -> Result<(), IgnoredReason> {
        match layout {
            _ if self.founding.is_none() => Err(IgnoredReason::NotFounded),
            Layout::Replicas(same) if same == self.replicas() => Err(IgnoredReason::SameReplicas),
            Layout::Replicas(replicas) => {
                self.ring.set_replica_count(replicas);
                Ok(())
            }
            Layout::Regions(zones) => {
                self.regions.name(zones)?;
                self.members.values().try_for_each(|state| self.regions.place(&state.member))
            }
        }
    }

    fn join(&mut self, member: &Member) -> Result<(), IgnoredReason> {
        self.check_unused(member.id)?;
        self.ring.join(member.clone()).map_err(IgnoredReason::of)?;
        self.add_member(member)
    }

    fn leave(&mut self, node: NodeId) -> Result<(), IgnoredReason> {
        if self.member_mut(node)?.status == Status::Leaving {
            return Err(IgnoredReason::AlreadyLeaving);
        }
        self.ring.leave(node).map_err(IgnoredReason::of)?;
        self.member_mut(node)?.status = Status::Leaving;
        Ok(())
    }

    fn left(&mut self, node: NodeId) -> Result<(), IgnoredReason> {
        if self.member_mut(node)?.status != Status::Leaving {
            return Err(IgnoredReason::NotLeaving);
        }
        self.depart(node, Departure::Left);
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), IgnoredReason> {
        if self.member_mut(node)?.status == Status::Active {
            self.ring.leave(node).map_err(IgnoredReason::of)?;
        }
        self.depart(node, Departure::Removed);
        Ok(())
    }

    fn replace(&mut self, old: NodeId, new: &Member) -> Result<(), IgnoredReason> {
        let status = self.member_mut(old)?.status;
        self.check_unused(new.id)?;
        let replaced = match status {
            Status::Active => self.ring.replace(old, new.clone()),
            // The leaving node has no replicas to take over, so the new node takes its share like
            // any joining node.
            Status::Leaving => self.ring.join(new.clone()),
        };
        replaced.map_err(IgnoredReason::of)?;
        self.depart(old, Departure::Replaced(new.id));
        self.add_member(new)
    }

    fn change(
        &mut self,
        node: NodeId,
        change: impl FnOnce(&mut Member),
    ) -> Result<(), IgnoredReason> {
        let mut member = self.member_mut(node)?.member.clone();
        change(&mut member);
        self.regions.place(&member)?;
        let state = self.member_mut(node)?;
        state.member = member.clone();
        if state.status == Status::Active {
            self.ring.change(member).map_err(IgnoredReason::of)?;
        }
        Ok(())
    }

    fn add_member(&mut self, member: &Member) -> Result<(), IgnoredReason> {
        let state = MemberState {
            member: member.clone(),
            status: Status::Active,
            disk: None,
            first_disk: None,
        };
        self.members.insert(member.id, state);
        self.regions.place(member)
    }

    fn depart(&mut self, node: NodeId, departure: Departure) {
        self.members.remove(&node);
        self.departed.insert(node, departure);
    }

    fn member_mut(&mut self, node: NodeId) -> Result<&mut MemberState, IgnoredReason> {
        if self.departed.contains_key(&node) {
            return Err(IgnoredReason::Departed);
        }
        self.members.get_mut(&node).ok_or(IgnoredReason::UnknownNode)
    }

    fn check_unused(&self, node: NodeId) -> Result<(), IgnoredReason> {
        if self.departed.contains_key(&node) {
            return Err(IgnoredReason::Departed);
        }
        if self.members.contains_key(&node) { Err(IgnoredReason::AlreadyMember) } else { Ok(()) }
    }
}
