//! How much free space each kind of work must leave. This is only arithmetic.
//!
//! Invariant: when new values are refused, the free space still holds all that the store must write
//! before deleted values leave the disk. That is the memtables, the rest of the journal, and one
//! [part](super::part) of a sweep. No term grows with the amount of data.

use std::time::Duration;

const MIB: u64 = 1024 * 1024;

/// The base of the reserve: this part of the disk, and at most this many bytes. Up to the limit,
/// the files of hints are added: the engine compacts those without looking at the free space, and
/// fails if that runs out.
const BASE_PART: u64 = 10;
const BASE_BYTES_MAX: u64 = 1024 * MIB;

/// No merge takes the last bytes: this part of the base, and at most this many. Deletes go on in
/// them until the merge has noticed the shortage and has removed its files.
const LAST_PART: u64 = 8;
const LAST_BYTES_MAX: u64 = 16 * MIB;

/// The engine begins a new journal at the first flush after the current one has nearly this size.
pub(super) const ONE_JOURNAL_BYTES: u64 = 64 * MIB;

/// The engine ends a table or a blob file at about this size.
pub(super) const FILE_BYTES_MAX: u64 = 64 * MIB;

/// A merge in parts writes files of this part of the base, and of at least this size.
const FILE_PART: u64 = 16;
const FILE_BYTES_MIN: u64 = MIB / 4;

/// Deletes get at least this part of the base, in addition to the room of a sweep.
const DELETES_PART: u64 = 4;

/// A smaller disk keeps no room for the journal, because it would then take hardly any values.
const JOURNAL_DISK_BYTES_MIN: u64 = 3 * ONE_JOURNAL_BYTES;

/// A longer pause would soon count as a stalled disk, which refuses deletes.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The free space that a merge may use.
#[derive(Clone, Copy, Debug)]
pub(super) enum Budget {
    /// Only the space beyond the reserve.
    Spare,
    /// Also the reserve, except its last bytes. For sweeps, which free more than they write, and
    /// for merges without which deletes would stop.
    Reserve,
}

/// The sizes on which the reserve depends, besides that of the disk.
#[derive(Default)]
pub(super) struct Needs {
    /// The size of all memtables.
    pub(super) unflushed_bytes: u64,
    /// The size of the files of hints.
    pub(super) hint_bytes: u64,
    pub(super) journal_bytes: u64,
    /// The size of the largest table or blob file.
    pub(super) largest_file_bytes: u64,
}

/// Amounts of free space, from the smallest to the largest. All are 0 before the first measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reserve {
    /// Not even a delete may use these bytes, because the next flush would fail.
    unflushed_bytes: u64,
    /// No merge may use these bytes.
    last_bytes: u64,
    /// A sweep needs these, so deletes slow down before they reach them.
    sweep_bytes: u64,
    /// A merge with [`Budget::Spare`] must leave these.
    bytes: u64,
    /// How much the journal may grow before the engine can delete it.
    journal_bytes: u64,
    pub(super) base_bytes: u64,
}

impl Reserve {
    pub(super) fn new(disk_bytes: u64, needs: &Needs) -> Reserve {
        let base_bytes = base_bytes(disk_bytes, 0);
        let last = (base_bytes / LAST_PART).min(LAST_BYTES_MAX);
        let table = 2 * file_bytes(base_bytes);
        // The next flush may write the largest file.
        let largest = needs.largest_file_bytes.max(needs.unflushed_bytes.min(FILE_BYTES_MAX));
        let sweep = last + largest.max(table) + table;
        let least = sweep + base_bytes / DELETES_PART;
        let journal = if disk_bytes < JOURNAL_DISK_BYTES_MIN { 0 } else { ONE_JOURNAL_BYTES };
        Reserve {
            unflushed_bytes: needs.unflushed_bytes,
            last_bytes: needs.unflushed_bytes + last,
            sweep_bytes: needs.unflushed_bytes + sweep,
            bytes: needs.unflushed_bytes
                + least.max(self::base_bytes(disk_bytes, needs.hint_bytes)),
            journal_bytes: journal.saturating_sub(needs.journal_bytes),
            base_bytes,
        }
    }

    /// The free space that a merge with this budget must leave.
    pub(super) fn kept_bytes(&self, budget: Budget) -> u64 {
        match budget {
            Budget::Spare => self.bytes,
            Budget::Reserve => self.last_bytes,
        }
    }

