//! The assignment of home replicas to nodes: what a change of the membership moves.
//!
//! # The algorithm
//!
//! The table of homes is kept from change to change, and a change replaces single entries of it.
//! Two rules decide which:
//!
//! - *Diversity.* The homes of a partition are in as many zones as possible, then on as many hosts
//!   as possible, then spread evenly over the zones. No replacement makes that worse.
//! - *Balance.* Replicas move from fuller nodes to emptier ones, measured in replicas for each unit
//!   of weight. So each node stores its weight times a common factor, rounded, where diversity
//!   permits it (the Webster method of apportionment).
//!
//! This moves little. If a node joins, the common factor shrinks, so no other node needs another
//! replica: the new node takes its share from the fullest ones, one replica at a time. If a node
//! leaves, it alone gives. Other nodes exchange replicas only if diversity blocks the direct way,
//! or if it demands less than before. And since the loads follow from the weights, they do not
//! drift, however many changes there are.
//!
//! If every host is in one zone, the possible sets of homes are the bases of a matroid. Therefore
//! all partitions are equally diverse, and after a change each needs at most one replacement to be
//! as diverse as possible.
//!
//! Every node computes the same table from the same changes: there are only integers here, and no
//! order depends on the machine. This makes the algorithm part of the format: two versions that
//! place replicas differently would disagree about the ring. A test pins its results.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Ring;
use super::table::Node;
use crate::{Member, Position};

/// The nodes that may take replicas, by zone: the emptiest first.
struct Takers {
    zones: BTreeMap<Position, BTreeSet<(u64, usize)>>,
    /// How many half replicas more count for each node.
    more_halves: i64,
}

impl Takers {
    fn new(ring: &Ring, slots: impl IntoIterator<Item = usize>) -> Self {
        Self::with_more(1, ring, slots)
    }

    fn with_more(more_halves: i64, ring: &Ring, slots: impl IntoIterator<Item = usize>) -> Self {
        let mut takers = Self { zones: BTreeMap::new(), more_halves };
        slots.into_iter().for_each(|slot| takers.insert(&ring.nodes[slot], slot));
        takers
    }

    fn insert(&mut self, node: &Node, slot: usize) {
        let level = node.level(self.more_halves);
        self.zones.entry(node.zone).or_default().insert((level, slot));
    }

    fn remove(&mut self, node: &Node, slot: usize) -> bool {
        let level = node.level(self.more_halves);
        self.zones.get_mut(&node.zone).is_some_and(|zone| zone.remove(&(level, slot)))
    }
}

/// The replacement of a home of a partition. Greater is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Swap {
    /// How much more diverse the partition becomes.
    gain: i32,
    /// How full the node is that gives.
    from: u64,
    /// How full the node is that takes.
    to: Reverse<u64>,
    giver: usize,
    taker: usize,
}

impl Swap {
    fn evens_out(&self) -> bool {
        self.gain >= 0 && self.from > self.to.0
    }
}

impl Ring {
    /// Adds a valid member with a new id.
    pub(super) fn add(&mut self, member: Member) {
        let slot = self.nodes.len();
        self.nodes.push(Node::new(member));
        self.enter_order(slot);
        if slot < usize::from(self.replicas) {
            let row = |partition| self.row(partition).iter().copied().chain([slot as u32]);
            let slots = (0..self.partitions.get()).flat_map(row).collect();
            self.fill(slots);
        } else if self.enter_partitions(slot) | !self.pull(slot) {
            self.balance();
        }
    }

    /// Removes the member in a slot. The last member gets the slot.
    pub(super) fn remove(&mut self, slot: usize) {
        if self.nodes.len() <= usize::from(self.replicas) {
            self.fill(self.slots.iter().copied().filter(|&home| home as usize != slot).collect());
        }
        let partitions = self.nodes[slot].partitions.clone();
        let mut holders = vec![slot; partitions.len()];
        let mut takers = Takers::new(self, (0..self.nodes.len()).filter(|&taker| taker != slot));
        // Nothing is copied yet, so a second choice is free. It corrects the first ones.
        for _ in 0..2 {
            for (&partition, holder) in partitions.iter().zip(&mut holders) {
                let swap = self.best_swap(partition, &[*holder as u32], &takers);
                if let Some(swap) = swap.filter(|swap| *holder == slot || swap.evens_out()) {
                    self.apply(swap, partition, &mut takers);
                    *holder = swap.taker;
                }
            }
        }
        self.order.retain(|&other| other as usize != slot);
        self.nodes.swap_remove(slot);
        let last = self.nodes.len() as u32;
        for moved in self.slots.iter_mut().chain(&mut self.order).filter(|other| **other == last) {
            *moved = slot as u32;
        }
        self.balance();
    }

