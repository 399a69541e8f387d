//! The data that gossip spreads, and its encoding.
//!
//! Digests travel between releases, so `Hash` spells out the bytes of ids and entries.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use dynkv_gossip::{Codec, Element, GrowSet, Payload};
use dynkv_proto::{Announcement, DecodeError, Holder};
use dynkv_ring::{Entry, NodeId};
use serde::de::DeserializeOwned;

use crate::peers::gossip::configurations::CarriedConfigurations;

/// The data that gossip spreads besides the nodes' states: history entries and configurations. Each
/// part of the tuple is compared separately, but all travel in the same messages.
pub(crate) type Carried = (GrowSet<HistoryEntry>, CarriedConfigurations);

/// A gossip message.
pub(crate) type Message = dynkv_gossip::Message<Id, <Carried as Payload>::Message>;

/// The id of a node in gossip messages: its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) NodeId);

impl Hash for Id {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let text = self.0.as_str().as_bytes();
        let mut padded = [0; 64];
        padded[..text.len()].copy_from_slice(text);
        hash_bytes(&padded, state);
        state.write(&[text.len() as u8]);
    }
}

fn hash_bytes(bytes: &[u8], state: &mut impl Hasher) {
    state.write(&(bytes.len() as u64).to_le_bytes());
    state.write(bytes);
}

impl Codec for Id {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_bytes(self.0.as_str().as_bytes(), to);
    }

    fn decode(from: &mut &[u8]) -> Option<Id> {
        String::decode(from)?.try_into().ok().map(Id)
    }
}

fn encode_bytes(bytes: &[u8], to: &mut Vec<u8>) {
    (bytes.len() as u64).encode(to);
    to.extend_from_slice(bytes);
}

/// The longest accepted message, in bytes. Correct messages are shorter, because their parts are
/// limited: 64 KiB of states, 64 KiB of entries or one entry of 1 MiB, and about 300 KiB of digests
/// and keys.
const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// An entry of the membership history, identified by its canonical bytes. Bytes that are not a
/// valid entry cannot be decoded, so no node passes them on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryEntry {
    pub(crate) entry: Entry,
    bytes: Bytes,
}

impl From<Entry> for HistoryEntry {
    fn from(entry: Entry) -> HistoryEntry {
        let bytes = entry.to_bytes().into();
        HistoryEntry { entry, bytes }
    }
}

impl Hash for HistoryEntry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        hash_bytes(&self.bytes, state);
    }
}

impl Element for HistoryEntry {
    fn size_bytes(&self) -> usize {
        self.bytes.len()
    }
}

impl Codec for HistoryEntry {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_bytes(&self.bytes, to);
    }

    fn decode(from: &mut &[u8]) -> Option<HistoryEntry> {
        let bytes = Vec::decode(from)?;
        Some(HistoryEntry { entry: Entry::from_bytes(&bytes).ok()?, bytes: bytes.into() })
    }
}

/// The replicas of a partition's configuration. The epoch is the version in the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holders(pub(crate) Vec<Holder>);

impl Hash for Holders {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for Holder { node, disk } in &self.0 {
            (node, disk).hash(state);
        }
    }
}

impl Element for Holders {
    fn size_bytes(&self) -> usize {
        // A short node id, and eight bytes for the disk.
        self.0.len() * 24
    }
}

impl Codec for Holders {
    fn encode(&self, to: &mut Vec<u8>) {
        (self.0.len() as u64).encode(to);
        for Holder { node, disk } in &self.0 {
            (Id(*node), *disk).encode(to);
        }
    }

    fn decode(from: &mut &[u8]) -> Option<Holders> {
        let count = u64::decode(from)?;
        let mut holders = Vec::new();
        for _ in 0..count {
            let (Id(node), disk) = Codec::decode(from)?;
            holders.push(Holder { node, disk });
        }
        Some(Holders(holders))
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Message, DecodeError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        let reason = format!("gossip of {} bytes, more than {MESSAGE_BYTES_MAX}", bytes.len());
        return Err(DecodeError::Body { reason });
    }
    Message::from_bytes(bytes).map_err(|error| DecodeError::Body { reason: error.to_string() })
}