    /// The free space that new values must leave.
    pub(super) fn for_new_values(&self) -> u64 {
        self.bytes + self.journal_bytes
    }

    /// The free space that repairs must leave, and all other writes that free none.
    pub(super) fn for_repairs(&self) -> u64 {
        self.for_new_values() - self.for_deletes() / 2
    }

    /// The free space that every write must leave.
    pub(super) fn for_memtables(&self) -> u64 {
        self.unflushed_bytes
    }

    /// How much deletes may write on a full disk, before they reach the room of a sweep.
    pub(super) fn for_deletes(&self) -> u64 {
        self.bytes - self.sweep_bytes
    }

    /// The size of the files that a merge in parts writes.
    pub(super) fn file_bytes(&self) -> u64 {
        file_bytes(self.base_bytes)
    }

    /// No flush and no merge of the engine should write a larger file, because the reserve would
    /// have to grow for it.
    pub(super) fn file_bytes_max(&self) -> u64 {
        if self.base_bytes == 0 { u64::MAX } else { self.base_bytes / 2 }
    }

    /// The pause before a write of `bytes`, so that the writes during `sweep` leave it its room.
    ///
    /// At this rate, they would use up the remaining room just at the end of the sweep. The rate
    /// never falls to zero, because another program may have taken that room. Only if the room is
    /// used up can a pause exceed [`PAUSE_MAX`].
    pub(super) fn pause(&self, bytes: u64, free_bytes: u64, sweep: Duration) -> Duration {
        let least = (self.base_bytes / LAST_PART).min(LAST_BYTES_MAX) / 4;
        let room = free_bytes.saturating_sub(self.sweep_bytes + self.journal_bytes).max(least);
        let pause = sweep.mul_f64(bytes as f64 / room.max(bytes).max(1) as f64);
        if room > least { pause.min(PAUSE_MAX) } else { pause }
    }
}

fn base_bytes(disk_bytes: u64, hint_bytes: u64) -> u64 {
    (disk_bytes / BASE_PART + hint_bytes).min(BASE_BYTES_MAX)
}

fn file_bytes(base_bytes: u64) -> u64 {
    (base_bytes / FILE_PART).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn small_disk_keeps_room_to_compact_its_hints() {
        assert_eq!([0, 100].map(|hints| base_bytes(400 << 20, hints << 20) >> 20), [40, 140]);
        assert_eq!(base_bytes(100 << 30, 4 << 30), BASE_BYTES_MAX);
    }

    #[test]
    fn large_disk_keeps_only_its_base_and_a_journal() {
        let needs = Needs { largest_file_bytes: FILE_BYTES_MAX, ..Needs::default() };
        for disk_bytes in [2 << 30, 10 << 30, 1 << 40] {
            let reserve = Reserve::new(disk_bytes, &needs);
            assert_eq!(reserve.for_new_values(), reserve.base_bytes + ONE_JOURNAL_BYTES);
        }
    }

    #[test]
    fn deletes_slow_down_near_the_room_of_a_sweep() {
        let reserve = Reserve::new(10 << 30, &Needs::default());
        let pause = |room: u64| {
            let free_bytes = reserve.sweep_bytes + reserve.journal_bytes + room * MIB;
            reserve.pause(MIB, free_bytes, Duration::from_secs(64)).as_millis()
        };
        assert_eq!([512, 128, 8, 4, 0].map(pause), [125, 500, 1_000, 16_000, 16_000]);
    }

    proptest! {
        #[test]
        fn refusals_leave_room_to_rewrite_any_file(
            disk_bytes in (28..42_u32).prop_flat_map(|bits| 1_u64 << bits..2 << bits),
            unflushed_bytes in 0..200 * MIB,
            journal_bytes in 0..128 * MIB,
            largest_file_bytes in 0..80 * MIB,
        ) {
            let needs = Needs { unflushed_bytes, hint_bytes: 0, journal_bytes, largest_file_bytes };
            let reserve = Reserve::new(disk_bytes, &needs);
            let journal = ONE_JOURNAL_BYTES.saturating_sub(journal_bytes);
            let part = largest_file_bytes + 2 * reserve.file_bytes();
            prop_assert!(reserve.for_repairs() >= reserve.last_bytes + journal + part);
            prop_assert!(reserve.for_new_values() > reserve.for_repairs());
        }
    }
}
