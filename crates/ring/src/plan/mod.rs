//! Plans: the effect of membership changes before they are made.

mod error;
mod id;
mod moves;
mod warning;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::{
    Change, Departure, Entry, History, Load, Member, Membership, NodeId, PartitionChange,
    PartitionId, Ring, RingDiff, Spread, Status,
};

pub use error::PlanError;
pub use id::{ParsePlanIdError, PlanId};
pub use warning::Warning;

/// The effect that membership changes would have on a cluster.
///
/// A plan changes nothing. It is a pure function of the history and the changes, so every node
/// computes the same plan from the same input. Its [id](Plan::id) identifies that input.
///
/// # Examples
///
/// ```
/// use dynkv_ring::{Change, Entry, Founding, FoundingId, History, Member, PartitionCount, Plan};
///
/// let member = |id: &str| Member::new(id.parse().unwrap());
/// let founding = Founding {
///     id: FoundingId::new(7),
///     cluster: "shop".to_owned(),
///     partitions: PartitionCount::new(64)?,
///     replicas: 3,
///     members: ["a", "b", "c", "d"].map(member).to_vec(),
/// };
/// let mut history = History::new();
/// history.insert(Entry::new(1, "a".parse()?, Change::Create(founding))?)?;
///
/// let plan = Plan::new(&history, [Change::Join(member("e")), Change::Leave("b".parse()?)])?;
/// // As many nodes as before: `e` stores as many partitions as `b` did.
/// assert_eq!(plan.after().ring().load(&"e".parse()?).partitions, 48);
/// assert!(plan.moves().iter().any(|replica| replica.from == "b" && replica.to == "e"));
/// for ((from, to), partitions) in plan.moves_by_pair() {
///     println!("{from:?} -> {to}: {partitions} partitions");
/// }
/// println!("plan {} moves {} replicas", plan.id(), plan.moves().len());
///
/// // A change that makes no sense is refused.
/// assert!(Plan::new(&history, [Change::Leave("z".parse()?)]).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Plan {
    id: PlanId,
    history: [u8; 16],
    changes: Vec<Change>,
    before: Membership,
    after: Membership,
    diff: RingDiff,
    moves: Vec<PlannedMove>,
    warnings: Vec<Warning>,
}

/// A replica to be made: a node becomes a home of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PlannedMove {
    /// The partition.
    pub partition: PartitionId,
    /// The node to copy from: preferably one that gives up the partition, then one that keeps it,
    /// then one that was replaced and may be dead.
    pub from: NodeId,
    /// The node that becomes a home.
    pub to: NodeId,
}

/// A node's load before and after the changes.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct PlannedShare {
    /// The node.
    pub node: NodeId,
    /// The load before; `None` if the node is not a member.
    pub before: Option<Load>,
    /// The load after; `None` if the node has departed. It is 0 for a leaving node.
    pub after: Option<Load>,
    /// The number of partitions that its weight calls for afterwards: a fraction.
    pub fair_share: f64,
    /// The status afterwards; `None` if the node has departed.
    pub status: Option<Status>,
}

