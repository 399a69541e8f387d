//! The names of release 0.1.0, as deprecated wrappers.
//!
//! The *token* of a partition belongs to its first home replica, the *owner*.

#![allow(deprecated)]

use alloc::collections::BTreeMap;
use alloc::vec::{self, Vec};

use crate::{
    Change, Departure, Entry, Founding, History, HistoryError, IgnoredReason, Load, Member,
    Membership, NodeId, PartitionChange, PartitionId, Plan, PlanError, Ring, RingDiff, Spread,
    Warning,
};

#[doc(hidden)]
#[deprecated(note = "use `HistoryError`")]
pub type HistoryFull = HistoryError;

#[doc(hidden)]
#[deprecated(note = "use `Ring::preference_list`")]
pub type Preference<'a> = vec::IntoIter<&'a Member>;

#[doc(hidden)]
#[deprecated(note = "use `PartitionChange::added` and `removed`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Traffic {
    pub incoming: u32,
    pub outgoing: u32,
}

#[expect(non_snake_case, reason = "stands for a variant")]
impl Change {
    #[doc(hidden)]
    #[deprecated(note = "use `Create`")]
    pub const fn Found(founding: Founding) -> Self {
        Self::Create(founding)
    }
}

#[expect(non_upper_case_globals, reason = "stands for a variant")]
impl IgnoredReason {
    #[doc(hidden)]
    #[deprecated(note = "use `Departed`")]
    pub const Gone: Self = Self::Departed;
}

#[expect(non_upper_case_globals, reason = "stands for a variant")]
impl PlanError {
    #[doc(hidden)]
    #[deprecated(note = "use `NoChanges`")]
    pub const Nothing: Self = Self::NoChanges;
}

#[doc(hidden)]
impl core::error::Error for Warning {}

