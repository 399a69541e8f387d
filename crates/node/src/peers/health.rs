//! The health of peers: which are up, how fast they answer, and which accept hints.

use std::{sync::atomic::Ordering, time::Duration};

use dynkv_net::{CallError, Class, Liveness, probe};
use dynkv_proto::PeerStatus;
use dynkv_replica::notify::ChangeListener;
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::peers::{
    error::PeerError,
    gossip::Opinion,
    peer::Peer,
    table::{Patience, Peers},
};

/// A call with a shorter timeout does not count as failed when it times out.
const SILENCE_MIN: Duration = Duration::from_millis(500);

/// The pause before a node whose answer is awaited is asked whether it still reacts.
const ASK_PAUSE: Duration = Duration::from_millis(100);

/// A node that is silent for less than this may only have paused.
const DOWN_AFTER: Duration = Duration::from_secs(2);

/// How long a node gets no hints after it has refused one because it has no room.
const HINTS_FULL_FOR: Duration = Duration::from_secs(5);

impl Peers {
    /// Notes that the peer has answered. This runs for every request, so the failure detector
    /// learns of it at once only after a failed call, and otherwise in the next
    /// [review](Peers::review).
    pub(super) fn answered(&self, peer: &Peer, at: Instant) {
        let at = self.gossip.time_of(at);
        peer.answered_us.store(at.as_micros() as u64, Ordering::Relaxed);
        if peer.failing.load(Ordering::Relaxed) {
            peer.failing.store(false, Ordering::Relaxed);
            self.gossip.call_succeeded(peer.id, at);
            self.review_one(peer);
        }
    }

    /// Notes that a call with the timeout `allowed` has failed.
    pub(super) fn unanswered(&self, peer: &Peer, error: &CallError, allowed: Duration) {
        let is_peer_silent = match error {
            CallError::TimedOut { .. } | CallError::NotSentInTime { .. } => allowed >= SILENCE_MIN,
            CallError::Lost { .. } => true,
            // The request was never sent, for example because it was too large. So the failure says
            // nothing about the peer.
            _ => false,
        };
        if is_peer_silent {
            self.gossip.call_failed(peer.id);
            peer.failing.store(true, Ordering::Relaxed);
            self.review_one(peer);
        } else if matches!(error, CallError::TimedOut { .. }) {
            peer.failing.store(true, Ordering::Relaxed);
        }
        if peer.connected().is_none() {
            self.trouble.notify_one();
        }
    }

    /// Waits until a call has failed and its peer has no connection any more.
    pub(crate) async fn trouble(&self) {
        self.trouble.notified().await;
    }

    /// Passes the latest answers of `nodes` to the failure detector, and updates which of them are
    /// up.
    pub(crate) fn review(&self, nodes: impl Iterator<Item = NodeId>) {
        let (mut up, mut suspected, mut throttled) = (0, 0, 0);
        for node in nodes {
            let peer = self.peer(node);
            let answered_us = peer.answered_us.swap(0, Ordering::Relaxed);
            // An answer must not hide a later failure.
            if answered_us > 0 && !peer.failing.load(Ordering::Relaxed) {
                self.gossip.call_succeeded(node, Duration::from_micros(answered_us));
            }
            self.review_one(&peer);
            throttled += i64::from(peer.is_throttled());
            up += i64::from(peer.up.load(Ordering::Relaxed));
            suspected += i64::from(peer.suspected.load(Ordering::Relaxed));
        }
        self.metrics.peers_throttled.set(throttled);
        self.metrics.peers_up.set(up);
        self.metrics.peers_suspected.set(suspected);
    }

    pub(super) fn review_one(&self, peer: &Peer) {
        peer.suspected.store(self.gossip.is_suspect(peer.id), Ordering::Relaxed);
        peer.review_distance();
        let up = peer.is_up();
        if peer.up.swap(up, Ordering::Relaxed) != up {
            self.log_change(peer, up);
            if up {
                self.came_up.notify();
            }
        }
    }

    /// Logs when a member goes down, and when it is back.
    fn log_change(&self, peer: &Peer, up: bool) {
        let mut down_since = peer.down_since.lock();
        if up {
            match down_since.take() {
                Some(since) => tracing::info!(
                    "node {} is up again after {:.1} s",
                    peer.id,
                    since.elapsed().as_secs_f64()
                ),
                None => tracing::debug!(peer = %peer.id, "a peer is up"),
            }
        } else if !self.closed.load(Ordering::Relaxed)
            && self.cluster.view().membership.member(&peer.id).is_some()
        {
            *down_since = Some(Instant::now());
            let reason = peer.state().last_error.clone();
            let reason = if reason.is_empty() { "it is silent".to_owned() } else { reason };
            tracing::warn!("node {} is down: {reason}", peer.id);
        }
    }

    /// A listener that is notified whenever a peer comes up.
    pub(crate) fn watch_up(&self) -> ChangeListener {
        self.came_up.listen()
    }

