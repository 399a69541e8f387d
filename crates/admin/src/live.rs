//! Which members are up, and which copies they hold at the moment.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_client::Client;
use dynkv_client::proto::{Holder, Holdings};
use dynkv_client::ring::{Membership, NodeId, PartitionId};
use serde::Serialize;

use crate::nodes::{NodeStatus, PeerState, Round, glance_time, members, peer_state};
use crate::{regions, text};

/// The state of a member. Greater is worse.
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
    /// It answers this client, but reaches no other host.
    CutOff,
    /// It answers, but serves no requests.
    NotServing,
    /// It does not answer this client in time.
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
    /// The disk space that each node occupies, if it has answered.
    pub disk_bytes: BTreeMap<NodeId, u64>,
    /// By partition, the members whose disks hold it; `None` if the answers do not tell them.
    pub holders: Vec<Option<Vec<NodeId>>>,
    /// The regions that do not answer or do not reach each other, as a sentence.
    pub separation: Option<String>,
}

impl Live {
    /// Asks all members. It waits about a second for a silent one.
    pub async fn take(client: &Client) -> Live {
        let limit = glance_time(client);
        let rows = Round::new(client).status(members(&client.view()), limit, true).await;
        let serving = rows.iter().flat_map(|row| &row.answer).filter(|status| status.serving);
        let serving = Vec::from_iter(serving.map(|status| status.node.id));
        let holdings = Box::pin(client.holdings(&serving, limit)).await;
        Live::of(client.view().membership(), &rows, &holdings)
    }

    fn of(membership: &Membership, rows: &[NodeStatus], holdings: &Holdings) -> Live {
        let answers = rows.iter().flat_map(|row| &row.answer).map(|it| (it.node.id, it));
        let answers = BTreeMap::from_iter(answers);
        let all = || membership.members().map(|state| &state.member);
        let states = all().map(|member| {
            let Some(status) = answers.get(&member.id) else { return (member.id, State::Down) };
            let missed = status.peers.iter().filter(|it| !it.connected && it.suspected);
            let missed = BTreeSet::from_iter(missed.map(|it| it.id));
            let others =
                || all().filter(|it| answers.contains_key(&it.id) && !it.shares_host_with(member));
            let state = if !status.serving {
                State::NotServing
            } else if others().next().is_some() && others().all(|it| missed.contains(&it.id)) {
                State::CutOff
            } else if !status.disk_problem.is_empty() {
                State::DiskFault
            } else if holdings.reply(&member.id).is_some_and(|it| it.is_refilling) {
                State::Refilling
            } else {
                State::Up
            };
            (member.id, state)
        });
        let holders = |partition| {
            let has_disk = |it: &&Holder| Holder::of(membership, &it.node).as_ref() == Some(it);
            Some(
                holdings.of(partition)?.holders.iter().filter(has_disk).map(|it| it.node).collect(),
            )
        };
        Live {
            states: states.collect(),
            disk_bytes: answers.iter().map(|(node, status)| (*node, status.disk_bytes)).collect(),
            holders: membership.partitions().ids().map(holders).collect(),
            separation: Separation::of(membership, rows).text(),
        }
    }

    /// The state of a node. One that is no member counts as down.
    pub fn state(&self, node: &NodeId) -> State {
        self.states.get(node).copied().unwrap_or(State::Down)
    }

    /// The holders of a partition that serve, and that the others reach.
    pub fn copies(&self, partition: PartitionId) -> Option<usize> {
        let holders = self.holders.get(partition.0 as usize)?.as_ref()?;
        Some(holders.iter().filter(|node| self.state(node) < State::CutOff).count())
    }

    /// A line for each state but `up`, with its members: `down: n1, n2`.
    pub fn troubles(&self) -> Vec<String> {
        let mut by_state: BTreeMap<State, Vec<NodeId>> = BTreeMap::new();
        for (node, state) in self.states.iter().filter(|(_, state)| **state != State::Up) {
            by_state.entry(*state).or_default().push(*node);
        }
        let line = |(state, nodes): (State, _)| format!("{}: {}", state.text(), text::some(nodes));
        by_state.into_iter().rev().map(line).collect()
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
