//! How many bytes a commit may write. This is only arithmetic.
//!
//! The rule looks at nothing but lengths, so it is the same for all writes but tombstones.

use crate::DiskProblem;

/// A commit takes no further operation once it has this many bytes, and an operation no further
/// value.
pub(crate) const COMMIT_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A value up to this length counts as a tombstone, which may be longer than what it replaces.
const TOMBSTONE_BYTES_MAX: u64 = 1024;

/// A longer value than this costs too much of the reserve, whatever it frees later.
pub(crate) const FREEING_BYTES_MAX: u64 = 256 * 1024;

/// The bytes that still fit the disk.
#[derive(Clone, Debug)]
pub(crate) struct Room {
    /// For any write.
    pub(crate) any_bytes: u64,
    /// For writes that [free space](frees). At least `any_bytes`.
    pub(crate) freeing_bytes: u64,
    /// Why other writes are refused.
    pub(crate) refusal: DiskProblem,
}

impl Room {
    /// Counts the bytes of an operation.
    pub(crate) fn take(&mut self, bytes: u64) {
        self.any_bytes = self.any_bytes.saturating_sub(bytes);
        self.freeing_bytes = self.freeing_bytes.saturating_sub(bytes);
    }
}

/// Whether a value of this length, in place of one of `old_bytes`, lets a sweep return space.
pub(crate) fn frees(bytes: u64, old_bytes: u64) -> bool {
    bytes <= TOMBSTONE_BYTES_MAX.max(FREEING_BYTES_MAX.min(old_bytes / 2))
}
