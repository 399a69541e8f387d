//! The notes that a node keeps for its next start, as CBOR in the key space `meta`.

use bytes::Bytes;
use dynkv_store::{Space, Storage};
use serde::{Serialize, de::DeserializeOwned};

/// An unreadable note counts as empty.
pub(crate) fn load<T: DeserializeOwned + Default>(storage: &dyn Storage, key: &[u8]) -> T {
    let stored = storage.get(Space::Meta, key).ok().flatten();
    stored.and_then(|bytes| ciborium::from_reader(&bytes[..]).ok()).unwrap_or_default()
}

pub(crate) fn encode(note: &impl Serialize) -> Bytes {
    let mut bytes = Vec::new();
    ciborium::into_writer(note, &mut bytes).expect("writing to memory does not fail");
    bytes.into()
}