    /// Whether `node` is connected, and the failure detector does not suspect it.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.peer(node).is_up()
    }

    /// Whether an answer of `node` has arrived within `time`. It may say no although one has.
    pub(crate) fn has_answered_within(&self, node: NodeId, time: Duration) -> bool {
        let at = Duration::from_micros(self.peer(node).answered_us.load(Ordering::Relaxed));
        !at.is_zero() && self.gossip.time_of(Instant::now()) < at + time
    }

    /// Whether `node` answers a request that costs it nothing, before it counts as silent.
    pub(crate) async fn reacts(&self, node: NodeId) -> bool {
        let asked =
            self.call_with(node, Class::Foreground, probe(), SILENCE_MIN, Patience::WhileHeard);
        matches!(asked.await, Ok(_) | Err(PeerError::Refused(_)))
    }

    /// Returns when `node` has not reacted to two requests in a row. One may have been lost.
    ///
    /// For long waits: it sends fewer probes than [`until`](Peers::until).
    pub(crate) async fn until_silent(&self, node: NodeId) {
        loop {
            tokio::time::sleep(ASK_PAUSE).await;
            if !self.reacts(node).await && !self.reacts(node).await {
                return;
            }
        }
    }

    /// Returns when `node` has this liveness, or a worse one.
    pub(crate) async fn until(&self, node: NodeId, liveness: Liveness) {
        match self.peer(node).connected() {
            Some(connection) => _ = connection.watch().until(|it| it >= liveness).await,
            None => Box::pin(self.until_silent(node)).await,
        }
    }

    /// Whether `node` has no connection, or has fallen silent while calls wait for it.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.peer(node).connected().is_none_or(|it| it.liveness() >= Liveness::Silent)
    }

    /// Waits while `node` is quiet. Returns whether it is steady then.
    pub(crate) async fn settles(&self, node: NodeId) -> bool {
        let Some(connection) = self.peer(node).connected() else { return false };
        connection.watch().until(|it| it != Liveness::Quiet).await == Liveness::Steady
    }

    /// Whether the failure detector suspects `node` to be down.
    pub(crate) fn is_suspected(&self, node: NodeId) -> bool {
        self.peer(node).suspected.load(Ordering::Relaxed)
    }

    /// Whether a request to `node` may succeed: the node is up, or no connection was attempted yet.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.reaches(&self.peer(node))
    }

    fn reaches(&self, peer: &Peer) -> bool {
        !peer.suspected.load(Ordering::Relaxed)
            && (peer.connected().is_some() || self.failed(peer).is_none() && !peer.is_lost())
    }

    /// Whether `node` is down, and not only slow or paused: its connection has ended, an attempt to
    /// connect has failed, or it has been suspected for [`DOWN_AFTER`].
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        let peer = self.peer(node);
        let since = *peer.down_since.lock();
        since.is_some_and(|since| since.elapsed() >= DOWN_AFTER)
            || peer.connected().is_none() && (peer.is_lost() || self.failed(&peer).is_some())
    }

    /// Notes that `node` has refused a hint because it has no room.
    pub(crate) fn hints_full(&self, node: NodeId) {
        *self.peer(node).hints_full.lock() = Some(Instant::now());
    }

    /// Whether hints may be sent to `node`.
    pub(crate) fn takes_hints(&self, node: NodeId) -> bool {
        let full = *self.peer(node).hints_full.lock();
        full.is_none_or(|at| at.elapsed() >= HINTS_FULL_FOR)
    }

    /// The usual duration of a read at `node`, without its distance.
    pub(crate) fn read_latency(&self, node: NodeId) -> Duration {
        let peer = self.peer(node);
        peer.read_latency.get().saturating_sub(peer.distance())
    }

    /// The usual duration of a write at `node`, and at least its distance.
    pub(crate) fn write_latency(&self, node: NodeId) -> Duration {
        let peer = self.peer(node);
        peer.write_latency.get().max(peer.distance())
    }

    /// Whether the latest call to `node` got no answer, or the node is silent or falters.
    pub(crate) fn is_failing(&self, node: NodeId) -> bool {
        let peer = self.peer(node);
        peer.failing.load(Ordering::Relaxed)
            || peer.connected().is_some_and(|it| it.liveness() >= Liveness::Faltering)
    }

    /// Sorts `nodes`: reachable ones before the others, then those that have answered the latest
    /// call before the others, then by the duration of their reads, or their distance if greater.
    pub(crate) fn sort_by_latency(&self, nodes: &mut [NodeId]) {
        nodes.sort_by_cached_key(|&node| {
            let peer = self.peer(node);
            let latency = peer.read_latency.get().max(peer.distance());
            (!self.reaches(&peer), peer.failing.load(Ordering::Relaxed), latency)
        });
    }

    /// The status of `node`, as this node sees it.
    pub(crate) fn status(&self, node: NodeId) -> PeerStatus {
        let peer = self.peer(node);
        let connection = peer.connected();
        let Opinion { suspected, phi, silent, load, level } = self.gossip.opinion(node);
        let info = self.cluster.addresses.get(&node);
        let state = peer.state();
        PeerStatus {
            id: node,
            connected: connection.is_some(),
            rtt_us: connection.map_or(0, |connection| connection.rtt().as_micros() as u64),
            last_error: state.last_error.clone(),
            suspected,
            phi_milli: (phi * 1000.0) as u64,
            silent_ms: silent.map(|silent| silent.as_millis() as u64),
            boot: info.as_ref().map_or(0, |info| info.boot),
            address: info.as_ref().map_or_else(String::new, |info| info.address.clone()),
            version: info.map_or_else(String::new, |info| info.version),
            load,
            level,
            certificate_expired: state.certificate_expired,
        }
    }
}
