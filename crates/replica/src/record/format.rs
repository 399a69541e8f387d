//! The encoding of records: what a node stores for one key.
//!
//! ```text
//!  key     0           2        3            3+B
//!          +-----------+--------+------------+-----------+
//!          | partition | B: u8  | bucket     | key       |
//!          +-----------+--------+------------+-----------+
//!            u16
//!
//!  value   0        1                9                17              25
//!          +--------+----------------+----------------+---------------+-------------------+
//!          | format | incarnation    | birth          | checksum      | State::encode     |
//!          +--------+----------------+----------------+---------------+-------------------+
//!            1        local actor, u64 each; 0, 0: none  xxh3-64 of everything else but the values
//! ```
//!
//! Numbers are big-endian. The keys of a bucket within a partition are adjacent and in byte order,
//! so that a listing is one scan. The local actor is the actor under which this node writes
//! versions of the key; it never leaves the node. The values have hashes of their own in the
//! state's header.

use bytes::{BufMut, Bytes, BytesMut};
use dynkv_proto::{Actor, DecodeError, Digest, State};
use dynkv_ring::PartitionId;
use dynkv_store::StorageError;
use xxhash_rust::xxh3::Xxh3Default;

const FORMAT: u8 = 1;
/// The numbers that later formats will take. Any other first byte is damage.
const LATER_FORMATS: std::ops::Range<u8> = 2..16;
const STATE_AT: usize = 25;
const PARTITION_BYTES: usize = 2;

/// The storage key of a record.
pub fn record_key(partition: PartitionId, bucket: &str, key: &[u8]) -> Bytes {
    // At most 65,536 partitions and 64 bytes of bucket name: requests are checked for both.
    let [high, low] = (partition.0 as u16).to_be_bytes();
    [&[high, low, bucket.len() as u8], bucket.as_bytes(), key].concat().into()
}

/// Splits a record key into bucket and key. `None` if it has another form.
pub fn parse_record_key(record_key: &Bytes) -> Option<(String, Bytes)> {
    parse_name(&name_of(record_key))
}

/// Like [`parse_record_key`], but copies nothing.
pub(crate) fn split_record_key(record_key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = record_key.get(PARTITION_BYTES..)?.split_first()?;
    rest.split_at_checked(usize::from(*len))
}

/// The name of a record: its key without the partition.
pub fn name_of(record_key: &Bytes) -> Bytes {
    record_key.slice(PARTITION_BYTES.min(record_key.len())..)
}

/// Splits the name of a record into bucket and key. `None` if it has another form.
pub fn parse_name(name: &Bytes) -> Option<(String, Bytes)> {
    let &len = name.first()?;
    let key_at = 1 + usize::from(len);
    let bucket = std::str::from_utf8(name.get(1..key_at)?).ok()?;
    Some((bucket.to_owned(), name.slice(key_at..)))
}

/// The partition of a record key.
pub fn partition_of(record: &[u8]) -> u32 {
    record.first_chunk().map_or(0, |partition| u32::from(u16::from_be_bytes(*partition)))
}

/// The prefix of all record keys of a partition.
pub fn partition_prefix(partition: PartitionId) -> Bytes {
    // At most 65,536 partitions.
    Bytes::copy_from_slice(&(partition.0 as u16).to_be_bytes())
}

/// The prefix of all record keys of a bucket within a partition.
pub fn bucket_prefix(partition: PartitionId, bucket: &str) -> Bytes {
    record_key(partition, bucket, &[])
}

/// A stored record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The actor under which this node writes versions of this key, if it has written any.
    pub local_actor: Option<Actor>,
    /// The encoded state.
    pub state: Bytes,
}

