//! What an operation reads and writes through.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    Apply, COMMIT_BYTES_MAX, Done, KEY_BYTES_MAX, Space, StorageError, VALUE_BYTES_MAX,
    room::{FREEING_BYTES_MAX, Room, frees},
};

/// Read access to committed data. A storage implementation passes it to [`Transaction::new`].
pub trait Committed {
    /// The committed value of `key`.
    ///
    /// # Errors
    /// As [`Storage::get`](crate::Storage::get).
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// The length of the committed value of `key`. A store may know it without reading the value.
    ///
    /// # Errors
    /// As [`Storage::get`](crate::Storage::get).
    fn value_length(&self, space: Space, key: &[u8]) -> Result<Option<u64>, StorageError> {
        Ok(self.get(space, key)?.map(|value| value.len() as u64))
    }
}

/// The committed data with the writes of the open batch on top.
pub struct Transaction<'a> {
    committed: &'a dyn Committed,
    overlay: &'a mut Overlay,
    undo: Vec<Undo>,
    refusal: Option<StorageError>,
    /// `None` without a limit.
    room: Option<&'a Room>,
    /// The bytes of the keys and values that this operation has written.
    written_bytes: u64,
}

/// A written key, and the entry that the overlay had for it before.
type Undo = ((Space, Bytes), Option<Option<Bytes>>);

/// Writes that are to be committed as one atomic batch; `None` deletes.
pub type Overlay = BTreeMap<(Space, Bytes), Option<Bytes>>;

impl<'a> Transaction<'a> {
    /// Creates a transaction that reads `overlay` first, then `committed`, and writes to `overlay`.
    #[inline]
    pub fn new(committed: &'a dyn Committed, overlay: &'a mut Overlay) -> Transaction<'a> {
        Transaction {
            committed,
            overlay,
            undo: Vec::new(),
            refusal: None,
            room: None,
            written_bytes: 0,
        }
    }

    /// Limits [`try_put`](Transaction::try_put) to the room on a disk.
    pub(crate) fn within(self, room: &'a Room) -> Transaction<'a> {
        Transaction { room: Some(room), ..self }
    }

    /// Runs one operation, and also returns the bytes that it has written. An invalid length undoes
    /// all its writes, because operations are atomic.
    pub(crate) fn run(mut self, apply: Apply) -> (Done, u64) {
        let done = apply(&mut self);
        let Some(refusal) = self.refusal else { return (done, self.written_bytes) };
        for (key, before) in self.undo.into_iter().rev() {
            match before {
                Some(entry) => self.overlay.insert(key, entry),
                None => self.overlay.remove(&key),
            };
        }
        (Box::new(move |_| done(Err(refusal))), 0)
    }

    fn write(&mut self, space: Space, key: Bytes, value: Option<Bytes>) {
        let key_bytes = key.len();
        let value_bytes = value.as_ref().map_or(0, Bytes::len);
        if !(1..=KEY_BYTES_MAX).contains(&key_bytes) || value_bytes > VALUE_BYTES_MAX {
            self.refusal.get_or_insert(StorageError::InvalidLength { key_bytes, value_bytes });
        }
        self.written_bytes += (key_bytes + value_bytes) as u64;
        let before = self.overlay.insert((space, key.clone()), value);
        self.undo.push(((space, key), before));
    }

    /// The value of `key`, including writes of earlier operations in the open batch.
    ///
    /// # Errors
    /// As [`Storage::get`](crate::Storage::get).
    #[inline]
    pub fn get(&self, space: Space, key: &Bytes) -> Result<Option<Bytes>, StorageError> {
        match self.overlay.get(&(space, key.clone())) {
            Some(written) => Ok(written.clone()),
            None => self.committed.get(space, key),
        }
    }

    /// The length of the value that [`get`](Transaction::get) would return. It may cost less.
    ///
    /// # Errors
    /// As [`Storage::get`](crate::Storage::get).
    pub fn value_length(&self, space: Space, key: &Bytes) -> Result<Option<u64>, StorageError> {
        match self.overlay.get(&(space, key.clone())) {
            Some(written) => Ok(written.as_ref().map(|value| value.len() as u64)),
            None => self.committed.value_length(space, key),
        }
    }

    /// Sets the value of `key`. [`Storage::submit`](crate::Storage::submit) has the limits.
    #[inline]
    pub fn put(&mut self, space: Space, key: Bytes, value: Bytes) {
        self.write(space, key, Some(value));
    }

    /// Like [`put`](Transaction::put), if the value fits the commit and the disk. Use it for all
    /// values that are not small by nature. On a nearly full disk, it takes only values that free
    /// space: those up to 1 KiB, and up to 256 KiB in place of one that is twice as long.
    ///
    /// # Errors
    /// [`StorageError::CommitFull`], [`StorageError::Refused`]. The operation's other writes stay.
    #[inline]
    pub fn try_put(&mut self, space: Space, key: Bytes, value: Bytes) -> Result<(), StorageError> {
        self.put_if_it_fits(space, key, value, frees)
    }

    /// Like [`try_put`](Transaction::try_put), for a value that only notes a delete. A nearly full
    /// disk takes it up to 256 KiB, whatever it replaces.
    ///
    /// # Errors
    /// As [`try_put`](Transaction::try_put).
    pub fn try_put_tombstone(
        &mut self,
        space: Space,
        key: Bytes,
        value: Bytes,
    ) -> Result<(), StorageError> {
        self.put_if_it_fits(space, key, value, |bytes, _| bytes <= FREEING_BYTES_MAX)
    }

    #[inline]
    fn put_if_it_fits(
        &mut self,
        space: Space,
        key: Bytes,
        value: Bytes,
        frees: fn(u64, u64) -> bool,
    ) -> Result<(), StorageError> {
        if self.written_bytes >= COMMIT_BYTES_MAX {
            return Err(StorageError::CommitFull);
        }
        let bytes = self.written_bytes + (key.len() + value.len()) as u64;
        if let Some(room) = self.room.filter(|room| bytes > room.any_bytes) {
            // A record that cannot be read frees nothing, but a repair may replace it.
            let old_bytes = self.value_length(space, &key).ok().flatten().unwrap_or(0);
            if bytes > room.freeing_bytes || !frees(value.len() as u64, old_bytes) {
                return Err(room.refusal.clone().into());
            }
        }
        self.put(space, key, value);
        Ok(())
    }

    /// Deletes `key`.
    #[inline]
    pub fn delete(&mut self, space: Space, key: Bytes) {
        self.write(space, key, None);
    }
}
