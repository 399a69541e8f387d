//! Decides whether the disk has room for upkeep: merges, and flushes that no write has forced.
//!
//! New files are complete before the old ones are deleted. So upkeep starts only if its output
//! fits its [`Budget`], and a merge stops if other writes take that room meanwhile.

use std::sync::atomic::Ordering;

use fjall::AbstractTree;

use crate::{
    Purpose, Space,
    fjall::{
        health::{Budget, Needs},
        layout::LARGE,
        merges::{FLUSHES_MAX, LAST, Levels},
    },
};

/// The bytes that a flush writes besides the entries of its memtable.
const FLUSH_EXTRA_BYTES: u64 = 1024 * 1024;

impl Levels {
    /// Measures the free space and the reserve anew.
    pub(super) fn measure(&self) {
        let urgent = LARGE.into_iter().filter(|space| self.is_urgent(*space));
        let needs = Needs {
            unflushed_bytes: self.engine.database.write_buffer_size(),
            hint_bytes: self.engine.hints.disk_space(),
            urgent_bytes: urgent.map(|space| self.input_bytes(space, 0)).sum(),
        };
        self.health.measure(&self.directory, &needs);
    }

    /// Whether [`merges`](super::merges) must merge level 0. That merge only grows while it waits,
    /// and in the end even deletes would wait for it.
    pub(super) fn is_urgent(&self, space: Space) -> bool {
        self.has_own_merges(space) && self.engine.keyspace(space).l0_table_count() >= FLUSHES_MAX
    }

    /// Whether the disk has room for `bytes` now, whatever running merges are yet to write.
    pub(super) fn has_free(&self, bytes: u64, budget: Budget) -> bool {
        self.measure();
        self.health.free_bytes() >= self.health.kept_bytes(budget) + bytes
    }

    /// Whether the disk has room for `bytes` and for the running merges.
    pub(super) fn fits(&self, bytes: u64, budget: Budget) -> bool {
        self.has_free(bytes + self.promised_bytes(), budget)
    }

    /// The most bytes that [fit](Levels::fits).
    pub(super) fn room(&self, budget: Budget) -> u64 {
        self.measure();
        let taken = self.health.kept_bytes(budget) + self.promised_bytes();
        self.health.free_bytes().saturating_sub(taken)
    }

    pub(super) fn promised_bytes(&self) -> u64 {
        self.promised_bytes.load(Ordering::Relaxed)
    }

    /// Whether the memtables of these key spaces fit. The reserve is kept for them.
    pub(super) fn can_flush(&self, spaces: &[Space]) -> bool {
        self.measure();
        let bytes: u64 = spaces.iter().map(|space| self.memtable_bytes(*space)).sum();
        self.health.free_bytes() >= bytes + FLUSH_EXTRA_BYTES
    }

    /// Whether a failed store would not fill the disk again at once. After a start, the engine
    /// flushes and compacts without looking at the free space.
    pub(super) fn has_room_to_reopen(&self) -> bool {
        let of_engine = Space::ALL.into_iter().filter(|space| !self.has_own_merges(*space));
        let bytes = of_engine.map(|space| self.table_bytes(space)).sum();
        self.has_free(bytes, Budget::Reserve) || self.health.check_space(Purpose::NewValue).is_ok()
    }

    /// The size of the tables of a key space, without its blob files.
    pub(super) fn table_bytes(&self, space: Space) -> u64 {
        (0..=LAST).map(|level| self.bytes(space, level)).sum()
    }

    pub(super) fn memtable_bytes(&self, space: Space) -> u64 {
        self.engine.keyspace(space).tree.active_memtable().size()
    }
}