impl Record {
    /// The stored bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(STATE_AT + self.state.len());
        let actor = self.local_actor.unwrap_or_default();
        out.put_u8(FORMAT);
        out.put_u64(actor.0);
        out.put_u64(actor.1);
        let sum = checksum(&out, &self.state);
        out.put_u64(sum);
        out.put_slice(&self.state);
        out.freeze()
    }

    /// The length of the state in a stored record of this length.
    pub(crate) fn state_length(stored_bytes: u64) -> Option<u64> {
        stored_bytes.checked_sub(STATE_AT as u64)
    }

    /// Decodes stored bytes without copying the state.
    ///
    /// # Errors
    /// [`StorageError::Newer`] for a later format, and [`StorageError::Damaged`] for anything else
    /// that `encode` did not write.
    pub fn decode(bytes: Bytes) -> Result<Record, StorageError> {
        let damaged = |reason: &str| StorageError::Damaged { reason: reason.into() };
        if let Some(format) = bytes.first().filter(|format| LATER_FORMATS.contains(format))
            // Otherwise only the first byte is damaged.
            && Record::decode([&[FORMAT], &bytes[1..]].concat().into()).is_err()
        {
            let version = env!("CARGO_PKG_VERSION");
            let reason = format!(
                "it has format {format}, and dynkv {version} knows format {FORMAT}: upgrade the node"
            );
            return Err(StorageError::Newer { reason });
        }
        let Some(head) = bytes.first_chunk::<STATE_AT>() else {
            return Err(damaged("a record is cut short"));
        };
        let number =
            |at: usize| head[at..at + 8].iter().fold(0u64, |n, byte| n << 8 | u64::from(*byte));
        let actor = Actor(number(1), number(9));
        let state = bytes.slice(STATE_AT..);
        if head[0] != FORMAT || checksum(&head[..17], &state) != number(17) {
            return Err(damaged("a record fails its checksum"));
        }
        Ok(Record { local_actor: (actor != Actor::default()).then_some(actor), state })
    }

    /// The length of the encoded record, without its key.
    pub fn stored_bytes(&self) -> u64 {
        (STATE_AT + self.state.len()) as u64
    }

    /// The digest of the state, the same on every replica that holds it.
    pub fn digest(&self) -> Result<Digest, StorageError> {
        State::digest(&self.state).map_err(unreadable)
    }

    /// The decoded state. Its values are not verified.
    pub fn decode_state(&self) -> Result<State, StorageError> {
        State::decode(self.state.clone()).map_err(unreadable)
    }
}

/// The error for a stored state that cannot be decoded.
pub fn unreadable(error: DecodeError) -> StorageError {
    let reason = error.to_string();
    match error {
        DecodeError::Newer { .. } => StorageError::Newer { reason },
        _ => StorageError::Damaged { reason },
    }
}

/// The checksum of the record's head and the state's header. A wrong bit of a hollow version needs
/// none, because the lengths of the values then do not add up.
fn checksum(head: &[u8], state: &[u8]) -> u64 {
    let mut hasher = Xxh3Default::new();
    hasher.update(head);
    hasher.update(&state[..state.len().min(State::header_bytes(state))]);
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn record() -> Record {
        Record { local_actor: Some(Actor(7, 9)), state: State::default().encode() }
    }

    #[test]
    fn record_round_trip() {
        for local_actor in [None, Some(Actor(1, 0)), Some(Actor(u64::MAX, u64::MAX))] {
            let record = Record { local_actor, ..record() };
            assert_eq!(Record::decode(record.encode()), Ok(record));
        }
    }

    #[test]
    fn record_keys_sort_by_bucket_then_key() {
        let key = |bucket: &str, key: &str| record_key(PartitionId(258), bucket, key.as_bytes());
        assert_eq!(&key("b", "k")[..], b"\x01\x02\x01bk");
        assert_eq!(parse_record_key(&key("b", "k")), Some(("b".into(), "k".into())));
        assert_eq!(parse_record_key(&Bytes::from_static(b"\x01\x02\x03bk")), None);
        assert!(key("b", "a") < key("b", "b"));
        assert!(key("b", "zz").starts_with(&bucket_prefix(PartitionId(258), "b")));
        assert!(!key("bb", "").starts_with(&bucket_prefix(PartitionId(258), "b")));
    }

    proptest! {
        #[test]
        fn flipped_bit_is_detected(bit in 0usize..(STATE_AT + 4) * 8) {
            let mut bytes = record().encode().to_vec();
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let is_damage = matches!(Record::decode(bytes.into()), Err(StorageError::Damaged { .. }));
            prop_assert!(is_damage);
        }

        #[test]
        fn any_bytes_decode_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(record) = Record::decode(bytes.into()) {
                let _ = (record.digest(), record.decode_state());
            }
        }
    }
}
