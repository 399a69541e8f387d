//! Reads this node's copy of a key for a client's request.
//!
//! Only these reads use the [cache](super::cache). Verifying and healing must see the store itself.

use bytes::Bytes;
use dynkv_proto::{Conflict, Digest, State};
use dynkv_store::{Space, StorageError};

use crate::{
    cache::Entry,
    record::{Key, Place},
    store::{Replica, intact},
    trees::index::{index_key, parse_value, place_of},
};

/// A state whose values have just passed their checksums.
pub struct Verified {
    pub digest: Digest,
    pub bytes: Bytes,
    pub state: State,
}

impl Verified {
    /// Memory can be damaged, too, and read repair would spread a damaged header.
    fn from_cache(Entry { digest, state }: Entry) -> Option<Verified> {
        let bytes = state.filter(|bytes| State::digest(bytes).is_ok_and(|it| it == digest))?;
        let state = State::decode(bytes.clone()).ok()?;
        state.is_intact().then_some(Verified { digest, bytes, state })
    }
}

impl Replica {
    /// A record whose stored copy is known to be damaged does not count as cached.
    fn cached(&self, key: &Key) -> Option<Entry> {
        let entry = self.records.cache.get(&key.record);
        entry.filter(|_| !self.damaged.contains(&key.record))
    }

    /// Whether another thread should read the key, for a requester with the digest `have`.
    pub fn get_may_wait(&self, key: &Key, have: Option<Digest>) -> bool {
        self.storage.reads_may_wait()
            && self.cached(key).is_none_or(|it| it.state.is_none() && Some(it.digest) != have)
    }

    /// Whether the record is known to have this digest. Reads no value.
    pub fn confirms(&self, key: &Key, digest: Digest) -> bool {
        let cache = &self.records.cache;
        if let Some(entry) = cache.get(&key.record) {
            return entry.digest == digest;
        }
        let before = cache.before_read(&key.record);
        let entry = self.storage.get(Space::Digests, &index_key(place_of(&key.at()), &key.record));
        let indexed = entry.ok().flatten().and_then(|value| parse_value(&value).ok());
        let is_same = indexed.is_some_and(|summary| summary.digest == digest);
        if is_same {
            cache.add(&key.record, before, digest, None);
        }
        is_same
    }

    /// This node's record of `key`, or its merged hints.
    pub fn get(
        &self,
        key: &Key,
        place: &Place,
        conflict: Conflict,
    ) -> Result<Option<Verified>, StorageError> {
        let cache = &self.records.cache;
        if *place == Place::Home
            && let Some(verified) = self.cached(key).and_then(Verified::from_cache)
        {
            self.metrics.reads_cached.inc();
            return Ok(Some(verified));
        }
        let before = cache.before_read(&key.record);
        let Some(record) = self.read_at(key, place, conflict)? else { return Ok(None) };
        let digest = record.digest()?;
        let state = match place {
            Place::Home => self.verify(&record, &key.record),
            // Damaged hints are not repaired, so they are not noted.
            Place::Fallback(_) => record.decode_state().and_then(intact),
        };
        if *place == Place::Home && state.is_ok() {
            cache.add(&key.record, before, digest, Some(&record.state));
        }
        Ok(Some(Verified { digest, bytes: record.state, state: state? }))
    }
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Actor, PutId, Version};
    use dynkv_vclock::CausalContext;

    use super::*;

    #[test]
    fn any_flipped_bit_of_a_cached_state_is_noticed() {
        let (mut state, version) = (State::default(), Version::new(PutId(1), "value"));
        state.put(Actor(1, 0), &CausalContext::new(), version, Conflict::Siblings).unwrap();
        let bytes = state.encode();
        let digest = State::digest(&bytes).unwrap();
        let read = |bytes| Verified::from_cache(Entry { digest, state: Some(bytes) });
        assert!(read(bytes.clone()).is_some());
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read(damaged.into()).is_none(), "bit {bit}");
        }
    }
}
