//! Decides when to dial which peer.
//!
//! If all nodes of a large cluster dial each other at once, the handshakes share the processors,
//! time out together, and begin again. So they wait in a queue for one of a few places. One task
//! runs them all, so that a handshake continues when a call stops waiting for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use dynkv_gossip::Digest;
use dynkv_ring::{NodeId, PartitionId};
use futures_util::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use crate::peers::{peer::Peer, table::Peers};

/// The handshakes that a node runs at once.
const PLACES: usize = 4;

/// A handshake continues without its place after this time, because the peer may be dead.
const PLACE_HELD_MIN: Duration = Duration::from_millis(250);

/// The same before the first handshake has shown how busy the machines are.
const PLACE_HELD_FIRST: Duration = Duration::from_secs(1);

/// While handshakes take this long, there is only one place.
const SLOW: Duration = Duration::from_millis(500);

/// How long the duration of a handshake predicts that of the next ones.
const REMEMBERED: Duration = Duration::from_secs(5);

/// The pause after a failed attempt to connect. Calls fail at once until an attempt succeeds.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The order of waiting handshakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The handshake begins at once, and takes no place.
    Now,
    /// The peer is a replica of a partition that this node holds.
    Fellow,
    Other,
    /// The latest attempt failed at this time.
    Retry(Instant),
}

#[derive(Default)]
pub(super) struct Dials {
    queue: Mutex<Queue>,
    added: Notify,
}

#[derive(Default)]
struct Queue {
    waiting: BTreeMap<NodeId, Dial>,
    running: BTreeMap<NodeId, (Dial, Instant)>,
    /// The end and the duration of the latest successful handshake.
    latest: Option<(Instant, Duration)>,
    /// See [`Peers::lag`].
    lag: Duration,
}

#[derive(Clone, Copy)]
struct Dial {
    rank: Rank,
    /// The hash of the peer's host.
    host: u128,
    /// Orders equal ranks differently on each node, so that not all nodes dial the same peer.
    order: u128,
}

impl Queue {
    /// How long a handshake with a living peer probably takes.
    fn expected(&self, now: Instant) -> Duration {
        let latest = self.latest.filter(|(at, _)| now - *at < REMEMBERED);
        latest.map_or(Duration::ZERO, |(_, took)| took).max(4 * self.lag)
    }

    /// The times at which the occupied places become free at the latest.
    fn places(&self, now: Instant) -> impl Iterator<Item = Instant> {
        let least = if self.latest.is_some() { PLACE_HELD_MIN } else { PLACE_HELD_FIRST };
        let held = least.max(4 * self.expected(now));
        let placed = self.running.values().filter(|(dial, _)| dial.rank != Rank::Now);
        placed.map(move |(_, begun)| *begun + held).filter(move |until| *until > now)
    }

    /// Begins the next handshake. Hosts with fewer running handshakes come first, so that a silent
    /// host does not collect all places.
    fn begin(&mut self, now: Instant) -> Option<NodeId> {
        let places = if self.expected(now) < SLOW { PLACES } else { 1 };
        let has_place = self.places(now).count() < places;
        let hosts: Vec<u128> = self.running.values().map(|(dial, _)| dial.host).collect();
        let ready = self.waiting.iter().filter(|(_, dial)| has_place || dial.rank == Rank::Now);
        let (&node, &dial) = ready.min_by_key(|(_, dial)| {
            (hosts.iter().filter(|host| **host == dial.host).count(), dial.rank, dial.order)
        })?;
        self.waiting.remove(&node);
        self.running.insert(node, (dial, now));
        Some(node)
    }

    fn end(&mut self, node: NodeId, has_connected: bool, now: Instant) {
        if let Some((_, begun)) = self.running.remove(&node).filter(|_| has_connected) {
            self.latest = Some((now, now - begun));
        }
    }
}

impl Peers {
    /// Runs the handshakes until the node stops, and reports each new connection.
    pub(crate) async fn run_dials(&self, connected: impl Fn(NodeId)) {
        let Dials { queue, added } = &self.dials;
        let attempt = |peer: Arc<Peer>| async move {
            (peer.connected().is_none() && self.connect_now(&peer).await, peer)
        };
        let mut attempts = FuturesUnordered::new();
        loop {
            let now = Instant::now();
            queue.lock().lag = self.lag();
            let begun = std::iter::from_fn(|| queue.lock().begin(now));
            attempts.extend(begun.map(|node| attempt(self.peer(node))));
            self.metrics.dials_waiting.set(queue.lock().waiting.len() as i64);
            let free_at = queue.lock().places(now).min();
            tokio::select! {
                biased;
                Some((has_connected, peer)) = attempts.next() => {
                    queue.lock().end(peer.id, has_connected, Instant::now());
                    peer.attempted.notify_waiters();
                    if has_connected {
                        connected(peer.id);
                    }
                }
                () = added.notified() => {}
                () = sleep_until(free_at.unwrap_or(now)), if free_at.is_some() => {}
            }
        }
    }

