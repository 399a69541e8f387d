//! When a fallback may stand in for a home replica that has not answered.
//!
//! Invariant: it does so only if that replica is silent, refuses or hangs. Suppose that it stood in
//! for a slow one: `a` and `b` acknowledge a delete, and `c` has yet to store it. A get counts `c`
//! and a fallback, because `a` and `b` read slowly, and returns the deleted value.

use std::time::Duration;

use dynkv_net::slack::slack;
use dynkv_ring::NodeId;

use crate::{
    coordinator::{quorum::Verdict, read::Read},
    core::Core,
    replica::HANGS_AFTER,
};

/// How often a request that waits for a home replica looks whether it has fallen silent.
pub(super) const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// A read waits at least this long for a silent home replica, which may only have paused.
pub(super) const FALLBACK_DELAY: Duration = Duration::from_millis(70);

/// Whether `home` is silent, or has left a request unanswered for so long that it hangs.
pub(super) fn is_silent_or_hangs(core: &Core, home: NodeId, waited: Duration) -> bool {
    waited >= HANGS_AFTER + slack() || home != core.cluster.me.id && core.peers.is_silent(home)
}

impl Read<'_> {
    /// What the read does if it has met its quorum only with fallbacks or empty disks. `None` if
    /// no further home replica can answer.
    pub(super) fn verdict_of_slow_homes(&self) -> Option<Verdict> {
        if self.witnesses() >= self.need.replicas.into() {
            return None;
        }
        if self.unasked.iter().any(|home| !self.is_down(home)) {
            return Some(Verdict::Missed);
        }
        self.awaits_slow_home().then_some(Verdict::Waiting)
    }

    /// Whether a home replica that was asked is merely slow.
    pub(super) fn awaits_slow_home(&self) -> bool {
        let waited = self.begun.elapsed();
        let is_slow = |home: &NodeId| {
            let is_gone = is_silent_or_hangs(self.core, *home, waited) && waited >= FALLBACK_DELAY;
            !is_gone && !self.is_down(home)
        };
        let homes = self.quorum.outstanding().filter(|contact| contact.node == contact.slot);
        // Not `any`, so that all of them are probed.
        homes.map(|contact| contact.node).filter(is_slow).count() > 0
    }
}
