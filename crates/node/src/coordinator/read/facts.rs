//! Answers the questions of a read's [decisions](super::decisions) from the state of this node.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use dynkv_proto::{Content, State};
use dynkv_replica::record::Key;
use dynkv_ring::NodeId;

use crate::{
    coordinator::{
        read::{decisions::Facts, promises::PromiseRound},
        request::{Context, fallbacks},
    },
    core::Core,
    placement::losses,
};

/// What a read can see at one moment.
pub(super) struct Situation<'a> {
    pub(super) core: &'a Core,
    pub(super) context: &'a Context,
    pub(super) key: &'a Key,
    pub(super) round: Option<&'a PromiseRound>,
    /// The merged state of the answers.
    pub(super) state: &'a State,
}

impl Facts<NodeId> for Situation<'_> {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        self.core.peers.is_reachable(node)
    }

    fn is_down(&self, home: NodeId) -> bool {
        self.context.view.membership.departure(&home).is_some()
            || home != self.core.cluster.me.id && self.core.peers.is_down(home)
    }

    fn has_answered_within(&self, node: NodeId, time: Duration) -> bool {
        self.core.peers.has_answered_within(node, time)
    }

    fn is_silent(&self, home: NodeId) -> bool {
        self.core.peers.is_silent(home)
    }

    fn usual_latency(&self) -> Duration {
        let homes = self.context.members.homes.iter();
        homes.map(|home| self.core.peers.read_latency(*home)).max().unwrap_or_default()
    }

    fn travel_time(&self, nodes: impl Iterator<Item = NodeId>) -> Duration {
        self.core.peers.travel_time(nodes)
    }

    fn fallbacks(&self) -> VecDeque<NodeId> {
        fallbacks(self.core, self.context, self.key)
    }

    fn waits_for_disks(&self) -> bool {
        losses::waits(&self.context.view, &self.context.members)
    }

    fn sees_all_writes(&self, is_read: impl Fn(&NodeId) -> bool) -> bool {
        self.context.sees_all_writes(is_read)
    }

    fn has_value(&self) -> bool {
        self.state.visible_at(0).next().is_some()
    }

    fn has_unexpired_value(&self) -> bool {
        self.state.visible_at(self.core.passed_ms()).next().is_some()
    }

    fn has_map(&self) -> bool {
        self.state.visible_at(0).any(|(dot, version)| version.content(dot) != Content::Value)
    }

    fn is_voter(&self, home: NodeId) -> bool {
        self.round.is_some_and(|round| round.voters.contains(&home))
    }

    fn has_promised(&self, home: NodeId) -> bool {
        self.round.is_some_and(|round| round.replies.lock().promised.contains(&home))
    }

    fn has_rival(&self) -> bool {
        self.round.is_some_and(|round| round.replies.lock().rival.is_some())
    }
}
