//! The state of a node's garbage collection.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{
    core::Core,
    gc::{batch::Batch, overdue::Delays},
};

/// Removes tombstones and old context entries.
pub(crate) struct GarbageCollector {
    pub(super) core: Arc<Core>,
    /// The partitions whose garbage had to wait in their latest search.
    pub(super) paused: Mutex<Vec<u32>>,
    pub(super) delays: Delays,
    /// Keys that other nodes have offered. They are at most one batch.
    pub(super) pool: Mutex<Batch>,
}

impl GarbageCollector {
    pub(crate) fn new(core: Arc<Core>) -> GarbageCollector {
        let (paused, delays, pool) = Default::default();
        GarbageCollector { core, paused, delays, pool }
    }
}
