//! How long messages wait for busy processors.

use std::time::Duration;

use dynkv_ring::NodeId;
use parking_lot::Mutex;

use crate::peers::table::Peers;

/// The delay of the latest answer from each of the last few peers, the newest last.
#[derive(Default)]
pub(super) struct Lag(Mutex<Vec<(NodeId, Duration)>>);

const PEERS: usize = 4;

impl Peers {
    /// Notes that `node` has answered a gossip message after the time `took`.
    pub(crate) fn note_lag(&self, node: NodeId, took: Duration) {
        let peer = self.peer(node);
        // A busy peer can seem far, too, but gets no wide connection.
        let distance = if peer.state().is_wide { peer.distance() } else { Duration::ZERO };
        let mut delays = self.lag.0.lock();
        delays.retain(|(other, _)| *other != node);
        if delays.len() == PEERS {
            delays.remove(0);
        }
        delays.push((node, took.saturating_sub(distance)));
    }

    /// The shortest recent delay, so that one slow peer does not count. Zero in a small cluster,
    /// whose gossip and handshakes overload no machine.
    pub(crate) fn lag(&self) -> Duration {
        let least = self.lag.0.lock().iter().map(|(_, delay)| *delay).min();
        least.filter(|_| self.cluster.view().is_large()).unwrap_or_default()
    }
}
