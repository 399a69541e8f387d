//! Copies all records of a partition to a node that has few of them, in the order of their names.
//!
//! The body of a reply consists of records:
//!
//! ```text
//!  0          2            6             6+N
//!  +----------+------------+-------------+---------------+
//!  | N: u16   | S: u32     | name        | State::encode | ...
//!  +----------+------------+-------------+---------------+
//!  name = [ length of the bucket's name: u8 | bucket | key ]
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{Blob, DecodeError, Marks, array::message};

message! {
    /// Asks for the next records of a partition.
    exhaustive COPY_RECORDS, CopyRecords => CopyRecordsReply {
        /// The partition.
        partition: u32,
        /// The name of the last record that the sender has; empty: it has none.
        after: Blob,
        /// The sender's marks of the partition. The responder first promises what the sender has
        /// promised. If it has missed a decided round, it finds out here that its disk is old.
        marks: Marks,
        /// The number of bytes that the sender wants at most. A longer state is sent alone.
        bytes_max: u32,
    }
}

message! {
    /// The next records of a partition. Body: names and states, without damaged records.
    exhaustive COPY_RECORDS_REPLY, CopyRecordsReply {
        /// The responder's marks, taken before it read the first of these states.
        marks: Marks,
        /// The name of the last record that was read, even if it is damaged.
        through: Blob,
        /// Whether there are no records after that one.
        complete: bool,
        /// The xxh3-64 hash of the body. States contain hashes of their values only.
        checksum: u64,
        /// The approximate number of records in the partition.
        records: u64,
        /// Whether the responder serves clients at present.
        has_clients: bool = false,
    }
}

const LENGTHS_BYTES: usize = 6;

/// Appends a record to the body of a [`CopyRecordsReply`].
///
/// # Panics
/// If the name has more than 65,535 bytes. Bucket names and keys are shorter.
pub fn put_copied(body: &mut BytesMut, name: &[u8], state: &[u8]) {
    body.reserve(LENGTHS_BYTES + name.len() + state.len());
    body.put_u16(u16::try_from(name.len()).expect("keys are shorter"));
    body.put_u32(u32::try_from(state.len()).expect("states fit into a frame"));
    body.put_slice(name);
    body.put_slice(state);
}

/// Takes the name and the state of the next record from the body of a [`CopyRecordsReply`]; `None`
/// at its end.
///
/// # Errors
/// [`DecodeError::Body`] if `body` ends within a record.
pub fn take_copied(body: &mut Bytes) -> Result<Option<(Bytes, Bytes)>, DecodeError> {
    if body.is_empty() {
        return Ok(None);
    }
    let cut_short = || DecodeError::Body { reason: "a copied record is cut short".into() };
    if body.len() < LENGTHS_BYTES {
        return Err(cut_short());
    }
    let (name, state) = (usize::from(body.get_u16()), body.get_u32() as usize);
    if body.len() < name + state {
        return Err(cut_short());
    }
    Ok(Some((body.split_to(name), body.split_to(state))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_cuts_are_noticed() {
        let records = [(&b"\x01bk"[..], &b"state"[..]), (b"", b""), (b"\x01bl", b"s")];
        let mut body = BytesMut::new();
        records.iter().for_each(|(name, state)| put_copied(&mut body, name, state));
        let body = body.freeze();
        let read = |mut body: Bytes| {
            let mut found = Vec::new();
            while let Some(record) = take_copied(&mut body)? {
                found.push(record);
            }
            Ok::<_, DecodeError>(found)
        };
        let found = read(body.clone()).expect("a whole body");
        assert_eq!(found.len(), records.len());
        for ((name, state), expected) in found.iter().zip(records) {
            assert_eq!((&name[..], &state[..]), expected);
        }
        // Only cuts between records go unnoticed. The checksum covers them.
        let whole = (0..body.len()).filter(|len| read(body.slice(..*len)).is_ok()).count();
        assert_eq!(whole, records.len());
    }
}
