//! Remembers which parts of the store have expiring values, and from when they are due.
//!
//! Invariant: a part with such a value is noted with a time that is not after the value's expiry,
//! unless a pass has taken the part. That pass deals with the value, or notes the part again. The
//! first pass of a run takes all parts.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The earliest expiry in each part: a partition, or a range of the queue of hints.
pub struct Expiring<P> {
    earliest_ms: Mutex<BTreeMap<P, u64>>,
}

impl<P: Ord + Copy> Expiring<P> {
    pub(crate) fn new() -> Expiring<P> {
        Expiring { earliest_ms: Mutex::default() }
    }

    /// Notes that a value in `part` is due from `at_ms` on. 0 stands for no such value.
    pub fn note(&self, part: P, at_ms: u64) {
        if at_ms > 0 {
            let mut earliest_ms = self.earliest_ms.lock();
            earliest_ms.entry(part).and_modify(|ms| *ms = at_ms.min(*ms)).or_insert(at_ms);
        }
    }

    /// Removes the parts that are due at `cutoff_ms`, and returns them.
    pub fn take_due(&self, cutoff_ms: u64) -> Vec<P> {
        let mut due = Vec::new();
        self.earliest_ms.lock().retain(|part, ms| {
            due.extend((*ms <= cutoff_ms).then_some(*part));
            *ms > cutoff_ms
        });
        due
    }

    /// Forgets parts that no longer exist.
    pub(crate) fn forget(&self, is_gone: impl Fn(&P) -> bool) {
        self.earliest_ms.lock().retain(|part, _| !is_gone(part));
    }
}
