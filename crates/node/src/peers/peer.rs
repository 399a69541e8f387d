//! One peer: its connection, and how it has answered lately.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use dynkv_net::Connection;
use dynkv_proto::kinds;
use dynkv_ring::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

/// One other node.
pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) state: Mutex<PeerState>,
    /// Notified when an attempt to connect has ended.
    pub(super) attempted: Notify,
    /// The usual duration of an answered read.
    pub(super) read_latency: UsualLatency,
    /// The same for writes. They take longer, above all those of large values.
    pub(super) write_latency: UsualLatency,
    /// See [`Peer::distance`].
    pub(super) distance_us: AtomicU64,
    /// When it last refused a hint because it had no room.
    pub(super) hints_full: Mutex<Option<Instant>>,
    /// Since when it is down; `None` if it is up, or was never up.
    pub(super) down_since: Mutex<Option<Instant>>,
    /// When it last answered, in microseconds of the gossip's time.
    pub(super) answered_us: AtomicU64,
    /// Whether a call has failed since it last answered.
    pub(super) failing: AtomicBool,
    /// Whether the failure detector suspects it, at the last review.
    pub(super) suspected: AtomicBool,
    /// Whether it was up at the last review.
    pub(super) up: AtomicBool,
}

#[derive(Default)]
pub(super) struct PeerState {
    pub(super) connection: Option<Connection>,
    /// Whether the connection has large windows.
    pub(super) is_wide: bool,
    /// When the latest attempt to change that began.
    pub(super) resized_at: Option<Instant>,
    /// The known address of the node when the connection was made; `None` if it was reached
    /// through a seed before its address was known.
    pub(super) address: Option<String>,
    /// The time and the address of the latest attempt to connect, if it failed.
    pub(super) failed: Option<(Instant, String)>,
    pub(super) last_error: String,
    /// Whether its certificate had expired at the latest attempt to connect.
    pub(super) certificate_expired: bool,
    /// A description, if the node belongs to another founding.
    pub(super) other_founding: Option<String>,
    /// The generation and the restored set of the node, if they separate it from this one.
    pub(super) other_past: Option<(u16, Option<u64>)>,
}

impl Peer {
    pub(super) fn state(&self) -> MutexGuard<'_, PeerState> {
        self.state.lock()
    }

    pub(super) fn connected(&self) -> Option<Connection> {
        self.state().connection.as_ref().filter(|connection| !connection.is_closed()).cloned()
    }

    pub(super) fn is_up(&self) -> bool {
        self.connected().is_some() && !self.suspected.load(Ordering::Relaxed)
    }

    /// Whether it had a connection that is lost now.
    pub(super) fn is_lost(&self) -> bool {
        self.state().connection.as_ref().is_some_and(Connection::is_closed)
    }

    /// Adjusts the usual duration of reads or writes by an answer that took `sample`.
    pub(super) fn observe_latency(&self, kind: u16, sample: Duration, now: Instant) {
        match kind {
            kinds::PUT | kinds::REPLICA_PUT | kinds::PROMISED_PUT => {
                self.write_latency.observe(sample, now);
            }
            _ => self.read_latency.observe(sample, now),
        }
    }
}

/// How often an answer counts. A node that was blocked for a moment gives many answers at once, all
/// of them slow. Together they count as one.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);

/// The usual duration of a node's answers: near the median, because each answer that counts changes
/// it by one eighth, however slow it was.
#[derive(Default)]
pub(super) struct UsualLatency(Mutex<Option<(Duration, Instant)>>);

impl UsualLatency {
    /// Zero before the first answer.
    pub(super) fn get(&self) -> Duration {
        self.state().map_or(Duration::ZERO, |(usual, _)| usual)
    }

    fn observe(&self, sample: Duration, now: Instant) {
        let mut state = self.state();
        let usual = match *state {
            Some((_, at)) if now.saturating_duration_since(at) < SAMPLE_PERIOD => return,
            Some((usual, _)) if sample > usual => usual + usual / 8,
            Some((usual, _)) => usual - usual / 8,
            None => sample,
        };
        *state = Some((usual.max(Duration::from_micros(1)), now));
    }

    fn state(&self) -> MutexGuard<'_, Option<(Duration, Instant)>> {
        // Each change is one assignment.
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The usual latency after `answers`, of which each took the first number of milliseconds, and
    /// came so many milliseconds after the one before.
    fn after(answers: impl IntoIterator<Item = (u32, u32)>) -> Duration {
        let (usual, mut now) = (UsualLatency::default(), Instant::now());
        for (took, pause) in answers {
            now += pause * MS;
            usual.observe(took * MS, now);
        }
        usual.get()
    }

    #[test]
    fn usual_latency_ignores_rare_slow_answers_and_follows_all() {
        let one_in_ten_is_slow = (0..300).map(|n| (if n % 10 == 0 { 200 } else { 4 }, 10));
        assert!((3 * MS..6 * MS).contains(&after(one_in_ten_is_slow)));
        let becomes_slow = (0..300).map(|n| (if n < 100 { 1 } else { 50 }, 10));
        assert!((40 * MS..60 * MS).contains(&after(becomes_slow)));
        let becomes_fast = (0..300).map(|n| (if n < 100 { 50 } else { 1 }, 10));
        assert!(after(becomes_fast) < 2 * MS);
    }

    #[test]
    fn answers_of_a_node_that_was_blocked_count_once() {
        let many_at_once = (0..300).map(|n| if n < 100 { (1, 10) } else { (200, 0) });
        assert!(after(many_at_once) < 2 * MS);
    }
}
