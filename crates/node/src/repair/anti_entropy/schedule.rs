//! The times of the next comparisons with each peer.

use std::{collections::BTreeMap, time::Duration};

use dynkv_replica::env::Env;
use dynkv_ring::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

/// The shortest time between two comparisons of a pair of nodes, plus or minus a second.
pub(super) const PERIOD: Duration = Duration::from_secs(5);

/// The time grows with the number of peers, up to a limit. So an idle node of a large cluster
/// compares hardly more often than that of a small one.
const PERIOD_PER_PEER: Duration = Duration::from_millis(625);
const PERIOD_MAX: Duration = Duration::from_secs(30);

const JITTER_MS: u64 = 2000;

/// The times of the next and of the latest comparison with each peer.
pub(super) struct Schedule {
    due: Mutex<BTreeMap<NodeId, Instant>>,
    /// When the latest complete comparison ended.
    completed: Mutex<BTreeMap<NodeId, Instant>>,
    created: Instant,
    period: Mutex<Duration>,
    /// Wakes the loop when all comparisons were made due.
    wake: Notify,
}

impl Schedule {
    pub(super) fn new() -> Schedule {
        Schedule {
            due: Mutex::default(),
            completed: Mutex::default(),
            created: Instant::now(),
            period: Mutex::new(PERIOD),
            wake: Notify::new(),
        }
    }

    fn due(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        // Each change is a single insertion or removal: a panic leaves no partial one.
        self.due.lock()
    }

    /// Adapts the period to the number of peers with shared partitions.
    pub(super) fn set_peers(&self, peers: usize) {
        *self.period.lock() = (PERIOD_PER_PEER * peers as u32).clamp(PERIOD, PERIOD_MAX);
    }

    /// When the next comparison with `peer` is due; `None`: now.
    pub(super) fn due_at(&self, peer: &NodeId) -> Option<Instant> {
        self.due().get(peer).copied()
    }

    /// Makes the comparisons with all peers due.
    pub(super) fn compare_now(&self) {
        self.due().clear();
        self.wake.notify_one();
    }

    /// Waits for [`Schedule::compare_now`].
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Records that a comparison with `peer` has begun on either side: the next one is due a period
    /// later.
    pub(super) fn compared(&self, peer: NodeId, env: &Env) {
        let period = *self.period.lock();
        self.delay(peer, period, env);
    }

    /// Records that a comparison with `peer` has reached its end, on either side.
    pub(super) fn completed(&self, peer: NodeId) {
        self.completed_at().insert(peer, Instant::now());
    }

    /// The time since the latest complete comparison with that of the `peers` for which it is
    /// longest ago. Without a comparison it counts from the start of the node.
    pub(super) fn oldest<'a>(&self, peers: impl Iterator<Item = &'a NodeId>) -> Option<Duration> {
        let completed = self.completed_at();
        peers.map(|peer| completed.get(peer).unwrap_or(&self.created).elapsed()).max()
    }

    fn completed_at(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.completed.lock()
    }

    /// Lets `peer` begin the next comparison, by waiting for two periods.
    pub(super) fn leave_to(&self, peer: NodeId, env: &Env) {
        let period = *self.period.lock();
        self.delay(peer, 2 * period, env);
    }

    fn delay(&self, peer: NodeId, period: Duration, env: &Env) {
        let jitter = Duration::from_millis(env.random() % JITTER_MS);
        self.due()
            .insert(peer, Instant::now() + period - Duration::from_millis(JITTER_MS / 2) + jitter);
    }
}