impl Plan {
    /// Plans `changes`, applied in this order after `history`.
    ///
    /// # Errors
    ///
    /// If a change would have no effect, or would leave partitions with too few replicas: see
    /// [`PlanError`].
    pub fn new(
        history: &History,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Self, PlanError> {
        Self::from_membership(&Membership::fold(history), history, changes)
    }

    /// The same as [`new`](Self::new), but faster if `membership` was folded from `history` or its
    /// beginning: see [`Membership::refold`].
    ///
    /// # Errors
    ///
    /// As [`new`](Self::new).
    pub fn from_membership(
        membership: &Membership,
        history: &History,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Self, PlanError> {
        let changes: Vec<Change> = changes.into_iter().collect();
        if changes.is_empty() {
            return Err(PlanError::NoChanges);
        }
        crate::history::room_for(history.len() + changes.len())?;
        let before = membership.refold(history);
        let mut after = before.clone();
        let issuer = NodeId::try_from("plan").expect("a valid node id");
        let latest = history.latest_time().unwrap_or(0);
        for (change, step) in changes.iter().zip(1..) {
            // These stamps are placeholders: the fold depends on the order of the calls only.
            let entry = Entry::new(latest.saturating_add(step), issuer, change.clone())?;
            after.apply(&entry).map_err(|reason| PlanError::without_effect(change, reason))?;
        }
        let diff = before.ring().diff(after.ring()).map_err(PlanError::Incomparable)?;
        error::check(&before, &after)?;
        let moves = moves::choose(&diff, &after)?;
        let warnings = warning::all(&before, &after, &diff);
        let id = PlanId::of(history, &changes);
        Ok(Self { id, history: history.digest(), changes, before, after, diff, moves, warnings })
    }

    /// Identifies the history and the changes.
    #[must_use]
    pub fn id(&self) -> PlanId {
        self.id
    }

    /// The digest of the history.
    #[must_use]
    pub fn history_digest(&self) -> [u8; 16] {
        self.history
    }

    /// The changes, in order.
    #[must_use]
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// The membership without the changes.
    #[must_use]
    pub fn before(&self) -> &Membership {
        &self.before
    }

    /// The membership with the changes. Its new entries have placeholder stamps.
    #[must_use]
    pub fn after(&self) -> &Membership {
        &self.after
    }

    /// The difference of the two rings.
    #[must_use]
    pub fn diff(&self) -> &RingDiff {
        &self.diff
    }

    /// The partitions whose homes differ, in order.
    #[must_use]
    pub fn partitions(&self) -> &[PartitionChange] {
        self.diff.changes()
    }

    /// Whether every partition keeps its homes.
    #[must_use]
    pub fn keeps_placement(&self) -> bool {
        self.diff.is_empty()
    }

    /// The replicas to be made, ordered by partition.
    #[must_use]
    pub fn moves(&self) -> &[PlannedMove] {
        &self.moves
    }

    /// The number of replicas to copy for each pair of source and target.
    #[must_use]
    pub fn moves_by_pair(&self) -> BTreeMap<(NodeId, NodeId), u32> {
        let mut pairs = BTreeMap::new();
        for PlannedMove { from, to, .. } in &self.moves {
            *pairs.entry((*from, *to)).or_insert(0) += 1;
        }
        pairs
    }

    /// The load of every node before and after, ordered by id.
    #[must_use]
    pub fn shares(&self) -> Vec<PlannedShare> {
        let ids = |membership: &Membership| -> Vec<NodeId> {
            membership.members().map(|state| state.member.id).collect()
        };
        let mut nodes = [ids(&self.before), ids(&self.after)].concat();
        nodes.sort_unstable();
        nodes.dedup();
        let ring = self.after.ring();
        let share = |node: NodeId| {
            let load = |membership: &Membership| {
                membership.member(&node).map(|_| membership.ring().load(&node))
            };
            PlannedShare {
                node,
                before: load(&self.before),
                after: load(&self.after),
                fair_share: ring.member(&node).map_or(0.0, |member| fair_share(ring, member)),
                status: self.after.member(&node).map(|state| state.status),
            }
        };
        nodes.into_iter().map(share).collect()
    }

    /// The least number of distinct nodes, zones and hosts that any partition has, before and
    /// after.
    #[must_use]
    pub fn spread(&self) -> (Spread, Spread) {
        (self.before.ring().spread(), self.after.ring().spread())
    }

    /// What an operator should consider before making the changes.
    #[must_use]
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// The nodes that depart at once, without handing over their data.
    pub fn removed_at_once(&self) -> impl Iterator<Item = NodeId> {
        self.after.departed().filter_map(|(node, departure)| {
            let at_once = matches!(departure, Departure::Removed | Departure::Replaced(_));
            (at_once && self.before.departure(&node).is_none()).then_some(node)
        })
    }
}

/// The number of partitions that the weight of a member calls for.
fn fair_share(ring: &Ring, member: &Member) -> f64 {
    let weights: u64 = ring.members().map(|member| u64::from(member.weight)).sum();
    let homes = ring.members().len().min(usize::from(ring.replica_count())) as u32;
    let replicas = f64::from(ring.partitions().get()) * f64::from(homes);
    replicas * f64::from(member.weight) / weights as f64
}
