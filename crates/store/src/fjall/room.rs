//! Decides whether the disk has room for upkeep: merges, and flushes that no write has forced.
//!
//! New files are complete before the old ones are deleted. So upkeep starts only if its output
//! fits its [`Budget`], and a merge stops if other writes take that room meanwhile.

use std::{fs, sync::atomic::Ordering};

use fjall::AbstractTree;

use crate::{
    Space,
    fjall::{
        engine::journal_bytes,
        layout::LARGE,
        merges::{LAST, Levels},
        reserve::{Budget, FILE_BYTES_MAX, Needs},
    },
};

/// The bytes that a flush writes besides the entries of its memtable.
const FLUSH_EXTRA_BYTES: u64 = 1024 * 1024;

/// From this size on, the reserve of a disk holds any file, so their sizes need not be read.
const LARGE_DISK_BYTES: u64 = 32 * FILE_BYTES_MAX;

impl Levels {
    /// Measures the free space and the reserve anew.
    pub(super) fn measure(&self) {
        self.health.measure(&self.directory, |disk_bytes| Needs {
            unflushed_bytes: self.engine.database.write_buffer_size(),
            hint_bytes: self.engine.hints.disk_space(),
            journal_bytes: journal_bytes(&self.directory),
            largest_file_bytes: if disk_bytes < LARGE_DISK_BYTES {
                self.largest_table_bytes().max(self.largest_blob_file_bytes())
            } else {
                FILE_BYTES_MAX
            },
        });
    }

    fn largest_table_bytes(&self) -> u64 {
        LARGE.into_iter().map(|space| self.largest_table_of(space)).max().unwrap_or(0)
    }

    pub(super) fn largest_table_of(&self, space: Space) -> u64 {
        let version = self.engine.keyspace(space).tree.current_version();
        version.iter_tables().map(|table| table.metadata.file_size).max().unwrap_or(0)
    }

    fn largest_blob_file_bytes(&self) -> u64 {
        let version = self.engine.records.tree.current_version();
        let files = version.blob_files.iter().flat_map(|file| fs::metadata(file.path()));
        files.map(|file| file.len()).max().unwrap_or(0)
    }

    /// The room that a merge of `bytes` needs. A merge [in parts](super::parts) needs only that for
    /// one part.
    pub(super) fn room_for_merge(&self, space: Space, bytes: u64) -> u64 {
        if !self.has_own_merges(space) {
            return bytes;
        }
        bytes.min(self.largest_table_bytes().max(4 * self.health.reserve().file_bytes()))
    }

    /// Whether the disk has room for `bytes` now, whatever running merges are yet to write.
    pub(super) fn has_free(&self, bytes: u64, budget: Budget) -> bool {
        self.measure();
        self.health.free_bytes() >= self.health.reserve().kept_bytes(budget) + bytes
    }

    /// Whether the disk has room for `bytes` and for the running merges.
    pub(super) fn fits(&self, bytes: u64, budget: Budget) -> bool {
        self.has_free(bytes + self.promised_bytes(), budget)
    }

    /// The most bytes that [fit](Levels::fits).
    pub(super) fn room(&self, budget: Budget) -> u64 {
        self.free_room(budget).saturating_sub(self.promised_bytes())
    }

    /// The room for the merge of a level. Writes wait for merges of level 0, so these do not give
    /// way to longer ones.
    pub(super) fn room_of_level(&self, level: usize, budget: Budget) -> u64 {
        if level == 0 { self.free_room(budget) } else { self.room(budget) }
    }

    /// Whether the engine may merge `bytes` out of a level at once.
    pub(super) fn fits_as_a_whole(&self, level: usize, bytes: u64, budget: Budget) -> bool {
        // Half of the reserve stays for deletes.
        let room = self.room_of_level(level, budget) / 2;
        bytes <= room.max(self.room_of_level(level, Budget::Spare))
            && bytes.min(FILE_BYTES_MAX) <= self.health.reserve().file_bytes_max()
    }

    fn free_room(&self, budget: Budget) -> u64 {
        self.measure();
        self.health.free_bytes().saturating_sub(self.health.reserve().kept_bytes(budget))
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
        self.has_free(bytes, Budget::Reserve) || !self.health.is_full()
    }

    /// The size of the tables of a key space, without its blob files.
    pub(super) fn table_bytes(&self, space: Space) -> u64 {
        (0..=LAST).map(|level| self.bytes(space, level)).sum()
    }

    pub(super) fn memtable_bytes(&self, space: Space) -> u64 {
        self.engine.keyspace(space).tree.active_memtable().size()
    }
}