    /// Queues a handshake with `node`, or advances the waiting one to `rank`.
    pub(super) fn queue_dial(&self, node: NodeId, rank: Rank) {
        let rank = if self.cluster.view().is_large() { rank } else { Rank::Now };
        let mut queue = self.dials.queue.lock();
        let is_queued = queue.waiting.get(&node).is_some_and(|dial| dial.rank <= rank);
        if !is_queued && !queue.running.contains_key(&node) {
            let order = Digest::of(&(self.cluster.me.id, node)).as_u128();
            queue.waiting.insert(node, Dial { rank, host: self.host_of(node), order });
            self.dials.added.notify_one();
        }
    }

    /// Queues the handshakes that are due with the members that are not connected.
    ///
    /// The nodes of one host that gossip takes for dead are dialled in turns. A node that starts or
    /// denies its death needs no turn. So after one node of a host has answered, gossip brings back
    /// the others.
    pub(crate) fn reconnect(&self, missing: &[NodeId]) {
        let mut fellows = None;
        let mut dead = BTreeMap::<u128, Vec<(Instant, NodeId)>>::new();
        for &node in missing {
            match self.failed_since(&self.peer(node)) {
                None if fellows.get_or_insert_with(|| self.fellows()).contains(&node) => {
                    self.queue_dial(node, Rank::Fellow);
                }
                None => self.queue_dial(node, Rank::Other),
                Some(at) if self.cluster.view().is_large() && self.gossip.is_down(node) => {
                    dead.entry(self.host_of(node)).or_default().push((at, node));
                }
                Some(at) if at.elapsed() >= RETRY_AFTER => self.queue_dial(node, Rank::Retry(at)),
                Some(_) => {}
            }
        }
        for failures in dead.values() {
            // A node has the oldest failure, and so keeps the turn, until its handshake ends.
            if let Some((_, node)) = failures.iter().min()
                && failures.iter().all(|(at, _)| at.elapsed() >= RETRY_AFTER)
            {
                self.queue_dial(*node, Rank::Now);
            }
        }
    }

    /// The peers whose first handshake has not ended. Their silence says nothing about them.
    pub(crate) fn untried(&self) -> BTreeSet<NodeId> {
        let queue = self.dials.queue.lock();
        let running = queue.running.iter().map(|(node, (dial, _))| (node, dial));
        (queue.waiting.iter().chain(running))
            .filter(|(_, dial)| matches!(dial.rank, Rank::Fellow | Rank::Other))
            .map(|(node, _)| *node)
            .collect()
    }

    fn host_of(&self, node: NodeId) -> u128 {
        let view = self.cluster.view();
        let host = view.membership.member(&node).and_then(|state| state.member.host_name());
        Digest::of(&host.ok_or(node)).as_u128()
    }

    fn fellows(&self) -> BTreeSet<NodeId> {
        let partitions = &self.cluster.partitions;
        let homes = |partition| partitions.members(PartitionId(partition)).homes.to_vec();
        partitions.held().into_iter().flat_map(homes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u128) -> NodeId {
        format!("n{number}").parse().expect("a good id")
    }

    /// The nodes n0, n1 and so on wait, with these hosts and ranks.
    fn queue(dials: impl IntoIterator<Item = (u128, Rank)>) -> Queue {
        let dial = |(order, (host, rank))| (id(order), Dial { rank, host, order });
        Queue { waiting: (0..).zip(dials).map(dial).collect(), ..Queue::default() }
    }

    fn begun(queue: &mut Queue, now: Instant) -> Vec<NodeId> {
        std::iter::from_fn(|| queue.begin(now)).collect()
    }

    #[test]
    fn fellows_come_first_and_retries_last() {
        use Rank::*;
        let now = Instant::now();
        let mut queue = queue((0..).zip([Retry(now), Other, Other, Other, Fellow, Fellow, Now]));
        assert_eq!(begun(&mut queue, now), [6, 4, 5, 1, 2].map(id));
        assert_eq!(begun(&mut queue, now + PLACE_HELD_FIRST), [3, 0].map(id));
    }

    #[test]
    fn slow_handshakes_run_one_at_a_time() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut queue = queue([(0, Rank::Other); 20]);
        assert_eq!(begun(&mut queue, start).len(), PLACES);
        (0..4).for_each(|number| queue.end(id(number), true, start + second));
        assert_eq!(begun(&mut queue, start + second).len(), 1);
        assert!(begun(&mut queue, start + 2 * second).is_empty());
        assert_eq!(begun(&mut queue, start + second + REMEMBERED).len(), PLACES);
    }
}
