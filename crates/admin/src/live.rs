//! Which members are up, and which copies they hold at the moment.
//!
//! `dyn status`, `dyn ring show`, `dyn diag` and the console take both from [`Live`].

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::proto::{Holder, Holdings};
use dynkv_client::ring::{Membership, NodeId, PartitionId, Ring};
use dynkv_client::{Client, ClusterView};
use serde::Serialize;
use tokio::time::Instant;

use crate::condition::{Condition, ask_witnesses, newcomers};
use crate::nodes::{
    NodeStatus, PeerState, Round, glance_time, members, peer_state, with_same_members,
};
use crate::sides::Sides;
use crate::{regions, text};

/// The state of a member for scripts: a coarser [`Condition`]. Greater is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// It serves.
    Up,
    /// It serves, but its new disk does not have all data yet.
    Refilling,
    /// Its disk is full, hangs or has failed.
    DiskFault,
    /// It answers this client, but reaches no other host, or is on the smaller side of a split.
    CutOff,
    /// It answers, but serves no requests.
    NotServing,
    /// Neither this client nor another node reaches it.
    Down,
}

impl State {
    /// The state in one word.
    pub fn text(self) -> &'static str {
        match self {
            State::Up => "up",
            State::Refilling => "refilling",
            State::DiskFault => "disk-fault",
            State::CutOff => "cut-off",
            State::NotServing => "not-serving",
            State::Down => "down",
        }
    }
}

/// The members and the partitions, by the answers of the nodes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Live {
    /// The state of each member.
    pub states: BTreeMap<NodeId, State>,
    /// The condition of each member.
    pub conditions: BTreeMap<NodeId, Condition>,
    /// The partitions whose holders are not those that the ring plans.
    pub moving: Vec<u32>,
    /// The disk space that each node occupies, if it has answered.
    pub disk_bytes: BTreeMap<NodeId, u64>,
    /// By partition, the members whose disks hold it; `None` if the answers do not tell them.
    pub holders: Vec<Option<Vec<NodeId>>>,
    /// The regions that do not answer or do not reach each other, as a sentence.
    pub separation: Option<String>,
    /// The partitions with a holder that has lost its disk, or was removed.
    pub(crate) with_lost_holder: BTreeSet<u32>,
    pub(crate) sides: Sides,
}

impl Live {
    /// Asks all members. It waits about a second for a silent one.
    pub async fn take(client: &Client) -> Live {
        with_same_members(client, || Live::take_once(client)).await
    }

    async fn take_once(client: &Client) -> Live {
        let (limit, asked) = (glance_time(client), Instant::now());
        let mut rows = Round::new(client).status(members(&client.view()), limit, true).await;
        ask_witnesses(client, &mut rows, asked).await;
        Live::with(client, &rows).await
    }

    /// Like [`take`](Live::take), if the members have told their status already.
    pub(crate) async fn with(client: &Client, rows: &[NodeStatus]) -> Live {
        let serving = rows.iter().flat_map(|row| &row.answer).filter(|status| status.serving);
        let serving = Vec::from_iter(serving.map(|status| status.node.id));
        let holdings = Box::pin(client.holdings(&serving, glance_time(client))).await;
        Live::of(&client.view(), rows, &holdings)
    }

