//! The records that gets have read often, or only their digests.
//!
//! Invariant: an entry is that of the committed record. A change removes the entry when it begins,
//! and a read that overlaps a change adds none. Otherwise a get could read the old record from the
//! store, and add it after the commit of the new one.

use bytes::Bytes;
use dynkv_proto::Digest;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use quick_cache::{
    Weighter,
    unsync::{self, DefaultLifecycle},
};
use xxhash_rust::xxh3::xxh3_64;

/// The size for nodes that set none, because their store is in memory or simulated.
const DEFAULT_BYTES: u64 = 1024 * 1024;

/// The memory of an entry besides its key and state, with the spare room of the tables.
const ENTRY_BYTES: usize = 256;

/// For larger states, a lookup in the store is cheaper than the copy.
const STATE_BYTES_MAX: usize = 16 * 1024;

/// Keys share this many counters of changes.
const GROUPS: usize = 4096;

pub struct Cache(Mutex<Inner>);

struct Inner {
    entries: unsync::Cache<Box<[u8]>, Entry, ByMemory, RandomState>,
    changes: Vec<Changes>,
    /// The hashes of keys that were offered lately. A full cache takes a key only the second time,
    /// so that keys which are read once cost no copy and no eviction.
    offered: Vec<u64>,
}

impl Inner {
    fn new(bytes: u64, changes: Vec<Changes>) -> Inner {
        let count = (bytes / 2048).max(1) as usize;
        let entries = unsync::Cache::with(
            bytes,
            ByMemory,
            RandomState::default(),
            DefaultLifecycle::default(),
        );
        Inner { entries, changes, offered: vec![0; count] }
    }

    /// Returns whether the key was offered before.
    fn offer(&mut self, key: &[u8]) -> bool {
        let hash = xxh3_64(key);
        let at = hash as usize % self.offered.len();
        std::mem::replace(&mut self.offered[at], hash) == hash
    }

    /// The next read of the key brings it back, also into a full cache.
    fn remove(&mut self, key: &[u8]) {
        if self.entries.remove(key).is_some() {
            self.offer(key);
        }
    }
}

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) digest: Digest,
    pub(super) state: Option<Bytes>,
}

/// The changes of a group of keys.
#[derive(Clone, Copy, Default)]
struct Changes {
    begun: u64,
    ended: u64,
}

/// The number of changes that had ended before a read of the store.
#[derive(Clone, Copy)]
pub(super) struct Before(u64);

#[derive(Clone)]
struct ByMemory;

impl Weighter<Box<[u8]>, Entry> for ByMemory {
    fn weight(&self, key: &Box<[u8]>, entry: &Entry) -> u64 {
        (ENTRY_BYTES + key.len() + entry.state.as_ref().map_or(0, Bytes::len)) as u64
    }
}

fn group_of(key: &[u8]) -> usize {
    xxh3_64(key) as usize % GROUPS
}

impl Cache {
    pub(super) fn new() -> Cache {
        let changes = vec![Changes::default(); GROUPS];
        Cache(Mutex::new(Inner::new(DEFAULT_BYTES, changes)))
    }

    pub fn resize(&self, bytes: u64) {
        let mut inner = self.0.lock();
        *inner = Inner::new(bytes, std::mem::take(&mut inner.changes));
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Entry> {
        self.0.lock().entries.get(key).cloned()
    }

    pub(super) fn before_read(&self, key: &[u8]) -> Before {
        Before(self.0.lock().changes[group_of(key)].ended)
    }

    /// Adds what was read from the store, unless a change may have replaced it.
    pub(super) fn add(&self, key: &[u8], before: Before, digest: Digest, state: Option<&[u8]>) {
        let state = state.filter(|it| it.len() <= STATE_BYTES_MAX);
        let bytes = (ENTRY_BYTES + key.len() + state.map_or(0, <[u8]>::len)) as u64;
        let mut inner = self.0.lock();
        let is_current = inner.changes[group_of(key)].begun == before.0;
        let has_room = inner.entries.weight() + bytes <= inner.entries.capacity();
        if is_current && (has_room || inner.offer(key)) {
            // Copied, because the bytes from the store keep a whole block in memory.
            let state = state.map(Bytes::copy_from_slice);
            inner.entries.insert(key.into(), Entry { digest, state });
        }
    }

    /// Makes the next read use the store. A write is decided on the stored record, so its read must
    /// notice if the disk has lost that.
    pub fn evict(&self, key: &[u8]) {
        self.0.lock().remove(key);
    }

    pub(super) fn begin_change(&self, key: &[u8]) {
        let mut inner = self.0.lock();
        inner.changes[group_of(key)].begun += 1;
        inner.remove(key);
    }

    /// The change is committed. After any other outcome, its group of keys is no longer cached.
    pub(super) fn end_change(&self, key: &[u8]) {
        let changes = &mut self.0.lock().changes[group_of(key)];
        changes.ended += 1;
        debug_assert!(changes.ended <= changes.begun, "a change ends that has not begun");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each bit of `order` tells whether the next step is that of the get, or that of the change.
    #[test]
    fn no_order_of_a_get_and_a_change_leaves_the_old_record() {
        let mut cached = 0;
        for order in (0..64_u8).filter(|order| order.count_ones() == 3) {
            let (cache, mut steps) = (Cache::new(), [0, 0]);
            let (mut stored, mut read, mut before) = (Digest(1), Digest(0), Before(0));
            for who in (0..6).map(|bit| usize::from(order >> bit & 1)) {
                match (who, steps[who]) {
                    (0, 0) => before = cache.before_read(b"k"),
                    (0, 1) => read = stored,
                    (0, _) => cache.add(b"k", before, read, None),
                    (_, 0) => cache.begin_change(b"k"),
                    (_, 1) => stored = Digest(2),
                    _ => cache.end_change(b"k"),
                }
                steps[who] += 1;
                assert!(cache.get(b"k").is_none_or(|it| it.digest == stored), "{order:06b}");
            }
            cached += usize::from(cache.get(b"k").is_some());
        }
        assert_eq!(cached, 1);
    }

    #[test]
    fn full_cache_takes_a_key_the_second_time() {
        let cache = Cache::new();
        let add = |key: u32| {
            cache.add(&key.to_be_bytes(), Before(0), Digest(1), Some(&[0; 1000]));
            cache.get(&key.to_be_bytes()).is_some()
        };
        let refused = (0..1000).find(|key| !add(*key)).unwrap();
        assert!(refused > 800 && add(refused));
    }

    #[test]
    fn entries_stay_within_the_size() {
        for (bytes, expected) in [(0, 0..=0), (100_000, 70..=80)] {
            let (cache, keys) = (Cache::new(), || (0..1000_u32).map(u32::to_be_bytes));
            cache.resize(bytes);
            keys().for_each(|key| cache.add(&key, Before(0), Digest(1), Some(&[0; 1000])));
            assert!(expected.contains(&keys().filter_map(|key| cache.get(&key)).count()));
        }
    }
}
