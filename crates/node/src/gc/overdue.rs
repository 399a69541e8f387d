//! How long garbage has waited beyond its time, and why.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use dynkv_proto::{Overdue, OverdueCause};
use parking_lot::Mutex;

use crate::gc::rounds::Outcome;

/// Garbage that is more overdue has not merely waited for the next pass.
pub(super) const USUAL_MS_MAX: u64 = 15 * 60 * 1000;

/// The findings of the latest searches.
#[derive(Default)]
pub(super) struct Delays {
    /// For each partition, how overdue its oldest garbage was, and what has hindered its rounds. A
    /// round may have removed that garbage since: only the next search shows it.
    found: Mutex<BTreeMap<u32, (u64, OverdueCause)>>,
    /// See [`Outcome::clock_lag_ms`].
    clock_lag_ms: AtomicU64,
}

impl Delays {
    /// Notes what a search has found so far. Only a `whole` search can lower the number.
    pub(super) fn note(&self, partition: u32, overdue_ms: u64, is_whole: bool) {
        let mut found = self.found.lock();
        let (before_ms, cause) = found.remove(&partition).unwrap_or_default();
        let overdue_ms = if is_whole { overdue_ms } else { overdue_ms.max(before_ms) };
        let is_mended = is_whole && overdue_ms <= USUAL_MS_MAX;
        let cause = if is_mended { OverdueCause::Backlog } else { cause };
        if overdue_ms > 0 {
            found.insert(partition, (overdue_ms, cause));
        }
    }

    /// Forgets the partitions whose rounds this node no longer issues.
    pub(super) fn retain(&self, issued: &[u32]) {
        self.found.lock().retain(|partition, _| issued.binary_search(partition).is_ok());
    }

    pub(super) fn note_outcome(&self, outcome: Outcome) {
        self.set_clock_lag_ms(outcome.clock_lag_ms);
        let mut found = self.found.lock();
        for (partition, cause) in outcome.hindered {
            found.entry(partition).and_modify(|found| found.1 = cause);
        }
    }

    pub(super) fn clock_lag_ms(&self) -> u64 {
        self.clock_lag_ms.load(Relaxed)
    }

    pub(super) fn set_clock_lag_ms(&self, lag_ms: u64) {
        self.clock_lag_ms.store(lag_ms, Relaxed);
    }

    /// `None` if the searches have found no garbage whose time has come.
    pub(super) fn longest(&self) -> Option<Overdue> {
        let (overdue_ms, cause) = *self.found.lock().values().max_by_key(|(ms, _)| *ms)?;
        let cause = if self.clock_lag_ms() > 0 { OverdueCause::Clock } else { cause };
        Some(Overdue::new(overdue_ms, cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_stays_with_the_oldest_garbage() {
        let (delays, long) = (Delays::default(), USUAL_MS_MAX + 1);
        let outcome = |hindered: &[_]| Outcome { hindered: hindered.to_vec(), clock_lag_ms: 0 };
        delays.note(1, long, true);
        delays.note(2, 5, true);
        delays.note_outcome(outcome(&[(1, OverdueCause::Difference), (2, OverdueCause::Refusal)]));
        delays.note_outcome(outcome(&[]));
        for (overdue_ms, is_whole) in [(0, false), (long, true)] {
            delays.note(1, overdue_ms, is_whole);
            assert_eq!(delays.longest(), Some(Overdue::new(long, OverdueCause::Difference)));
        }
        delays.note(1, 9, true);
        assert_eq!(delays.longest(), Some(Overdue::new(9, OverdueCause::Backlog)));
    }
}
