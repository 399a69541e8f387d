//! Fills a store that does not serve yet.

use std::sync::mpsc;

use bytes::Bytes;

use crate::{Apply, Durability, FjallStorage, Space, Storage, StorageError};

/// Bytes written in one batch.
const BATCH_BYTES: usize = 1024 * 1024;

/// Fills a new store in batches. Its calls block until the disk has the batch.
pub struct Filler {
    /// The store that is being filled.
    pub storage: FjallStorage,
    batch: Vec<(Space, Bytes, Bytes)>,
    bytes: usize,
}

impl Filler {
    /// Begins with an empty batch.
    pub fn new(storage: FjallStorage) -> Filler {
        Filler { storage, batch: Vec::new(), bytes: 0 }
    }

    /// Adds an entry, and writes the batch if it is full. Skips the store's own entries.
    pub fn put(&mut self, space: Space, key: Bytes, value: Bytes) -> Result<(), StorageError> {
        if FjallStorage::is_own(space, &key) {
            return Ok(());
        }
        self.bytes += key.len() + value.len();
        // A slice would keep its whole block in memory.
        self.batch.push((space, Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)));
        if self.bytes >= BATCH_BYTES { self.write() } else { Ok(()) }
    }

    /// Writes the open batch. Call it after the last entry, because dropping does not write.
    pub fn write(&mut self) -> Result<(), StorageError> {
        let (batch, (sender, written)) = (std::mem::take(&mut self.batch), mpsc::channel());
        self.bytes = 0;
        let apply: Apply = Box::new(move |tx| {
            batch.into_iter().for_each(|(space, key, value)| tx.put(space, key, value));
            Box::new(move |outcome| drop(sender.send(outcome)))
        });
        self.storage.submit(Durability::Disk, apply)?;
        written.recv().unwrap_or(Err(StorageError::Closed))
    }
}
