//! Access to the engine for tests, also those of other crates. Failures panic.

use std::path::Path;

use fjall::AbstractTree;

use crate::{FjallStorage, Space};

#[doc(hidden)]
impl FjallStorage {
    /// Writes the memtable to a table.
    pub fn flush(&self, space: Space) {
        let engine = self.with_engine(|engine| Ok(engine.clone())).unwrap();
        let keyspace = engine.keyspace(space);
        keyspace.rotate_memtable_and_wait().unwrap();
        // The engine counts the memtable as unflushed until it releases this lock.
        drop(keyspace.tree.get_flush_lock());
    }

    /// Creates a store without blob files. An existing store keeps its layout.
    pub fn create_without_blobs(directory: &Path) {
        let database = fjall::Database::builder(directory).open().unwrap();
        // A store without any write would be created anew.
        database.keyspace("records", Default::default).unwrap().remove("absent").unwrap();
    }
}
