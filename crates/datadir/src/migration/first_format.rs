//! Converts a store of dynkv 0.1.0, in format 1 without a founding id. Two things change:
//!
//! - The founding gets an id. It is a hash of the founding's entry, so all nodes get the same.
//! - Every partition gets a stored configuration, with the replicas that have its data.
//!
//! Invariant: the replicas of each partition, and their promises, are the same before and after.
//! Epoch 0 would break it. Its replicas are computed from the founding, and 0.1.0 computed others:
//! two nodes without the data would answer "not found", and a node with the data would delete it.
//! Afterwards, ordinary reconfiguration moves the partitions to the nodes that the ring names.

use bytes::Bytes;
use dynkv_proto::{Accepted, Holder, Round};
use dynkv_replica::partitions::CONFIGURATIONS;
use dynkv_ring::{Entry, Founding, FoundingId, History, NodeId};
use dynkv_store::{Space, Storage, StorageError};
use xxhash_rust::xxh3::xxh3_64;

use super::{Writes, placement};

const OLD_CONFIGURATIONS: &[u8] = b"chain/";

/// Added to all epochs. Gossip does not carry epoch 0, so a node with an empty disk would never
/// learn its replicas. The distance also outranks what such a node decides before it learns them.
const EPOCH_SHIFT: u64 = 1000;

/// A stored configuration: epoch, replicas, promised, accepted, joining, holds.
type Cell = (u64, Vec<Holder>, Round, Option<Accepted>, u64, bool);

/// The writes that replace the configurations of all partitions.
pub(super) fn convert_configurations(
    storage: &dyn Storage,
    founding: &Founding,
) -> Result<Writes, StorageError> {
    let mut writes = Vec::new();
    for (partition, homes) in (0..=u16::MAX).zip(placement::homes(founding)) {
        let key = |prefix: &[u8]| Bytes::from([prefix, &partition.to_be_bytes()].concat());
        let cell = convert_cell(storage.get(Space::Meta, &key(OLD_CONFIGURATIONS))?, homes)?;
        writes.push((Space::Meta, key(OLD_CONFIGURATIONS), None));
        writes.push((Space::Meta, key(CONFIGURATIONS), Some(cell)));
    }
    Ok(writes)
}

/// Reads a history of 0.1.0. `None` if the bytes are something else.
///
/// An entry is `time: u64 | length: u8 | issuer | kind: u16 | length: u32 | payload`.
pub(super) fn convert_history(bytes: &[u8]) -> Option<History> {
    const FOUNDING_KIND: [u8; 2] = [0, 1];
    let mut rest = bytes.strip_prefix(&[1])?;
    let mut history = History::new();
    while !rest.is_empty() {
        let (head, tail) = rest.split_at_checked(8 + 1 + usize::from(*rest.get(8)?) + 2)?;
        let (length, tail) = tail.split_first_chunk()?;
        let length = u32::from_be_bytes(*length);
        let (payload, tail) = tail.split_at_checked(length as usize)?;
        let mut entry = rest[..rest.len() - tail.len()].to_vec();
        rest = tail;
        if head.ends_with(&FOUNDING_KIND) {
            // 0.1.0 kept later foundings, without any effect.
            if history.founding().is_some() {
                continue;
            }
            let id = FoundingId::new(xxh3_64(&entry)).get().to_be_bytes();
            entry = [head, &length.checked_add(8)?.to_be_bytes(), &id, payload].concat();
        }
        history.insert(Entry::from_bytes(&entry).ok()?).ok()?;
    }
    Some(history)
}

/// The configuration to store, from the one that 0.1.0 has stored or else the one it computed.
fn convert_cell(stored: Option<Bytes>, homes: Vec<NodeId>) -> Result<Bytes, StorageError> {
    let mut cell: Cell = match stored {
        Some(bytes) => ciborium::from_reader(&bytes[..]).map_err(|_| StorageError::Damaged {
            reason: "the configuration of a partition".into(),
        })?,
        None => {
            let holders = homes.into_iter().map(|node| Holder { node, disk: Holder::FIRST_DISK });
            // Loading sets `holds` for replicas.
            (0, holders.collect(), Round::default(), None, 0, false)
        }
    };
    let (epoch, .., joining, _) = &mut cell;
    *epoch += EPOCH_SHIFT;
    if *joining > 0 {
        *joining += EPOCH_SHIFT;
    }
    let mut bytes = Vec::new();
    ciborium::into_writer(&cell, &mut bytes).expect("writing to memory does not fail");
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entry with which 0.1.0 founds cluster "c": 16 partitions, one replica, member "a".
    fn founding(time: u8) -> Vec<u8> {
        let payload = b"\x01c\0\0\0\x10\x01\0\0\0\x01\x01a\0\0\0\x01\0\0";
        [&[0; 7][..], &[time], b"\x01a\0\x01\0\0\0", &[payload.len() as u8], payload].concat()
    }

    #[test]
    fn first_founding_alone_decides_the_id() {
        let convert = |entries: &[Vec<u8>]| convert_history(&[vec![1], entries.concat()].concat());
        let first = convert(&[founding(1)]).unwrap();
        assert_eq!(convert(&[founding(1), founding(2)]).unwrap(), first);
        assert_ne!(convert(&[founding(2)]).unwrap().founding(), first.founding());
        assert_eq!(convert_history(&first.to_bytes()), None);
        for length in 1..founding(1).len() {
            assert_eq!(convert(&[founding(1)[..length].to_vec()]), None);
        }
    }

    #[test]
    fn change_in_progress_keeps_its_promises() {
        let holders = |name: &str| vec![Holder { node: name.parse().unwrap(), disk: 9 }];
        let accepted = Some(Accepted { ballot: Round(4, 5), members: holders("b") });
        let cell = |epoch| (epoch, holders("a"), Round(6, 7), accepted.clone(), epoch + 1, true);
        let mut stored = Vec::new();
        ciborium::into_writer(&cell(2), &mut stored).unwrap();
        let converted = convert_cell(Some(stored.into()), Vec::new()).unwrap();
        assert_eq!(ciborium::from_reader::<Cell, _>(&converted[..]).unwrap(), cell(1002));
        assert!(convert_cell(Some("?".into()), Vec::new()).is_err());
    }
}