impl Membership {
    #[doc(hidden)]
    #[deprecated(note = "use `refold`")]
    pub fn follow(&self, history: &History) -> Self {
        self.refold(history)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `is_founded`")]
    pub fn founded(&self) -> bool {
        self.is_founded()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `departed`")]
    pub fn gone(&self) -> impl ExactSizeIterator<Item = (NodeId, Departure)> {
        self.departed()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `other_entries`")]
    pub fn others(&self) -> &[Entry] {
        self.other_entries()
    }
}

impl Plan {
    #[doc(hidden)]
    #[deprecated(note = "use `from_membership`")]
    pub fn following(
        membership: &Membership,
        history: &History,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Self, PlanError> {
        Self::from_membership(membership, history, changes)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `removed_at_once`")]
    pub fn dropped(&self) -> impl Iterator<Item = NodeId> {
        self.removed_at_once()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `shares`")]
    pub fn least_moves(&self) -> u32 {
        let gain = |(member, load): (&Member, Load)| {
            load.partitions.saturating_sub(self.before().ring().load(&member.id).partitions)
        };
        self.after().ring().shares().map(gain).sum()
    }
}

/// The tokens that the weight of `node` calls for.
pub(crate) fn tokens_due(ring: &Ring, node: &NodeId) -> f64 {
    let weights: f64 = ring.members().map(|member| f64::from(member.weight)).sum();
    let tokens = f64::from(ring.partitions().get());
    ring.member(node).map_or(0.0, |member| tokens * f64::from(member.weight) / weights)
}

impl Ring {
    #[doc(hidden)]
    #[deprecated(note = "use `member_spread`")]
    pub fn extent(&self) -> Spread {
        self.member_spread()
    }

    #[doc(hidden)]
    #[deprecated(note = "use the first of `homes`")]
    pub fn owner(&self, partition: PartitionId) -> Option<&Member> {
        self.member(self.homes(partition).first()?)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `preference_list`")]
    pub fn preference(&self, partition: PartitionId) -> Preference<'_> {
        let list = self.preference_list(partition);
        list.iter().filter_map(|node| self.member(node)).collect::<Vec<_>>().into_iter()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `members` and `load`")]
    pub fn shares(&self) -> impl ExactSizeIterator<Item = (&Member, Load)> {
        self.members().map(|member| (member, self.load(&member.id)))
    }

    #[doc(hidden)]
    #[deprecated(note = "use `load(node).firsts`")]
    pub fn token_count(&self, node: &NodeId) -> u32 {
        self.load(node).firsts
    }

    #[doc(hidden)]
    #[deprecated(note = "use the first of `homes`")]
    pub fn tokens(&self, node: &NodeId) -> impl Iterator<Item = PartitionId> + '_ {
        let node = *node;
        self.partitions().ids().filter(move |&id| self.homes(id).first() == Some(&node))
    }
}

impl PartitionChange {
    #[doc(hidden)]
    #[deprecated(note = "compare the first of `before` and `after`")]
    pub fn moves_token(&self) -> bool {
        self.before.first() != self.after.first()
    }
}

impl RingDiff {
    #[doc(hidden)]
    #[deprecated(note = "use `transfers`")]
    pub fn token_moves(&self) -> usize {
        self.changes().iter().filter(|change| change.moves_token()).count()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `PartitionChange::added` and `removed`")]
    pub fn by_node(&self) -> BTreeMap<NodeId, Traffic> {
        let mut by_node: BTreeMap<NodeId, Traffic> = BTreeMap::new();
        for change in self.changes() {
            change.added().for_each(|node| by_node.entry(node).or_default().incoming += 1);
            change.removed().for_each(|node| by_node.entry(node).or_default().outgoing += 1);
        }
        by_node
    }
}

/// The three strategies in section 6.2 of the Dynamo paper.
#[doc(hidden)]
#[deprecated(note = "use `Ring`")]
pub mod strategy {
    use alloc::vec;
    use alloc::vec::Vec;

    use md5::{Digest, Md5};

    use crate::{Member, NodeId, PartitionCount, PartitionId, Position, Ring, RingError};

    pub type PlacementError = RingError;

    /// Strategy 3, placed as by [`Ring`]. A change returns the number of tokens that it moved.
    #[derive(Debug, Clone)]
    pub struct EqualTokens(Ring);

    impl EqualTokens {
        pub fn new(partitions: PartitionCount, replicas: u8) -> Self {
            Self(Ring::empty(partitions, replicas))
        }

        /// The order of `members` does not matter.
        pub fn found(
            partitions: PartitionCount,
            replicas: u8,
            members: impl IntoIterator<Item = Member>,
        ) -> Result<Self, PlacementError> {
            let mut members: Vec<Member> = members.into_iter().collect();
            members.sort();
            let mut ring = Ring::empty(partitions, replicas);
            members.into_iter().try_for_each(|member| ring.join(member))?;
            Ok(Self(ring))
        }

        pub fn join(&mut self, member: Member) -> Result<u32, PlacementError> {
            self.count_moves(|ring| ring.join(member))
        }

        pub fn leave(&mut self, node: &NodeId) -> Result<u32, PlacementError> {
            self.count_moves(|ring| ring.leave(node))
        }

        pub fn replace(&mut self, old: &NodeId, new: Member) -> Result<u32, PlacementError> {
            self.count_moves(|ring| ring.replace(old, new))
        }

        pub fn reweigh(&mut self, node: &NodeId, weight: u32) -> Result<u32, PlacementError> {
            let member = self.member(node)?.with_weight(weight);
            self.count_moves(|ring| ring.change(member))
        }

        pub fn relocate(
            &mut self,
            node: &NodeId,
            zone: &str,
            host: &str,
        ) -> Result<(), PlacementError> {
            self.0.change(self.member(node)?.with_zone(zone).with_host(host))
        }

        pub fn partitions(&self) -> PartitionCount {
            self.0.partitions()
        }

        pub fn owner(&self, partition: PartitionId) -> Option<&Member> {
            self.0.owner(partition)
        }

        pub fn ring(&self) -> Ring {
            self.0.clone()
        }

        fn member(&self, node: &NodeId) -> Result<Member, RingError> {
            self.0.member(node).cloned().ok_or(RingError::UnknownNode { node: *node })
        }

        fn count_moves(
            &mut self,
            change: impl FnOnce(&mut Ring) -> Result<(), RingError>,
        ) -> Result<u32, RingError> {
            let before = self.ring();
            change(&mut self.0)?;
            let has_moved =
                |&id: &PartitionId| before.homes(id).first() != self.0.homes(id).first();
            Ok(self.partitions().ids().filter(has_moved).count() as u32)
        }
    }

    /// Strategy 1: a key belongs to the next tokens clockwise, which lie at random positions.
    #[derive(Debug, Clone)]
    pub struct RandomTokens {
        replicas: usize,
        nodes: Vec<NodeId>,
        tokens: Vec<(Position, u32)>,
    }

    impl RandomTokens {
        pub fn new(replicas: u8, nodes: &[Member], tokens_per_weight: u32, seed: u64) -> Self {
            let mut tokens = Vec::new();
            for (index, node) in (0u32..).zip(nodes) {
                for number in 0..tokens_per_weight.saturating_mul(node.weight).max(1) {
                    tokens.push((token(seed, node.id, number), index));
                }
            }
            tokens.sort_unstable();
            let nodes: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
            Self { replicas: usize::from(replicas).min(nodes.len()), nodes, tokens }
        }

        pub fn token_count(&self) -> usize {
            self.tokens.len()
        }

        pub fn homes(&self, position: Position) -> Vec<NodeId> {
            let homes = self.walk(position, self.replicas);
            homes.into_iter().map(|node| self.nodes[node as usize]).collect()
        }

        pub fn loads(&self) -> Vec<f64> {
            let mut loads = vec![0.0; self.nodes.len()];
            let last = self.tokens.last().map_or(0, |(position, _)| position.0);
            let mut previous = last;
            for (position, _) in &self.tokens {
                let gap = if self.tokens.len() == 1 {
                    u128::MAX
                } else {
                    position.0.wrapping_sub(previous)
                };
                for node in self.walk(*position, self.replicas) {
                    loads[node as usize] += gap as f64 / u128::MAX as f64;
                }
                previous = position.0;
            }
            loads
        }

        fn walk(&self, position: Position, count: usize) -> Vec<u32> {
            let begin = self.tokens.partition_point(|(token, _)| *token < position);
            let mut walk = Vec::with_capacity(count);
            for (_, node) in self.tokens[begin..].iter().chain(&self.tokens[..begin]) {
                if walk.len() == count {
                    break;
                }
                if !walk.contains(node) {
                    walk.push(*node);
                }
            }
            walk
        }
    }

    fn token(seed: u64, node: NodeId, number: u32) -> Position {
        let digest = Md5::new()
            .chain_update(seed.to_be_bytes())
            .chain_update(number.to_be_bytes())
            .chain_update(node.as_str())
            .finalize();
        Position(u128::from_be_bytes(digest.into()))
    }

    /// Strategy 2: random tokens over equal partitions.
    #[derive(Debug, Clone)]
    pub struct RandomPartitions {
        partitions: PartitionCount,
        tokens: RandomTokens,
        homes: Vec<Vec<u32>>,
    }

    impl RandomPartitions {
        pub fn new(
            partitions: PartitionCount,
            replicas: u8,
            nodes: &[Member],
            tokens_per_weight: u32,
            seed: u64,
        ) -> Self {
            let tokens = RandomTokens::new(replicas, nodes, tokens_per_weight, seed);
            let homes =
                |id: PartitionId| tokens.walk(*id.positions(partitions).end(), tokens.replicas);
            let homes = partitions.ids().map(homes).collect();
            Self { partitions, tokens, homes }
        }

        pub fn token_count(&self) -> usize {
            self.tokens.token_count()
        }

        pub fn homes(&self, partition: PartitionId) -> Vec<NodeId> {
            let homes = self.homes.get(partition.0 as usize).map_or(&[][..], Vec::as_slice);
            homes.iter().map(|node| self.tokens.nodes[*node as usize]).collect()
        }

        pub fn homes_at(&self, position: Position) -> Vec<NodeId> {
            self.homes(position.partition(self.partitions))
        }

        pub fn loads(&self) -> Vec<f64> {
            let mut loads = vec![0.0; self.tokens.nodes.len()];
            for node in self.homes.iter().flatten() {
                loads[*node as usize] += 1.0 / f64::from(self.partitions.get());
            }
            loads
        }
    }

    /// The mean load divided by the greatest.
    pub fn efficiency(loads: impl IntoIterator<Item = f64>) -> f64 {
        let (mut sum, mut max, mut count) = (0.0, 0.0_f64, 0.0);
        for load in loads {
            sum += load;
            max = max.max(load);
            count += 1.0;
        }
        if max > 0.0 { sum / count / max } else { 1.0 }
    }
}
