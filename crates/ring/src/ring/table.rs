//! The table of homes: the nodes that store each partition, and the partitions of each node.

use alloc::vec::Vec;
use core::ops::Range;

use super::Ring;
use crate::{Member, Position};

/// A member of a ring. Its *slot* is its index in `Ring::nodes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) member: Member,
    /// Hashes of zone and host, which are faster to compare than the names.
    pub(super) zone: Position,
    pub(super) host: Position,
    /// The partitions whose home it is, in order.
    pub(super) partitions: Vec<u32>,
    /// The number of partitions whose first home it is.
    pub(super) firsts: usize,
}

impl Node {
    pub(super) fn new(member: Member) -> Self {
        let zone = Position::from(member.zone_name());
        let host = match member.host.as_bytes() {
            b"" => Position::of("node", member.id.as_str().as_bytes()),
            host => Position::of("host", host),
        };
        Self { member, zone, host, partitions: Vec::new(), firsts: 0 }
    }

    /// How full the node is, with some more half replicas. Nodes are compared with half of the
    /// replica that moves at each: the giver with -1, the taker with 1.
    pub(super) fn level(&self, more_halves: i64) -> u64 {
        level(self.partitions.len(), more_halves, self.member.weight)
    }
}

/// Half replicas for each unit of weight. The scale keeps different quotients apart: with weights
/// up to 100 they differ by at least 1/9900.
fn level(replicas: usize, more_halves: i64, weight: u32) -> u64 {
    ((2 * replicas as u64).saturating_add_signed(more_halves) << 20) / u64::from(weight)
}

impl Ring {
    /// Replaces a home of a partition.
    pub(super) fn move_replica(&mut self, partition: u32, giver: usize, taker: usize) {
        let at = self.home_index(partition, giver);
        self.slots[at] = taker as u32;
        self.homes[at] = self.nodes[taker].member.id;
        let given = &mut self.nodes[giver].partitions;
        given.remove(given.binary_search(&partition).expect("the giver is a home"));
        let taken = &mut self.nodes[taker].partitions;
        taken.insert(taken.binary_search(&partition).expect_err("the taker is no home"), partition);
        if at == self.row_range(partition).start {
            self.nodes[giver].firsts -= 1;
            self.nodes[taker].firsts += 1;
        }
        self.choose_first(partition);
    }

    /// Puts another home of a partition first if that evens out how often the two are first.
    pub(super) fn choose_first(&mut self, partition: u32) -> bool {
        let row = self.row_range(partition);
        let node = |at: usize| &self.nodes[self.slots[at] as usize];
        let to_take = |at: &usize| level(node(*at).firsts, 1, node(*at).member.weight);
        let to_give = level(node(row.start).firsts, -1, node(row.start).member.weight);
        let best = row.clone().skip(1).min_by_key(to_take).filter(|at| to_take(at) < to_give);
        if let Some(at) = best {
            self.nodes[self.slots[row.start] as usize].firsts -= 1;
            self.nodes[self.slots[at] as usize].firsts += 1;
            self.slots.swap(row.start, at);
            self.homes.swap(row.start, at);
        }
        best.is_some()
    }

    /// Sets the homes of all partitions.
    pub(super) fn fill(&mut self, slots: Vec<u32>) {
        self.width = slots.len() / self.partitions.get() as usize;
        self.homes = slots.iter().map(|&slot| self.nodes[slot as usize].member.id).collect();
        self.slots = slots;
        for node in &mut self.nodes {
            (node.partitions, node.firsts) = (Vec::new(), 0);
        }
        for partition in 0..self.partitions.get() {
            for at in self.row_range(partition) {
                self.nodes[self.slots[at] as usize].partitions.push(partition);
            }
            let first = self.row(partition)[0];
            self.nodes[first as usize].firsts += 1;
        }
        for partition in 0..self.partitions.get() {
            self.choose_first(partition);
        }
    }

    /// The homes of a partition but one.
    pub(super) fn others(&self, partition: u32, slot: usize) -> impl Iterator<Item = &Node> {
        let others = self.row(partition).iter().filter(move |&&home| home as usize != slot);
        others.map(|&home| &self.nodes[home as usize])
    }

    /// The slots of a partition's homes.
    pub(super) fn row(&self, partition: u32) -> &[u32] {
        &self.slots[self.row_range(partition)]
    }

    /// Where `slots` and `homes` have a partition's homes.
    pub(super) fn row_range(&self, partition: u32) -> Range<usize> {
        let begin = partition as usize * self.width;
        begin..begin + self.width
    }

    pub(super) fn home_index(&self, partition: u32, slot: usize) -> usize {
        let mut row = self.row_range(partition);
        row.find(|&at| self.slots[at] as usize == slot).expect("the node is a home")
    }

    /// Enters a node into the order by id.
    pub(super) fn enter_order(&mut self, slot: usize) {
        let id = self.nodes[slot].member.id;
        let at = self.order.partition_point(|&other| self.nodes[other as usize].member.id < id);
        self.order.insert(at, slot as u32);
    }
}
