//! The state of a node's garbage collection.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{core::Core, gc::batch::Batch};

/// Removes tombstones and old context entries.
pub(crate) struct GarbageCollector {
    pub(super) core: Arc<Core>,
    /// The partitions whose garbage had to wait in the latest pass.
    pub(super) paused: Mutex<Vec<u32>>,
    /// Keys that other nodes have offered. They are at most one batch.
    pub(super) pool: Mutex<Batch>,
}

impl GarbageCollector {
    pub(crate) fn new(core: Arc<Core>) -> GarbageCollector {
        GarbageCollector { core, paused: Mutex::default(), pool: Mutex::default() }
    }
}