    /// Replaces the member in a slot by a valid one, which may differ in everything.
    pub(super) fn update(&mut self, slot: usize, member: Member) {
        self.order.retain(|&other| other as usize != slot);
        let Node { partitions, firsts, .. } =
            core::mem::replace(&mut self.nodes[slot], Node::new(member));
        for &partition in &partitions {
            let at = self.home_index(partition, slot);
            self.homes[at] = self.nodes[slot].member.id;
        }
        (self.nodes[slot].partitions, self.nodes[slot].firsts) = (partitions.clone(), firsts);
        self.enter_order(slot);
        let mut takers = Takers::new(self, 0..self.nodes.len());
        for partition in partitions {
            self.diversify(partition, &mut takers);
        }
        self.enter_partitions(slot);
        self.pull(slot);
        self.balance();
    }

    /// Adds or drops one home of each partition at a time, by diversity and then by balance.
    pub(super) fn resize(&mut self, width: usize) {
        while self.width != width {
            // The half replicas that each node has gained in this round.
            let (mut gained, mut slots) = (vec![0; self.nodes.len()], Vec::new());
            for partition in 0..self.partitions.get() {
                let mut row = self.row(partition).to_vec();
                let rank = |slot: u32, half: i64| {
                    let (at, node) = (slot as usize, &self.nodes[slot as usize]);
                    let lot = scatter([partition.into(), slot.into(), self.width as u64]);
                    (self.clash(partition, at, node), node.level(gained[at] + half), lot)
                };
                if self.width < width {
                    let others = (0..self.nodes.len() as u32).filter(|slot| !row.contains(slot));
                    let taker = others.min_by_key(|slot| rank(*slot, 1)).expect("a node is left");
                    gained[taker as usize] += 2;
                    row.push(taker);
                } else {
                    let giver = *row.iter().max_by_key(|slot| rank(**slot, -1)).expect("a home");
                    gained[giver as usize] -= 2;
                    row.retain(|slot| *slot != giver);
                }
                slots.extend(row);
            }
            self.fill(slots);
        }
        if width > 0 {
            self.balance();
        }
    }

    /// Makes a node a home of all partitions if that makes them more diverse.
    fn enter_partitions(&mut self, slot: usize) -> bool {
        let mut taker = Takers::new(self, [slot]);
        let mut has_entered = false;
        for partition in 0..self.partitions.get() {
            if !self.row(partition).contains(&(slot as u32)) {
                // All partitions are equally diverse, so none gains if the first one does not.
                if !self.diversify(partition, &mut taker) {
                    break;
                }
                has_entered = true;
            }
        }
        has_entered
    }

    /// Replaces a home of a partition if that makes it more diverse.
    fn diversify(&mut self, partition: u32, takers: &mut Takers) -> bool {
        let swap = self.best_swap(partition, self.row(partition), takers);
        let swap = swap.filter(|swap| swap.gain > 0);
        if let Some(swap) = swap {
            self.apply(swap, partition, takers);
        }
        swap.is_some()
    }

    /// Moves replicas to a node from fuller ones. Returns whether all of these could give.
    fn pull(&mut self, taker: usize) -> bool {
        let only_zone = Some(self.nodes[taker].zone).filter(|&zone| self.is_complete(zone));
        let gives = |slot: &usize| {
            let node = &self.nodes[*slot];
            !node.partitions.is_empty() && only_zone.is_none_or(|zone| zone == node.zone)
        };
        let level = |slot: usize| (self.nodes[slot].level(-1), slot);
        let mut givers: BinaryHeap<_> = (0..self.nodes.len()).filter(gives).map(level).collect();
        let (mut all_gave, mut lost_first) = (true, BTreeSet::from([taker]));
        while let Some((level, giver)) = givers.pop() {
            if level <= self.nodes[taker].level(1) {
                break;
            }
            let Some(partition) = self.find_movable(giver, taker) else {
                // It will not be able to give later, either.
                all_gave = false;
                continue;
            };
            if self.row(partition)[0] as usize == giver {
                lost_first.insert(giver);
            }
            self.move_replica(partition, giver, taker);
            if !self.nodes[giver].partitions.is_empty() {
                givers.push((self.nodes[giver].level(-1), giver));
            }
        }
        for slot in lost_first {
            for at in 0..self.nodes[slot].partitions.len() {
                self.choose_first(self.nodes[slot].partitions[at]);
            }
        }
        all_gave
    }

    /// Whether every partition has one home in this zone, and none has two homes in any zone. Then
    /// a node of this zone can take replicas only from other nodes of the zone.
    fn is_complete(&self, zone: Position) -> bool {
        let here = self.nodes.iter().filter(|node| node.zone == zone);
        let zones = self.row(0).iter().map(|&home| self.nodes[home as usize].zone);
        here.map(|node| node.partitions.len()).sum::<usize>() == self.partitions.get() as usize
            && zones.collect::<BTreeSet<_>>().len() == self.width
    }

