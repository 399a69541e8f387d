//! Counts the bytes of the current records and hints.
//!
//! The engine knows only the sizes of its files, which also contain overwritten and deleted values.
//! So each batch updates a counter, and commits it with its writes.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

use bytes::Bytes;

use crate::{
    Committed, Overlay, Space, StorageError,
    fjall::{engine::Engine, reader::Outlook},
};

/// The key of the counter in [`Space::Meta`].
pub(super) const KEY: &[u8] = b"live-bytes";

/// The bytes of an entry in the digest index, without the record key that it contains. Counted with
/// its record.
const DIGEST_BYTES: u64 = 40;

pub(super) struct LiveBytes {
    bytes: AtomicU64,
    replaced: AtomicU64,
    /// The bytes of hints that were overwritten or deleted since their last full compaction.
    /// `u64::MAX` while that is unknown, as it is after a start.
    stale_hints: AtomicU64,
}

/// The committed data, with the lengths of the values that were read: most writes have read the
/// value that they replace.
pub(super) struct Lengths<'a> {
    engine: &'a Engine,
    outlook: &'a Outlook,
    read: RefCell<[LengthsByKey; Space::ALL.len()]>,
}

type LengthsByKey = BTreeMap<Box<[u8]>, Option<u64>>;

impl LiveBytes {
    pub(super) fn load(engine: &Engine) -> Result<LiveBytes, StorageError> {
        let stored = engine.get(Space::Meta, KEY)?;
        let bytes = stored.and_then(|bytes| bytes.first_chunk().map(|n| u64::from_be_bytes(*n)));
        let bytes = AtomicU64::new(bytes.unwrap_or_else(|| count(engine)));
        Ok(LiveBytes { bytes, replaced: AtomicU64::new(0), stale_hints: AtomicU64::new(u64::MAX) })
    }

    pub(super) fn get(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The bytes that were overwritten or deleted since the store was opened.
    pub(super) fn replaced(&self) -> u64 {
        self.replaced.load(Ordering::Relaxed)
    }

    /// Whether at least `bytes` of the stored hints may be stale. If so, the count begins again,
    /// and the caller must compact them.
    pub(super) fn take_stale_hints(&self, bytes: u64) -> bool {
        let take = |stale| (stale >= bytes).then_some(0);
        self.stale_hints.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Makes the number of stale bytes unknown, because the hints were not compacted after all.
    pub(super) fn forget_stale_hints(&self) {
        self.stale_hints.store(u64::MAX, Ordering::Relaxed);
    }

    pub(super) fn set(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// The number of live bytes after the writes in `overlay`, to which it is added.
    pub(super) fn after(&self, overlay: &mut Overlay, read: &Lengths<'_>) -> u64 {
        let before = self.get();
        let mut after = before;
        for ((space, key), value) in overlay.iter() {
            if is_counted(*space) {
                let new = value.as_ref().map(|value| value.len() as u64);
                after += bytes(*space, key, new);
                let old = bytes(*space, key, read.length(*space, key));
                self.replaced.fetch_add(old, Ordering::Relaxed);
                if *space == Space::Hints && old > 0 {
                    let add = |stale: u64| stale.checked_add(old);
                    // Fails only while the number is unknown.
                    let _ = self.stale_hints.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
                }
                after = after.saturating_sub(old);
            }
        }
        if after != before {
            let key = (Space::Meta, Bytes::from_static(KEY));
            overlay.insert(key, Some(Bytes::copy_from_slice(&after.to_be_bytes())));
        }
        after
    }
}

/// Counts the entries of a store that has no counter. The number is an estimate, so an unreadable
/// entry only ends the count.
fn count(engine: &Engine) -> u64 {
    let of = |space: Space| -> u64 {
        let entries = engine.keyspace(space).iter().map_while(|entry| entry.into_inner().ok());
        entries.map(|(key, value)| bytes(space, &key, Some(value.len() as u64))).sum()
    };
    Space::ALL.into_iter().filter(|space| is_counted(*space)).map(of).sum()
}

/// The index and the node's own data are small, or counted with the records.
fn is_counted(space: Space) -> bool {
    matches!(space, Space::Records | Space::Hints)
}

fn bytes(space: Space, key: &[u8], value: Option<u64>) -> u64 {
    let Some(value) = value else { return 0 };
    let key = key.len() as u64;
    if space == Space::Records { value + 2 * key + DIGEST_BYTES } else { value + key }
}

impl<'a> Lengths<'a> {
    pub(super) fn new(engine: &'a Engine, outlook: &'a Outlook) -> Lengths<'a> {
        Lengths { engine, outlook, read: RefCell::default() }
    }

    /// The length of a committed value. `None` also for one that cannot be read: a repair may
    /// replace it.
    fn length(&self, space: Space, key: &[u8]) -> Option<u64> {
        if let Some(length) = self.read.borrow()[space as usize].get(key) {
            return *length;
        }
        self.engine.value_length(space, key).ok().flatten()
    }

    fn note_length(&self, space: Space, key: &[u8], length: Option<u64>) {
        if is_counted(space) {
            self.read.borrow_mut()[space as usize].insert(key.into(), length);
        }
    }
}

impl Committed for Lengths<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let begun = Instant::now();
        let value = self.engine.get(space, key)?;
        self.outlook.note_latency(space, begun.elapsed());
        self.note_length(space, key, value.as_ref().map(|value| value.len() as u64));
        Ok(value)
    }

    fn value_length(&self, space: Space, key: &[u8]) -> Result<Option<u64>, StorageError> {
        let begun = Instant::now();
        let length = self.engine.value_length(space, key)?;
        self.outlook.note_lookup(begun.elapsed());
        self.note_length(space, key, length);
        Ok(length)
    }
}
