//! Reads this node's copy of a key for a client's request.
//!
//! Only these reads use the [cache](super::cache). Verifying and repairs must see the store itself.

use bytes::Bytes;
use dynkv_proto::{Conflict, Digest, State};

use crate::{
    planted::{self, Bug},
    record::{Key, Place},
    replica::{
        store::{Replica, intact},
        trees::index::{index_key, parse_value, place_of},
    },
    storage::{Space, StorageError},
};

/// A state whose values have just passed their checksums.
pub(crate) struct Verified {
    pub(crate) digest: Digest,
    pub(crate) bytes: Bytes,
    pub(crate) state: State,
}

impl Replica {
    /// Whether another thread should read the key, for a requester with the digest `have`.
    pub(crate) fn get_may_wait(&self, key: &Key, have: Option<Digest>) -> bool {
        let cached = || self.records.cache.get(&key.record);
        self.storage.reads_may_wait()
            && cached().is_none_or(|it| it.state.is_none() && Some(it.digest) != have)
    }

    /// Whether the record is known to have this digest. Reads no value.
    pub(crate) fn confirms(&self, key: &Key, digest: Digest) -> bool {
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
    pub(crate) fn get(
        &self,
        key: &Key,
        place: &Place,
        conflict: Conflict,
    ) -> Result<Option<Verified>, StorageError> {
        let cache = &self.records.cache;
        if *place == Place::Home
            && let Some(entry) = cache.get(&key.record)
            && let Some(bytes) = entry.state
            && let Ok(state) = State::decode(bytes.clone())
            && (state.is_intact() || planted::is(Bug::CacheSkipsChecksums))
        {
            self.metrics.reads_cached.inc();
            return Ok(Some(Verified { digest: entry.digest, bytes, state }));
        }
        let before = cache.before_read(&key.record);
        let Some(record) = self.read_at(key, place, conflict)? else { return Ok(None) };
        let digest = record.digest()?;
        let state = match place {
            Place::Home => self.verify(&record, &key.record),
            // Damaged hints are not repaired, so they are not noted.
            Place::Fallback(_) => record.decode_state().and_then(intact),
        };
        if *place == Place::Home && (state.is_ok() || planted::is(Bug::CacheSkipsChecksums)) {
            cache.add(&key.record, before, digest, Some(&record.state));
        }
        Ok(Some(Verified { digest, bytes: record.state, state: state? }))
    }
}