    /// A partition that may move from one node to another. The search begins anywhere, so that the
    /// partitions of a node have many different other homes.
    fn find_movable(&self, giver: usize, taker: usize) -> Option<u32> {
        let partitions = &self.nodes[giver].partitions;
        let seed = [giver, taker, partitions.len()].map(|number| number as u64);
        let begin = scatter(seed) % partitions.len() as u64;
        let (before, after) = partitions.split_at(begin as usize);
        after.iter().chain(before).copied().find(|&partition| {
            !self.row(partition).contains(&(taker as u32))
                && self.gain(partition, giver, taker) >= 0
        })
    }

    /// Moves replicas from fuller nodes to emptier ones, as long as the giver stays the fuller one:
    /// a smaller difference is not worth a copy.
    fn balance(&mut self) {
        loop {
            // The levels after a move, which decide whether it is worth it.
            let mut takers = Takers::with_more(2, self, 0..self.nodes.len());
            let emptiest =
                takers.zones.values().filter_map(|zone| zone.first()).min().map(|first| first.0);
            let mut givers: Vec<_> = (0..self.nodes.len())
                .filter(|&slot| !self.nodes[slot].partitions.is_empty())
                .map(|slot| (Reverse(self.nodes[slot].level(-1)), slot))
                .filter(|(level, _)| Some(level.0) > emptiest)
                .collect();
            givers.sort_unstable();
            let mut has_moved = false;
            for (_, giver) in givers {
                for partition in self.nodes[giver].partitions.clone() {
                    let swap = self.best_swap(partition, &[giver as u32], &takers);
                    let is_worth_it = |swap: &Swap| {
                        let (giver, taker) = (&self.nodes[swap.giver], &self.nodes[swap.taker]);
                        swap.gain >= 0 && giver.level(-2) > taker.level(2)
                    };
                    if let Some(swap) = swap.filter(is_worth_it) {
                        self.apply(swap, partition, &mut takers);
                        has_moved = true;
                    }
                }
            }
            if !has_moved {
                break;
            }
        }
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            for partition in 0..self.partitions.get() {
                has_changed |= self.choose_first(partition);
            }
        }
    }

    /// The best replacement of one of the `givers`, which are homes of a partition.
    fn best_swap(&self, partition: u32, givers: &[u32], takers: &Takers) -> Option<Swap> {
        let mut best = None;
        for giver in givers.iter().map(|&giver| giver as usize) {
            for zone in takers.zones.values() {
                for &(to, taker) in zone {
                    if self.row(partition).contains(&(taker as u32)) {
                        continue;
                    }
                    let gain = self.gain(partition, giver, taker);
                    let from = self.nodes[giver].level(-1);
                    best = best.max(Some(Swap { gain, from, to: Reverse(to), giver, taker }));
                    // The others in this zone are fuller. They are better only on another host.
                    let host = self.nodes[taker].host;
                    if self.others(partition, giver).all(|other| other.host != host) {
                        break;
                    }
                }
            }
        }
        best
    }

    /// How much more diverse a partition becomes if `taker` replaces `giver`.
    fn gain(&self, partition: u32, giver: usize, taker: usize) -> i32 {
        let clash = |slot: usize| self.clash(partition, giver, &self.nodes[slot]);
        clash(giver) - clash(taker)
    }

    /// How much `node` has in common with the homes of a partition, except that in slot `without`.
    fn clash(&self, partition: u32, without: usize, node: &Node) -> i32 {
        let in_zone = self.others(partition, without).filter(|it| it.zone == node.zone).count();
        let on_host = self.others(partition, without).any(|it| it.host == node.host);
        // There are at most 16 homes: a shared zone outweighs a shared host, and that the number of
        // homes in the zone.
        (i32::from(in_zone > 0) << 16) + (i32::from(on_host) << 8) + in_zone as i32
    }

    fn apply(&mut self, swap: Swap, partition: u32, takers: &mut Takers) {
        let Swap { giver, taker, .. } = swap;
        let gives_and_takes = takers.remove(&self.nodes[giver], giver);
        takers.remove(&self.nodes[taker], taker);
        self.move_replica(partition, giver, taker);
        takers.insert(&self.nodes[taker], taker);
        if gives_and_takes {
            takers.insert(&self.nodes[giver], giver);
        }
    }
}

/// An arbitrary number for some others, equal on every machine (a step of SplitMix64 for each).
fn scatter(numbers: [u64; 3]) -> u64 {
    numbers.into_iter().fold(0, |hash: u64, number| {
        let mixed = (hash ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed ^ (mixed >> 27)
    })
}
