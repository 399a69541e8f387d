//! A map in bounded memory that keeps the entries which were used recently.

use std::{collections::BTreeMap, mem};

use tokio::time::Instant;

use crate::put_ids::RETRY_WINDOW;

/// Limit for the entries of one generation. Two generations take about 6 MB.
const GENERATION_MAX: usize = 20_000;

/// Two generations of entries. When the young one is full or a retry window old, the old one is
/// dropped.
pub(super) struct Recent<K, V> {
    young: (Instant, BTreeMap<K, V>),
    old: (Instant, BTreeMap<K, V>),
}

impl<K: Ord, V: Default> Recent<K, V> {
    pub(super) fn new() -> Recent<K, V> {
        let empty = || (Instant::now(), BTreeMap::new());
        Recent { young: empty(), old: empty() }
    }

    /// The entry of `key`, or a new one.
    pub(super) fn entry(&mut self, key: K) -> &mut V {
        if self.young.1.len() >= GENERATION_MAX || self.young.0.elapsed() >= RETRY_WINDOW {
            self.old = mem::replace(&mut self.young, (Instant::now(), BTreeMap::new()));
        }
        self.young.1.entry(key).or_insert_with_key(|key| self.old.1.remove(key).unwrap_or_default())
    }

    /// Whether all entries of the last retry window are still there.
    pub(super) fn is_complete(&self) -> bool {
        self.old.0.elapsed() >= RETRY_WINDOW
    }
}
