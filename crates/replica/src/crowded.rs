//! The keys for which garbage collection should not wait for its next pass.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Limit for the crowded keys noted. Their next write notes the others again.
const NOTED_MAX: usize = 256;

/// Keys whose old changes or marks need a round.
#[derive(Default)]
pub struct Crowded {
    records: Mutex<BTreeSet<Bytes>>,
    /// Notified of each new one.
    pub wake: Notify,
}

impl Crowded {
    pub(super) fn note(&self, record: &Bytes) {
        let mut records = self.records.lock();
        if records.len() < NOTED_MAX && records.insert(record.clone()) {
            self.wake.notify_one();
        }
    }

    pub fn take(&self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.records.lock())
    }
}