pub(crate) fn encode_announcement(announcement: &Announcement) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(announcement, &mut bytes).expect("writing to memory does not fail");
    bytes
}

pub(crate) fn decode_announcement(bytes: &[u8]) -> Result<Announcement, DecodeError> {
    from_cbor(bytes)
}

fn from_cbor<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut rest = bytes;
    let value = ciborium::from_reader(&mut rest)
        .map_err(|error| DecodeError::Body { reason: error.to_string() })?;
    if !rest.is_empty() {
        return Err(DecodeError::Body { reason: format!("{} bytes left over", rest.len()) });
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use dynkv_gossip::{Config, Gossip, Incarnation, Latest};
    use dynkv_ring::Change;
    use proptest::prelude::*;

    use super::*;

    fn id(text: &str) -> NodeId {
        text.parse().expect("a good id")
    }

    fn message() -> Message {
        let mut set = GrowSet::new();
        for time in 0..3 {
            let change = Change::Other { kind: 300, payload: vec![7; 200] };
            set.insert(Entry::new(time, id("n1"), change).expect("short").into())
                .expect("room for three");
        }
        let run = Incarnation { boot: 3, nonce: u64::MAX };
        let mut gossip = Gossip::new(
            Config::default(),
            Id(id("n1")),
            run,
            [],
            (set, CarriedConfigurations::default()),
        );
        gossip.set_state(vec![1; 2000]).expect("short enough");
        gossip.open()
    }

    #[test]
    fn messages_round_trip() {
        let message = message();
        let Message::Exchange(opening) = &message else { panic!("{message:?}") };
        let (entries, _) = opening.payload.as_ref().expect("an opening compares the payload");
        assert_eq!(entries.as_ref().expect("both parts").values.len(), 3);
        assert_eq!(decode(&message.to_bytes()), Ok(message));
        let holders = Holders(vec![Holder { node: id("n1"), disk: u64::MAX }]);
        let mut bytes = Vec::new();
        holders.encode(&mut bytes);
        assert_eq!(Holders::decode(&mut &bytes[..]), Some(holders));
    }

    /// Nodes of other releases compute these values, too.
    #[test]
    fn digests_and_bytes_stay_as_released() {
        let (mut entries, mut configurations) = Carried::default();
        let entry = Entry::new(5, id("n1"), Change::Leave(id("n2"))).expect("valid");
        entries.insert(entry.into()).expect("room");
        let value = Holders(vec![Holder { node: id("n2"), disk: 300 }]);
        configurations.map.insert(9, Latest { version: 4, value }).expect("room");
        let run = Incarnation { boot: 3, nonce: 7 };
        let mut gossip =
            Gossip::new(Config::default(), Id(id("n1")), run, [], (entries, configurations));
        let bytes = gossip.open().to_bytes();
        assert_eq!(
            bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            "00000101004af758acfc170fed15f3a0f9e0e514a8000001026e31030700000000000000010000010101\
             0063a0b7faca70d509e77591badac998be0000014af3ab33f5051d97a2270ca298ec6e1a140000000000\
             000005026e31000300000003026e32010100104a2564a955f8723777681aeb29a015000001090401026e\
             32ac02"
        );
        let longest = dynkv_gossip::Digest::of(&Id(id(&"n".repeat(64))));
        assert_eq!(longest.to_string(), "17c7cf1a2ef9e62ffafa50859e174790");
    }

    #[test]
    fn invalid_entry_is_refused() {
        let mut bytes = message().to_bytes();
        assert!(decode(&[&bytes[..], &[0]].concat()).is_err());
        // Make the issuer of the first entry an invalid id.
        let at = bytes.windows(3).position(|window| window == b"\x02n1").expect("an issuer");
        bytes[at + 1] = b'!';
        assert!(decode(&bytes).is_err());
    }

    proptest! {
        #[test]
        fn decoder_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        ) {
            let _ = decode(&bytes);
            let _ = decode_announcement(&bytes);
            let mut real = message().to_bytes();
            for (at, byte) in changes {
                let at = at.index(real.len());
                real[at] = byte;
            }
            let _ = decode(&real);
        }
    }
}
