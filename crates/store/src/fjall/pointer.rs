//! Reads the pointers to blob files, whose fields the engine keeps private.

use std::collections::BTreeMap;

use lsm_tree::{InternalValue, ValueType, blob_tree::FragmentationEntry};

/// Some values of one blob file, counted as the engine counts them.
#[derive(Clone, Copy, Default)]
pub(super) struct Blobs {
    pub(super) count: usize,
    pub(super) bytes: u64,
    pub(super) on_disk_bytes: u64,
}

impl From<Blobs> for FragmentationEntry {
    fn from(blobs: Blobs) -> FragmentationEntry {
        FragmentationEntry::new(blobs.count, blobs.bytes, blobs.on_disk_bytes)
    }
}

/// The entry of a table for a value in a blob file.
pub(super) struct Pointer {
    pub(super) file: u64,
    on_disk_bytes: u64,
    bytes: u64,
}

impl Pointer {
    /// `None` if the entry is a marker, or has its value in the table.
    pub(super) fn of(entry: &InternalValue) -> lsm_tree::Result<Option<Pointer>> {
        if entry.key.value_type != ValueType::Indirection {
            return Ok(None);
        }
        // Four numbers in LEB128. The first is the offset in the file.
        let number =
            |bytes: &[u8]| bytes.iter().rfold(0, |high, it| high << 7 | u64::from(it & 127));
        let mut numbers = entry.value.split_inclusive(|byte| *byte < 128).map(number).skip(1);
        let mut next = || numbers.next().ok_or(lsm_tree::Error::Unrecoverable);
        Ok(Some(Pointer { file: next()?, on_disk_bytes: next()?, bytes: next()? }))
    }
}

/// Counts the value of `entry` for its blob file, if it has one.
pub(super) fn count(
    files: &mut BTreeMap<u64, Blobs>,
    entry: &InternalValue,
) -> lsm_tree::Result<()> {
    if let Some(pointer) = Pointer::of(entry)? {
        let blobs = files.entry(pointer.file).or_default();
        blobs.count += 1;
        blobs.bytes += pointer.bytes;
        blobs.on_disk_bytes += pointer.on_disk_bytes;
    }
    Ok(())
}
