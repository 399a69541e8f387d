//! A store in memory, for tests and for clusters that are only a cache.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    Apply, Committed, DiskProblem, Durability, Overlay, Purpose, Space, Storage, StorageError,
    StorageStats, Transaction, Visit,
};

/// The memory of an entry, with its place in the map and the allocator's rounding.
fn cost(key: &Bytes, value: &Bytes) -> u64 {
    (key.len() + value.len()) as u64 / 4 * 5 + 160
}

/// One ordered map. A write is complete when `submit` returns.
#[derive(Default)]
pub struct MemoryStorage {
    data: Mutex<Data>,
    bytes_max: Option<u64>,
    /// Outside the lock, because operations check it.
    bytes: AtomicU64,
}

#[derive(Default)]
struct Data {
    map: BTreeMap<(Space, Bytes), Bytes>,
    records: u64,
    closed: bool,
}

impl MemoryStorage {
    /// An empty store.
    pub fn new() -> MemoryStorage {
        MemoryStorage::default()
    }

    /// An empty store that uses this much memory. The last tenth is for repairs.
    pub fn with_limit(bytes_max: u64) -> MemoryStorage {
        MemoryStorage { bytes_max: Some(bytes_max), ..MemoryStorage::default() }
    }

    fn data(&self) -> MutexGuard<'_, Data> {
        // Batches are applied by inserts that cannot fail, so a panic elsewhere leaves the map
        // whole.
        self.data.lock()
    }

    fn open_data(&self) -> Result<MutexGuard<'_, Data>, StorageError> {
        let data = self.data();
        if data.closed { Err(StorageError::Closed) } else { Ok(data) }
    }
}

impl Committed for Data {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.map.get(&(space, Bytes::copy_from_slice(key))).cloned())
    }
}

impl Storage for MemoryStorage {
    fn is_in_memory(&self) -> bool {
        true
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.open_data()?.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let start = Bytes::copy_from_slice(prefix.max(from));
        // The lock is released between entries, so that `visit` can use the store.
        let mut next = Bound::Included((space, start));
        loop {
            let data = self.open_data()?;
            let Some(((found, key), value)) = data.map.range((next, Bound::Unbounded)).next()
            else {
                return Ok(());
            };
            let (found, key, value) = (*found, key.clone(), value.clone());
            drop(data);
            if found != space
                || !key.starts_with(prefix)
                || visit(key.clone(), value) == ControlFlow::Break(())
            {
                return Ok(());
            }
            next = Bound::Excluded((space, key));
        }
    }

    fn submit(&self, _: Durability, apply: Apply) -> Result<(), StorageError> {
        let done = {
            let mut data = self.open_data()?;
            let mut overlay = Overlay::new();
            let (done, _) = Transaction::new(&*data, &mut overlay).run(apply);
            for ((space, key), value) in overlay {
                let is_record = u64::from(space == Space::Records);
                if let Some(old) = data.map.remove(&(space, key.clone())) {
                    self.bytes.fetch_sub(cost(&key, &old), Ordering::Relaxed);
                    data.records -= is_record;
                }
                if let Some(value) = value {
                    self.bytes.fetch_add(cost(&key, &value), Ordering::Relaxed);
                    data.records += is_record;
                    // A slice would keep its whole frame in memory.
                    data.map.insert(
                        (space, Bytes::copy_from_slice(&key)),
                        Bytes::copy_from_slice(&value),
                    );
                }
            }
            done
        };
        done(Ok(()));
        Ok(())
    }

    fn problem(&self) -> Option<DiskProblem> {
        self.check_space(Purpose::NewValue).err()
    }

    fn check_space(&self, purpose: Purpose) -> Result<(), DiskProblem> {
        let Some(bytes_max) = self.bytes_max else { return Ok(()) };
        let reserve = if purpose == Purpose::NewValue { bytes_max / 10 } else { 0 };
        let fits = self.bytes.load(Ordering::Relaxed) + reserve < bytes_max;
        if fits { Ok(()) } else { Err(DiskProblem::MemoryFull { bytes_max }) }
    }

    fn stats(&self) -> StorageStats {
        let live_bytes = self.bytes.load(Ordering::Relaxed);
        let free_bytes = self.bytes_max.map_or(u64::MAX, |max| max.saturating_sub(live_bytes));
        StorageStats { records: self.data().records, disk_bytes: 0, live_bytes, free_bytes }
    }

    fn close(&self) {
        self.data().closed = true;
    }
}
