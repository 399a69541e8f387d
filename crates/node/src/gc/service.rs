//! The state of a node's garbage collection.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::{core::Core, gc::batch::Batch};

/// Removes tombstones and old context entries.
pub(crate) struct GarbageCollector {
    pub(super) core: Arc<Core>,
    pub(super) paused: Paused,
    /// Keys that other nodes have offered. They are at most one batch.
    pub(super) pool: Mutex<Batch>,
}

impl GarbageCollector {
    pub(crate) fn new(core: Arc<Core>) -> GarbageCollector {
        GarbageCollector { core, paused: Paused::default(), pool: Mutex::default() }
    }

    /// Why no garbage can be collected now. Empty if it can.
    pub(crate) fn paused(&self) -> String {
        let reason = self.paused.reason();
        // The next pass may be minutes away, and the member may be back by now.
        if reason.is_empty() { reason } else { self.missing().unwrap_or_default() }
    }
}

/// The reason for a pause of garbage collection, for people.
#[derive(Default)]
pub(super) struct Paused(Mutex<String>);

impl Paused {
    fn lock(&self) -> MutexGuard<'_, String> {
        // Only assignments: a panic elsewhere leaves the text whole.
        self.0.lock()
    }

    /// The reason, or an empty text.
    pub(super) fn reason(&self) -> String {
        self.lock().clone()
    }

    pub(super) fn set(&self, reason: String) {
        *self.lock() = reason;
    }
}