    pub(crate) fn of(view: &ClusterView, rows: &[NodeStatus], holdings: &Holdings) -> Live {
        let membership = view.membership();
        let has_disk = |it: &Holder| Holder::of(membership, &it.node).as_ref() == Some(it);
        let with_lost_holder = holdings.iter().filter(|(_, it)| !it.holders.iter().all(has_disk));
        let holders = |partition| -> Option<Vec<NodeId>> {
            let holders = holdings.of(partition)?.holders.iter().filter(|it| has_disk(it));
            Some(holders.map(|it| it.node).collect())
        };
        let holders = Vec::from_iter(membership.partitions().ids().map(holders));
        let (mut moving, mut receivers) = (Vec::new(), BTreeSet::<NodeId>::new());
        for (partition, holders) in membership.partitions().ids().zip(&holders) {
            let Some(holders) = holders else { continue };
            let planned = membership.ring().homes(partition);
            let arriving = Vec::from_iter(planned.iter().filter(|it| !holders.contains(it)));
            if !arriving.is_empty() || holders.len() != planned.len() {
                moving.push(partition.0);
            }
            receivers.extend(arriving);
        }
        let newcomers = newcomers(view);
        let sides = Sides::of(membership, rows);
        let condition = |node: &NodeId| {
            let row = rows.iter().find(|row| row.info.id == *node);
            let by_status =
                row.map_or(Condition::Down, |row| Condition::of(membership, row, rows, &sides));
            let by_holdings = if holdings.reply(node).is_some_and(|it| it.is_refilling) {
                Condition::Refilling
            } else if newcomers.contains(node) && receivers.contains(node) {
                Condition::Joining
            } else {
                Condition::Up
            };
            (*node, by_status.max(by_holdings))
        };
        let conditions =
            BTreeMap::from_iter(membership.members().map(|it| condition(&it.member.id)));
        let answers = rows.iter().flat_map(|row| &row.answer);
        Live {
            states: conditions.iter().map(|(node, it)| (*node, it.state())).collect(),
            conditions,
            moving,
            disk_bytes: answers.map(|status| (status.node.id, status.disk_bytes)).collect(),
            holders,
            separation: Separation::of(membership, rows).text(),
            with_lost_holder: with_lost_holder.map(|(partition, _)| partition.0).collect(),
            sides,
        }
    }

    /// The condition of a node. One that is no member counts as down.
    pub fn condition(&self, node: &NodeId) -> Condition {
        self.conditions.get(node).copied().unwrap_or(Condition::Down)
    }

    /// The worst condition of the nodes of a host: `slow`, or `1 of 2 down`.
    pub fn of_host(&self, nodes: &[NodeId]) -> String {
        let worst = nodes.iter().map(|it| self.condition(it)).max().unwrap_or(Condition::Down);
        match nodes.iter().filter(|node| self.condition(node) == worst).count() {
            some if some < nodes.len() => format!("{some} of {} {}", nodes.len(), worst.text()),
            _ => worst.text().into(),
        }
    }

    /// The state of a node. One that is no member counts as down.
    pub fn state(&self, node: &NodeId) -> State {
        self.states.get(node).copied().unwrap_or(State::Down)
    }

    /// The holders of a partition that serve, and that the others reach. While regions are cut off
    /// from each other, only the side with the most holders counts.
    pub fn copies(&self, partition: PartitionId) -> Option<usize> {
        let holders = self.holders.get(partition.0 as usize)?.as_ref()?;
        let in_reach = || holders.iter().filter(|node| self.state(node) < State::CutOff);
        let beside = |one| in_reach().filter(|other| !self.sides.divides(one, other)).count();
        Some(in_reach().map(beside).max().unwrap_or(0))
    }

    /// The partitions with fewer [`copies`](Live::copies) than `ring` plans, by that number.
    pub fn lacking(&self, ring: &Ring) -> BTreeMap<usize, Vec<u32>> {
        let mut lacking: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
        for partition in ring.partitions().ids() {
            let planned = ring.homes(partition).len();
            if let Some(copies) = self.copies(partition).filter(|copies| *copies < planned) {
                lacking.entry(copies).or_default().push(partition.0);
            }
        }
        lacking
    }

    /// A line for each entry of [`lacking`](Live::lacking):
    /// `64 partitions with 1 of 3 copies in reach`.
    pub fn shortages(&self, ring: &Ring) -> Vec<String> {
        let planned = ring.homes(PartitionId(0)).len();
        let line = |(copies, partitions): (usize, Vec<u32>)| {
            let partitions = text::count(partitions.len() as u64, "partition");
            format!("{partitions} with {copies} of {planned} copies in reach")
        };
        self.lacking(ring).into_iter().map(line).collect()
    }

    /// The number of partitions of whose holders at most half are in reach.
    pub(crate) fn without_majority(&self) -> u64 {
        let lacks_majority = |(partition, holders): &(u32, &Option<Vec<NodeId>>)| {
            let known = holders.as_ref().zip(self.copies(PartitionId(*partition)));
            known.is_some_and(|(all, copies)| copies < all.len() && 2 * copies <= all.len())
        };
        (0..).zip(&self.holders).filter(lacks_majority).count() as u64
    }

