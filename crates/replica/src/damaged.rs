//! The damaged records that are known, until they are healed.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::{Metrics, record::parse_record_key};

/// Limit for the records noted. The scrub will find the others again.
const NOTED_MAX: usize = 10_000;

/// Keys of damaged records.
pub struct Damaged {
    records: Mutex<BTreeSet<Bytes>>,
    metrics: Arc<Metrics>,
    /// Notified of each new damaged record.
    pub wake: Notify,
}

impl Damaged {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Damaged {
        Damaged { records: Mutex::default(), metrics, wake: Notify::new() }
    }

    fn records(&self) -> MutexGuard<'_, BTreeSet<Bytes>> {
        // Only inserts and removals: a panic elsewhere leaves the set whole.
        self.records.lock()
    }

    /// Counts a damaged record and requests its repair.
    pub fn note(&self, record: &Bytes) {
        self.metrics.records_damaged.inc();
        let mut records = self.records();
        if records.len() >= NOTED_MAX || !records.insert(Bytes::copy_from_slice(record)) {
            return;
        }
        self.metrics.records_unhealed.set(records.len() as i64);
        drop(records);
        let (bucket, key) = parse_record_key(record).unwrap_or_default();
        tracing::error!(%bucket, key = %key.escape_ascii(), "a stored record is damaged; it is not served until it is repaired from the other replicas");
        self.wake.notify_one();
    }

    pub fn contains(&self, record: &Bytes) -> bool {
        self.records().contains(record)
    }

    pub fn all(&self) -> Vec<Bytes> {
        self.records().iter().cloned().collect()
    }

    /// Removes a record that is healed, or that this node need not heal.
    pub fn remove(&self, record: &Bytes) {
        let mut records = self.records();
        records.remove(record);
        self.metrics.records_unhealed.set(records.len() as i64);
    }
}
