//! How far away peers are. The distance of a near peer is zero.

use std::{sync::atomic::Ordering, time::Duration};

use dynkv_net::FAR;
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::peers::{peer::Peer, table::Peers};

/// The pause between two attempts to change the windows of a peer's connection.
const RESIZE_PAUSE: Duration = Duration::from_secs(10);

impl Peer {
    /// The distance at the last review that found a connection.
    pub(super) fn distance(&self) -> Duration {
        Duration::from_micros(self.distance_us.load(Ordering::Relaxed))
    }

    pub(super) fn review_distance(&self) {
        if let Some(connection) = self.connected() {
            self.distance_us.store(connection.distance().as_micros() as u64, Ordering::Relaxed);
        }
    }

    /// Whether it is far, and its connection is not wide.
    pub(super) fn is_throttled(&self) -> bool {
        !self.distance().is_zero() && self.is_up() && !self.state().is_wide
    }
}

impl Peers {
    /// The further time to allow for the answers of `nodes`, because of their distance.
    pub(crate) fn travel_time(&self, nodes: impl Iterator<Item = NodeId>) -> Duration {
        nodes.map(|node| self.peer(node).distance()).max().unwrap_or_default() * 3 / 2
    }

    /// Those `nodes` that are about as near as the nearest one, in the same order. A node that is
    /// still connecting may be far.
    pub(crate) fn nearest(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let distance = |node| self.peer(node).connected().map_or(FAR, |it| it.distance());
        let nodes: Vec<_> = nodes.iter().map(|node| (distance(*node), *node)).collect();
        let limit = nodes.iter().min().map_or(FAR, |(least, _)| *least + FAR);
        nodes.into_iter().filter(|(distance, _)| *distance < limit).map(|(_, node)| node).collect()
    }

    /// Whether to [resize](Peers::resize) the connection to `node` now. It should be wide exactly
    /// if the node is far. A node that has only seemed far, because it was busy, turns near again.
    pub(crate) fn begin_resize(&self, node: NodeId) -> bool {
        let peer = self.peer(node);
        let is_far = !peer.distance().is_zero();
        if is_far && !peer.state().is_wide && self.may_only_be_busy(node) {
            return false;
        }
        let mut state = peer.state();
        let is_due = is_far != state.is_wide
            && state.resized_at.is_none_or(|at| at.elapsed() >= RESIZE_PAUSE);
        if is_due {
            state.resized_at = Some(Instant::now());
        }
        is_due
    }

    /// Whether the handshakes of a large cluster may explain the long round trips to `node`: this
    /// node is still dialling, or another node of that host is near.
    fn may_only_be_busy(&self, node: NodeId) -> bool {
        let view = self.cluster.view();
        let Some(far) = view.membership.member(&node).filter(|_| view.is_large()) else {
            return false;
        };
        let is_near = |id| {
            id == self.cluster.me.id
                || self.peer(id).connected().is_some_and(|it| it.distance().is_zero())
        };
        let mut members = view.membership.members().map(|state| &state.member);
        members.any(|it| it.shares_host_with(&far.member) && is_near(it.id))
            || !self.untried().is_empty()
    }
}