    /// A line for each fault, the worst first, with its members: `down: n1, n2`.
    pub fn troubles(&self) -> Vec<String> {
        if self.conditions.len() > 1 && self.states.values().all(|it| *it == State::Down) {
            return vec!["no node answers: this machine may be overloaded or cut off".into()];
        }
        let faults = self.conditions.values().filter(|it| **it >= Condition::Slow);
        let mut lines = Vec::new();
        for fault in BTreeSet::from_iter(faults).into_iter().rev() {
            match fault {
                Condition::CutOff => lines.extend(self.cuts()),
                _ => lines.extend(self.names(*fault)),
            }
        }
        lines.extend(self.sides.gaps_text());
        lines
    }

    /// A line for each side that is cut off, up to four: `n1, n2: cut off from n3, n4, n5`.
    fn cuts(&self) -> Vec<String> {
        const SIDES_MAX: usize = 4;
        let mut sides: BTreeMap<String, Vec<&NodeId>> = BTreeMap::new();
        for node in self.nodes_with(Condition::CutOff) {
            sides.entry(self.sides.cut_text(node)).or_default().push(node);
        }
        if sides.len() > SIDES_MAX {
            return Vec::from_iter(self.names(Condition::CutOff));
        }
        sides.into_iter().map(|(cut, nodes)| format!("{}: {cut}", text::some(nodes))).collect()
    }

    /// What moves: `189 partitions on the move (joining: n4)`. `None` if nothing does.
    pub fn movement(&self) -> Option<String> {
        let partitions = text::count(self.moving.len() as u64, "partition");
        let causes = [Condition::Joining, Condition::Leaving].map(|it| self.names(it));
        match Vec::from_iter(causes.into_iter().flatten()).join("; ") {
            _ if self.moving.is_empty() => None,
            causes if causes.is_empty() => Some(format!("{partitions} on the move")),
            causes => Some(format!("{partitions} on the move ({causes})")),
        }
    }

    /// A condition with its members, if it has any.
    fn names(&self, condition: Condition) -> Option<String> {
        let nodes = text::some(self.nodes_with(condition));
        (!nodes.is_empty()).then(|| format!("{}: {nodes}", condition.text()))
    }

    /// The members that have this condition.
    pub fn nodes_with(&self, condition: Condition) -> impl Iterator<Item = &NodeId> {
        self.conditions.iter().filter(move |(_, it)| **it == condition).map(|(node, _)| node)
    }
}

/// Which nodes each region reaches.
pub(crate) struct Separation {
    /// For each region with a node that serves: the members that one of those reaches.
    pub(crate) reached: BTreeMap<String, BTreeSet<NodeId>>,
    /// The regions of which no node answers this client.
    pub(crate) silent: BTreeSet<String>,
    /// The pairs of regions that both answer, but do not reach each other.
    cuts: BTreeSet<(String, String)>,
}

impl Separation {
    pub(crate) fn of(membership: &Membership, rows: &[NodeStatus]) -> Separation {
        let members = BTreeSet::from_iter(membership.members().map(|state| state.member.id));
        let all = regions::all(membership);
        let mut silent = BTreeSet::from_iter(all.iter().map(|it| it.region.clone()));
        let mut reached: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
        for status in rows.iter().flat_map(|row| &row.answer) {
            let Some(region) = membership.regions().of(&status.node.id) else { continue };
            silent.remove(region);
            let missed = status.peers.iter().filter(|peer| peer_state(peer) != PeerState::Up);
            let missed = BTreeSet::from_iter(missed.map(|peer| peer.id));
            if status.serving {
                reached.entry(region.into()).or_default().extend(members.difference(&missed));
            }
        }
        let mut cuts = BTreeSet::new();
        for (one, up) in &reached {
            let missed = all.iter().filter(|it| it.nodes.iter().all(|node| !up.contains(node)));
            let missed = missed.map(|it| &it.region).filter(|it| !silent.contains(*it));
            cuts.extend(missed.map(|other| (one.min(other).clone(), one.max(other).clone())));
        }
        Separation { reached, silent, cuts }
    }

    pub(crate) fn divides(&self, one: &str, other: &str) -> bool {
        self.cuts.contains(&(one.min(other).into(), one.max(other).into()))
    }

    pub(crate) fn text(&self) -> Option<String> {
        let silent = self.silent.iter().map(|region| format!("no node of region {region} answers"));
        let cuts = self
            .cuts
            .iter()
            .map(|(a, b)| format!("regions {a} and {b} are cut off from each other"));
        Some(text::join(silent.chain(cuts))).filter(|text| !text.is_empty())
    }
}
