//! How hard a pass works: within its share of the time, or at the rate of the clients' deletes.
//!
//! A backlog alone is no reason to hurry, because it shrinks anyway. Only keys that die while the
//! pass runs count as its *debt*.

use std::time::Duration;

use crate::{cluster::View, core::Core, gc::answer::KEYS_MAX};

/// Limit for the batches in progress.
const BATCHES_MAX: usize = 16;

/// A further batch overlaps for each such time in the round trip to the farthest member.
const TRAVEL_PER_BATCH: Duration = Duration::from_millis(15);

/// Overlapping batches begin this far apart, so that members do not get them as one burst. A batch
/// takes four round trips, so this is about the time of a batch divided by their number.
const GAP: Duration = Duration::from_millis(50);

/// A pass hurries from this debt on, and runs one more batch for each multiple of it.
const DEBT_PER_BATCH: usize = 1024;

/// The keys that a pass has yet to remove, to gain on the writers.
pub(super) struct Debt {
    /// The counts of this node at the latest update.
    doomed: u64,
    removed: u64,
    keys: u64,
}

/// The present effort of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Urgency {
    /// Whether dense garbage is collected without regard to the share of background work.
    pub(super) hurries: bool,
    /// The batches that may be in progress.
    pub(super) batches: usize,
    /// The keys that a round may have even while clients are active.
    pub(super) keys: usize,
}

impl Debt {
    pub(super) fn new(core: &Core) -> Debt {
        let doomed = core.replica.records.doomed();
        Debt { doomed, removed: core.replica.metrics.tombstones_dropped.get(), keys: 0 }
    }

    /// Adds three keys for each two that clients have doomed, and subtracts the removed ones.
    /// `partitions` is the number of those in the pass.
    pub(super) fn update(&mut self, core: &Core, view: &View, partitions: usize) -> Urgency {
        let now = Debt::new(core);
        let owed = self.keys + (now.doomed * 3 / 2 - self.doomed * 3 / 2);
        *self = Debt { keys: owed.saturating_sub(now.removed - self.removed), ..now };
        let travel = core.peers.travel_time(view.membership.members().map(|it| it.member.id));
        Urgency::of(self.keys as usize, travel, partitions)
    }
}

impl Urgency {
    /// The pause before a batch that overlaps with others.
    pub(super) fn gap(self) -> Duration {
        if self.hurries { Duration::ZERO } else { GAP }
    }

    /// Larger rounds come last, because a member's writes wait while it checks a round. They
    /// come sooner with few partitions, each of which has only one round at a time.
    fn of(debt: usize, travel: Duration, partitions: usize) -> Urgency {
        let for_distance = travel.div_duration_f64(TRAVEL_PER_BATCH) as usize;
        let for_debt = debt / DEBT_PER_BATCH;
        // The debt at which rounds have their full size, as a multiple of that for one batch.
        let full_at = (partitions.min(BATCHES_MAX).pow(2) / 2).max(8);
        Urgency {
            hurries: for_debt > 0,
            batches: (1 + for_distance + for_debt).min(BATCHES_MAX),
            keys: (for_debt * KEYS_MAX / full_at).min(KEYS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effort_grows_with_distance_and_debt() {
        let of = |debt, travel_ms| {
            let it = Urgency::of(debt, Duration::from_millis(travel_ms), 85);
            (it.hurries, it.batches, it.keys)
        };
        assert_eq!(of(1_000, 0), (false, 1, 0));
        assert_eq!(of(0, 120), (false, 9, 0));
        assert_eq!(of(16 * 1024, 0), (true, 16, 64));
        assert_eq!(of(10_000_000, 120), (true, 16, 512));
        assert_eq!(Urgency::of(2 * 1024, Duration::ZERO, 2).keys, 128);
    }
}
