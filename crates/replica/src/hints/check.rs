//! Verifies stored hints and their queue.

use std::ops::ControlFlow;

use bytes::Bytes;
use dynkv_store::{Space, Storage, StorageError};

use crate::hints::layout::{
    HINTS, Hint, QueueEntry, hint_key, parse_hint_key, parse_queue_key, queue_key,
};

/// The result of checking a page of the hint store.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Entries checked: hints and queue entries.
    pub seen: usize,
    /// The hints among these entries.
    pub hints: u64,
    /// The bytes that were read.
    pub bytes: u64,
    /// A description of each damage.
    pub damaged: Vec<String>,
}

/// Checks at most `max` entries from `from` on, or fewer once `bytes_max` is reached. Returns the
/// key to continue from, if there are more.
pub fn check_page(
    storage: &dyn Storage,
    from: &[u8],
    max: usize,
    bytes_max: u64,
) -> Result<(Checked, Option<Bytes>), StorageError> {
    let (mut entries, mut bytes, mut next) = (Vec::new(), 0, None);
    storage.scan(Space::Hints, &[], from, &mut |key, value| {
        if entries.len() == max || bytes >= bytes_max {
            next = Some(key);
            return ControlFlow::Break(());
        }
        bytes += (key.len() + value.len()) as u64;
        entries.push((key, value));
        ControlFlow::Continue(())
    })?;
    let mut checked = Checked { seen: entries.len(), bytes, ..Checked::default() };
    for (key, value) in entries {
        let is_hint = key.starts_with(HINTS);
        checked.hints += u64::from(is_hint);
        let outcome = match is_hint {
            true => check_hint(storage, &key, value.clone()),
            false => check_queue_entry(storage, &key, value.clone()),
        };
        match outcome {
            Ok(()) => {}
            Err(StorageError::Damaged { reason } | StorageError::Newer { reason }) => {
                // It is no damage if the hint was delivered or replaced since it was read.
                if storage.get(Space::Hints, &key)?.is_some_and(|now| now == value) {
                    checked.damaged.push(reason);
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok((checked, next))
}

fn check_hint(storage: &dyn Storage, key: &Bytes, value: Bytes) -> Result<(), StorageError> {
    let (_, target) = parse_hint_key(key)?;
    let hint = Hint::decode(value)?;
    if !hint.record.decode_state()?.is_intact() {
        return Err(damaged("a value in a hint fails its checksum"));
    }
    match storage.get(Space::Hints, &queue_key(&target, hint.sequence))? {
        Some(entry) if QueueEntry::decode(entry.clone())?.hint_key == *key => Ok(()),
        _ => Err(damaged("a hint has no queue entry: it would never be delivered")),
    }
}

fn check_queue_entry(storage: &dyn Storage, key: &Bytes, value: Bytes) -> Result<(), StorageError> {
    let (target, _) = parse_queue_key(key)?;
    let entry = QueueEntry::decode(value)?;
    let (record_key, _) = parse_hint_key(&entry.hint_key)?;
    match storage.get(Space::Hints, &hint_key(&record_key, &target))? {
        Some(_) => Ok(()),
        None => Err(damaged("a hint's queue entry names a hint that does not exist")),
    }
}

fn damaged(reason: &str) -> StorageError {
    StorageError::Damaged { reason: reason.into() }
}
