//! How long garbage has waited beyond its time, and why.

use std::collections::BTreeMap;

use dynkv_proto::{Overdue, OverdueCause};
use parking_lot::Mutex;

/// The findings of the latest searches.
#[derive(Default)]
pub(super) struct Delays {
    /// For each partition, how overdue its oldest garbage was. A round may have removed it since:
    /// only the next search shows that.
    found_ms: Mutex<BTreeMap<u32, u64>>,
    /// The outcome of the latest batch.
    cause: Mutex<OverdueCause>,
}

impl Delays {
    /// Notes what a search has found so far. Only a `whole` search can lower the number.
    pub(super) fn note(&self, partition: u32, overdue_ms: u64, is_whole: bool) {
        let mut found_ms = self.found_ms.lock();
        let before = found_ms.remove(&partition).filter(|_| !is_whole).unwrap_or(0);
        found_ms.extend(Some((partition, overdue_ms.max(before))).filter(|(_, ms)| *ms > 0));
    }

    /// Forgets the partitions whose rounds this node no longer issues.
    pub(super) fn retain(&self, issued: &[u32]) {
        self.found_ms.lock().retain(|partition, _| issued.binary_search(partition).is_ok());
    }

    pub(super) fn note_cause(&self, cause: OverdueCause) {
        *self.cause.lock() = cause;
    }

    /// `None` if the searches have found no garbage whose time has come.
    pub(super) fn longest(&self, is_paused: bool) -> Option<Overdue> {
        let overdue_ms = *self.found_ms.lock().values().max()?;
        let cause = if is_paused { OverdueCause::Member } else { *self.cause.lock() };
        Some(Overdue::new(overdue_ms, cause))
    }
}
