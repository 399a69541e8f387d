//! The encoding of stored hints.
//!
//! ```text
//!  a hint     +-----+----------+------------+--------+      +----------+----------+----------+--------+
//!             | 'h' | R: u16   | record key | target |  ->  | sequence | since ms | checksum | record |
//!             +-----+----------+------------+--------+      +----------+----------+----------+--------+
//!                                                             u64        u64        u64
//!  its entry  +-----+----------+------------+----------+    +------------+----------+----------+
//!             | 'o' | T: u8    | target     | sequence | -> | bytes: u32 | since ms | hint key |
//!             +-----+----------+------------+----------+    +------------+----------+----------+
//! ```
//!
//! Numbers are big-endian. There is one hint for each key and target. Later states are merged into
//! it, and it keeps its place in the queue, so its age is that of the oldest write that the target
//! lacks. The checksum (xxh3-64) covers the two numbers before it; the record has its own
//! ([`crate::record`]).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use xxhash_rust::xxh3::xxh3_64;

use crate::record::Record;

const HINT: u8 = b'h';
const QUEUED: u8 = b'o';
const RECORD_AT: usize = 24;

/// The prefix of all queue entries.
pub(crate) const QUEUE: &[u8] = &[QUEUED];

/// The prefix of all hints.
pub const HINTS: &[u8] = &[HINT];

/// The storage key of the hint for `target` about the key of `record_key`.
pub fn hint_key(record_key: &[u8], target: &NodeId) -> Bytes {
    let mut out = BytesMut::with_capacity(3 + record_key.len() + NodeId::MAX_LEN);
    out.put_u8(HINT);
    // The partition, bucket name and key are bounded when a request arrives: far below 64 KiB.
    out.put_u16(record_key.len() as u16);
    out.put_slice(record_key);
    out.put_slice(target.as_str().as_bytes());
    out.freeze()
}

/// Splits a hint key into record key and target.
pub fn parse_hint_key(hint_key: &Bytes) -> Result<(Bytes, NodeId), StorageError> {
    let record_key = record_key_of(hint_key)?;
    let target = std::str::from_utf8(&hint_key[3 + record_key.len()..]);
    match target.ok().and_then(|text| text.parse().ok()) {
        Some(target) => Ok((record_key, target)),
        None => Err(damaged("a hint is for a node with an invalid name")),
    }
}

/// The record key within a hint key.
pub fn record_key_of(hint_key: &Bytes) -> Result<Bytes, StorageError> {
    let mut rest = hint_key.clone();
    if rest.len() < 3 || rest.get_u8() != HINT {
        return Err(damaged("a hint's queue entry names no hint"));
    }
    let len = usize::from(rest.get_u16());
    if rest.len() < len {
        return Err(damaged("a hint's queue entry is cut short"));
    }
    Ok(rest.split_to(len))
}

/// The prefix of the queue entries for `target`.
pub(crate) fn queue_prefix(target: &NodeId) -> BytesMut {
    let text = target.as_str().as_bytes();
    let mut out = BytesMut::with_capacity(2 + NodeId::MAX_LEN + 8);
    out.put_u8(QUEUED);
    out.put_u8(text.len() as u8);
    out.put_slice(text);
    out
}

/// The storage key of a hint's queue entry.
pub fn queue_key(target: &NodeId, sequence: u64) -> Bytes {
    let mut out = queue_prefix(target);
    out.put_u64(sequence);
    out.freeze()
}

/// Splits the storage key of a queue entry into target and sequence.
pub(crate) fn parse_queue_key(key: &[u8]) -> Result<(NodeId, u64), StorageError> {
    let wrong = || damaged("a hint's queue entry has a key of an unknown form");
    let [QUEUED, len, rest @ ..] = key else { return Err(wrong()) };
    let (target, sequence) = rest.split_at_checked(usize::from(*len)).ok_or_else(wrong)?;
    let sequence = sequence.try_into().map(u64::from_be_bytes).map_err(|_| wrong())?;
    let target =
        std::str::from_utf8(target).ok().and_then(|text| text.parse().ok()).ok_or_else(wrong)?;
    Ok((target, sequence))
}

/// A hint's place in the order of delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    /// The length of the hint's state.
    pub bytes: u32,
    /// Wall clock of the holder when the hint was begun.
    pub since_ms: u64,
    /// The key of the hint itself.
    pub hint_key: Bytes,
}

impl QueueEntry {
    /// The value of the entry in the store.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(12 + self.hint_key.len());
        out.put_u32(self.bytes);
        out.put_u64(self.since_ms);
        out.put_slice(&self.hint_key);
        out.freeze()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<QueueEntry, StorageError> {
        if bytes.len() < 12 {
            return Err(damaged("a hint's queue entry is cut short"));
        }
        Ok(QueueEntry { bytes: bytes.get_u32(), since_ms: bytes.get_u64(), hint_key: bytes })
    }
}

/// A stored hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The place in the queue. Later hints of a node have higher numbers.
    pub sequence: u64,
    /// Wall clock of the holder when the hint was begun.
    pub since_ms: u64,
    /// The state, and the actor under which this node writes versions into this hint. It is not
    /// the actor of the node's own record of the key, if there is one.
    pub record: Record,
}

impl Hint {
    /// The value of the hint in the store.
    pub fn encode(&self) -> Bytes {
        let record = self.record.encode();
        let mut out = BytesMut::with_capacity(RECORD_AT + record.len());
        out.put_u64(self.sequence);
        out.put_u64(self.since_ms);
        let sum = xxh3_64(&out);
        out.put_u64(sum);
        out.put_slice(&record);
        out.freeze()
    }

    /// Reads the result of [`encode`](Hint::encode).
    pub fn decode(mut bytes: Bytes) -> Result<Hint, StorageError> {
        if bytes.len() < RECORD_AT {
            return Err(damaged("a hint is cut short"));
        }
        let record = Record::decode(bytes.split_off(RECORD_AT))?;
        let sum = xxh3_64(&bytes[..16]);
        let (sequence, since_ms) = (bytes.get_u64(), bytes.get_u64());
        if bytes.get_u64() != sum {
            return Err(damaged("a hint fails its checksum"));
        }
        Ok(Hint { sequence, since_ms, record })
    }
}

fn damaged(reason: &str) -> StorageError {
    StorageError::Damaged { reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Actor, State};
    use proptest::prelude::*;

    use super::*;

    fn id(text: &str) -> NodeId {
        text.parse().expect("a good id")
    }

    #[test]
    fn hint_and_queue_entry_round_trip() {
        let record = Record { local_actor: Some(Actor(3, 4)), state: State::default().encode() };
        let hint = Hint { sequence: 7, since_ms: 1 << 41, record };
        assert_eq!(Hint::decode(hint.encode()), Ok(hint));
        let key = hint_key(b"\x00\x01\x01bk", &id("n2"));
        let entry = QueueEntry { bytes: 9, since_ms: 5, hint_key: key.clone() };
        assert_eq!(QueueEntry::decode(entry.encode()), Ok(entry));
        assert_eq!(parse_hint_key(&key), Ok((Bytes::from_static(b"\x00\x01\x01bk"), id("n2"))));
        assert_eq!(parse_queue_key(&queue_key(&id("n2"), 258)), Ok((id("n2"), 258)));
    }

    #[test]
    fn queue_entries_sort_by_target_then_age() {
        assert!(queue_key(&id("n1"), 255) < queue_key(&id("n1"), 256));
        assert!(!queue_key(&id("n10"), 1).starts_with(&queue_prefix(&id("n1"))));
        // Two keys differ even if a key and a target put together give the same bytes.
        assert_ne!(hint_key(b"k", &id("n1")), hint_key(b"kn", &id("1")));
    }

    proptest! {
        #[test]
        fn any_bytes_decode_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            let bytes = Bytes::from(bytes);
            let _ = (Hint::decode(bytes.clone()), QueueEntry::decode(bytes.clone()));
            let _ = (parse_queue_key(&bytes), parse_hint_key(&bytes));
        }

        #[test]
        fn flipped_bit_is_detected(bit in 0usize..(RECORD_AT + 29) * 8) {
            let record = Record { local_actor: None, state: State::default().encode() };
            let mut bytes = Hint { sequence: 1, since_ms: 2, record }.encode().to_vec();
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Hint::decode(bytes.into()).is_err());
        }
    }
}
