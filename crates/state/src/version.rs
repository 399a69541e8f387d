//! One version of a key. Only this file knows the reserved names in its metadata.
//!
//! The field, the expiry and the life of a version are metadata, because a further part of its
//! header would change the digests of all stored states.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::Bytes;
use dynkv_vclock::{Dot, HybridTime};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Actor, DecodeError, PutId, array};

/// The expiry of elements whose lifetime was removed: the end of the year 9999. A merge
/// cannot take an expiry away, but only raise it. Readers see no expiry in its place.
pub const FOREVER_MS: u64 = 253_402_300_800_000;

/// Names of metadata that begin with this character belong to the store.
pub const RESERVED_META_PREFIX: char = '\0';

/// The name under which a version has its expiry.
const EXPIRES: &str = "\0expires";

/// The names under which a version's metadata has the field, for a value and for an increment.
const VALUE_OF: &str = "\0field";
const INCREMENT_OF: &str = "\0increment";

/// The name under which a value's metadata has its life, unless that is 0.
const LIFE: &str = "\0life";

/// The name under which the copy of a resumed put has the name of its mark.
const READ: &str = "\0read";

/// The name under which a version has the time of the latest mark in its writer's context.
const AFTER_MARK: &str = "\0after";

/// The name that marks the setting of a map's lifetime. It is an element without a field's name.
const SETTING: &str = "\0setting";

/// The name that marks a lifetime as chosen by a caller.
const OWN_LIFETIME: &str = "\0own";

/// The name under which the offset of a sum lists its sources.
const SOURCES: &str = "\0sources";

/// The name under which a hollow version has the length of its value. It exists only in memory.
const HOLLOW: &str = "\0hollow";

/// One version of a key: a value or a tombstone, with its metadata.
#[derive(Clone, Debug, Eq)]
pub struct Version {
    /// When it was written. Only `lww` buckets compare versions by time.
    pub time: HybridTime,
    /// The id of the put that wrote it.
    pub put_id: PutId,
    /// Whether it is a tombstone.
    pub tombstone: bool,
    /// The MIME type that the writer gave, or empty.
    pub content_type: String,
    /// The metadata that the writer gave.
    pub meta: BTreeMap<String, String>,
    /// The value; empty for a tombstone, and for a [hollow](Version::is_hollow) version.
    pub value: Bytes,
    /// The xxh3-64 hash of the value, computed by the writing client.
    pub hash: u64,
}

impl PartialEq for Version {
    fn eq(&self, other: &Version) -> bool {
        // An empty text points to no memory, and on some processors that makes `memcmp` very slow.
        let same = |a: &[u8], b: &[u8]| a.len() == b.len() && (a.is_empty() || a == b);
        let Version { time, put_id, tombstone, content_type, meta, value, hash } = self;
        (*time, *put_id, *tombstone, *hash)
            == (other.time, other.put_id, other.tombstone, other.hash)
            && same(content_type.as_bytes(), other.content_type.as_bytes())
            && *meta == other.meta
            && same(value, &other.value)
    }
}

/// What a [`Version`] holds. The elements of a map come with the name of their field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// An ordinary value.
    Value,
    /// The mark that a delete leaves.
    Tombstone,
    /// A value that was assigned to a field.
    Field(&'a str),
    /// The increment of one change that has an id.
    Increment(&'a str),
    /// The sum of one writer's increments that have no id.
    Tally(&'a str),
    /// An expired value whose bytes were freed, with its field if it has one.
    Hollow(Option<&'a str>),
}

impl Version {
    /// An ordinary value without metadata. It gets its time when it is written.
    pub fn new(put_id: PutId, value: impl Into<Bytes>) -> Version {
        let (time, value) = (HybridTime::MIN, value.into());
        let (content_type, meta) = Default::default();
        Version {
            time,
            put_id,
            tombstone: false,
            content_type,
            meta,
            hash: value_hash(&value),
            value,
        }
    }

    /// What the version under `dot` holds.
    pub fn content(&self, dot: &Dot<Actor>) -> Content<'_> {
        match self.field().map(String::as_str) {
            None if self.tombstone => Content::Tombstone,
            field if self.is_hollow() => Content::Hollow(field),
            None => Content::Value,
            Some(field) if dot.actor.is_tally() => Content::Tally(field),
            Some(field) if self.is_increment() => Content::Increment(field),
            Some(field) => Content::Field(field),
        }
    }

    /// The metadata that the writer gave, without the reserved names.
    pub fn user_meta(&self) -> impl Iterator<Item = (&String, &String)> {
        self.meta.iter().filter(|(name, _)| !name.starts_with(RESERVED_META_PREFIX))
    }

    /// Makes the version an element of a map.
    pub(crate) fn set_field(&mut self, field: String, is_increment: bool) {
        self.meta.insert(if is_increment { INCREMENT_OF } else { VALUE_OF }.into(), field);
    }

    /// The names of the tallies that an offset cancels.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &str> {
        self.meta.get(SOURCES).map_or("", String::as_str).split(' ')
    }

    pub(crate) fn set_sources(&mut self, names: &[String]) {
        self.meta.insert(SOURCES.into(), names.join(" "));
    }

    /// Whether it is an element of a map.
    pub fn is_element(&self) -> bool {
        self.field().is_some()
    }

    /// Whether it holds the lifetime of a map with [one life](crate::MapLife). It is then an
    /// element that readers do not get.
    pub fn is_setting(&self) -> bool {
        self.meta.contains_key(SETTING)
    }

    pub(crate) fn mark_setting(&mut self) {
        self.set_field(String::new(), false);
        self.meta.insert(SETTING.into(), String::new());
    }

    /// Whether it has the mark of [`State::has_own_lifetime`](crate::State::has_own_lifetime).
    pub fn has_own_lifetime(&self) -> bool {
        self.meta.contains_key(OWN_LIFETIME)
    }

    /// Sets that mark on the copy of an element that a reader gets.
    pub fn mark_own_lifetime(&mut self) {
        self.meta.insert(OWN_LIFETIME.into(), String::new());
    }

    /// Whether it is an increment of a field, or a tally.
    pub fn is_increment(&self) -> bool {
        self.meta.contains_key(INCREMENT_OF)
    }

    /// The name of the field, if it is an element of a map.
    pub fn field(&self) -> Option<&String> {
        self.meta.get(VALUE_OF).or_else(|| self.meta.get(INCREMENT_OF))
    }

    /// When the value expires, in milliseconds since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        self.meta.get(EXPIRES)?.parse().ok()
    }

    /// The expiry that readers see. See [`FOREVER_MS`].
    pub fn shown_expires_ms(&self) -> Option<u64> {
        self.expires_ms().filter(|expires_ms| *expires_ms != FOREVER_MS)
    }

    /// Whether the value has expired at `now_ms`. A [hollow](Version::is_hollow) one always has.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_by(now_ms) || self.is_hollow()
    }

    /// Whether the expiry is not after `now_ms`. Unlike [`is_expired`](Version::is_expired), this
    /// is the same on all replicas with the same digest.
    pub fn expires_by(&self, now_ms: u64) -> bool {
        self.expires_ms().is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Sets or removes the expiry. That of a version with a dot must not become earlier.
    pub fn set_expires_ms(&mut self, expires_ms: Option<u64>) {
        match expires_ms {
            Some(expires_ms) => self.meta.insert(EXPIRES.into(), expires_ms.to_string()),
            None => self.meta.remove(EXPIRES),
        };
    }

    /// The life to which the value belongs; 0 if neither its bucket nor its put asked for one.
    pub fn life(&self) -> u64 {
        self.meta.get(LIFE).and_then(|life| life.parse().ok()).unwrap_or(0)
    }

    /// Sets the life. A version that has a dot must not be changed.
    pub fn set_life(&mut self, life: u64) {
        match life {
            0 => self.meta.remove(LIFE),
            life => self.meta.insert(LIFE.into(), life.to_string()),
        };
    }

    /// The name of its [mark](crate::PutMark), if that is not the name of its put.
    pub(crate) fn read_name(&self) -> Option<u64> {
        self.meta.get(READ)?.parse().ok()
    }

    pub(crate) fn set_read_name(&mut self, name: u64) {
        self.meta.insert(READ.into(), name.to_string());
    }

    /// The time of the latest [mark](crate::PutMark) that its writer has read.
    pub(crate) fn after_mark_ms(&self) -> Option<u64> {
        self.meta.get(AFTER_MARK)?.parse().ok()
    }

    pub(crate) fn set_after_mark_ms(&mut self, time_ms: u64) {
        self.meta.insert(AFTER_MARK.into(), time_ms.to_string());
    }

    /// Whether the value has expired, and a replica has freed its bytes.
    pub fn is_hollow(&self) -> bool {
        self.value.is_empty() && self.meta.contains_key(HOLLOW)
    }

    /// The time from which the bytes of the value may be freed. `None` if they never may, or if
    /// there are none. An increment keeps its few bytes, because merges need the amount of a tally.
    pub fn freeable_at_ms(&self) -> Option<u64> {
        self.expires_ms().filter(|_| !self.value.is_empty() && !self.is_increment())
    }

    /// The length with which the value was written.
    pub(crate) fn written_len(&self) -> u64 {
        let freed = self.value.is_empty().then(|| self.meta.get(HOLLOW)?.parse().ok()).flatten();
        freed.unwrap_or(self.value.len() as u64)
    }

    /// Encodes like the [`VersionHeader`] of the version, but copies no metadata.
    pub(crate) fn header(&self, dot: &Dot<Actor>) -> impl Serialize {
        let mut meta = Cow::Borrowed(&self.meta);
        if self.meta.contains_key(HOLLOW) {
            meta.to_mut().remove(HOLLOW);
        }
        let Version { time, put_id, tombstone, content_type, hash, .. } = self;
        let flags = if *tombstone { TOMBSTONE } else { 0 };
        (dot.actor, dot.counter, time, put_id, flags, content_type, meta, self.written_len(), hash)
    }

    /// Drops the bytes of the value.
    pub(crate) fn make_hollow(&mut self) {
        self.meta.insert(HOLLOW.into(), self.written_len().to_string());
        self.value = Bytes::new();
    }

    /// Whether the value matches its hash. A hollow version has nothing that could be damaged.
    pub fn is_intact(&self) -> bool {
        value_hash(&self.value) == self.hash || self.is_hollow()
    }
}

/// The hash that is sent and stored with each value: xxh3-64.
pub fn value_hash(value: &[u8]) -> u64 {
    xxh3_64(value)
}

array! {
    /// A version without its value, which follows the header.
    pub VersionHeader {
        /// The actor in the version's dot.
        actor: Actor,
        /// The counter in the version's dot.
        counter: u64,
        /// When it was written.
        time: HybridTime,
        /// The id of the put that wrote it.
        put_id: PutId,
        /// Bit 0 is set for a tombstone. The other bits are zero.
        flags: u8,
        /// The MIME type, or empty.
        content_type: String,
        /// The writer's metadata.
        meta: BTreeMap<String, String>,
        /// The length of the value, in bytes.
        len: u64,
        /// The xxh3-64 hash of the value.
        hash: u64,
    }
}

/// The bit for tombstones in [`VersionHeader::flags`].
pub(crate) const TOMBSTONE: u8 = 1;

impl VersionHeader {
    /// Creates the header of `version`, whose dot is `dot`.
    pub fn new(dot: &Dot<Actor>, version: &Version) -> VersionHeader {
        VersionHeader::without(dot, version, &[HOLLOW])
    }

    /// The header for a client, which would take the expiry and the life for metadata, and could
    /// not put them back. `has_own_lifetime` is [that of the state](crate::State::has_own_lifetime).
    pub fn for_client(
        dot: &Dot<Actor>,
        version: &Version,
        has_own_lifetime: bool,
    ) -> VersionHeader {
        let hidden = [HOLLOW, EXPIRES, LIFE, READ, AFTER_MARK];
        let mut header = VersionHeader::without(dot, version, &hidden);
        if has_own_lifetime
            && version.is_element()
            && (version.expires_ms().is_some() || version.life() > 0)
        {
            header.meta.insert(OWN_LIFETIME.into(), String::new());
        }
        header
    }

    fn without(dot: &Dot<Actor>, version: &Version, hidden: &[&str]) -> VersionHeader {
        let mut meta = BTreeMap::new();
        for (name, text) in version.meta.iter().filter(|(it, _)| !hidden.contains(&it.as_str())) {
            meta.insert(name.clone(), text.clone());
        }
        VersionHeader {
            actor: dot.actor,
            counter: dot.counter,
            time: version.time,
            put_id: version.put_id,
            flags: if version.tombstone { TOMBSTONE } else { 0 },
            content_type: version.content_type.clone(),
            meta,
            len: version.written_len(),
            hash: version.hash,
        }
    }

    /// Returns the version and its dot. Removes its value from the start of `body`.
    ///
    /// # Errors
    /// [`DecodeError::Body`] if `body` is shorter than the value.
    pub fn into_version(self, body: &mut Bytes) -> Result<(Dot<Actor>, Version), DecodeError> {
        let len = usize::try_from(self.len).unwrap_or(usize::MAX);
        if len > body.len() {
            return Err(DecodeError::Body {
                reason: format!("a value has {len} bytes, but only {} are left", body.len()),
            });
        }
        let version = Version {
            time: self.time,
            put_id: self.put_id,
            tombstone: self.flags & TOMBSTONE != 0,
            content_type: self.content_type,
            meta: self.meta,
            value: body.split_to(len),
            hash: self.hash,
        };
        Ok((Dot { actor: self.actor, counter: self.counter }, version))
    }

    /// The header from which [`into_version`](VersionHeader::into_version) makes a hollow version.
    pub(crate) fn hollow(mut self) -> VersionHeader {
        self.meta.insert(HOLLOW.into(), std::mem::take(&mut self.len).to_string());
        self
    }

    /// Whether the metadata has the mark of a hollow version, which must never be encoded.
    pub(crate) fn is_marked_hollow(&self) -> bool {
        self.meta.contains_key(HOLLOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cbor::to_cbor;

    #[test]
    fn both_headers_have_the_same_bytes() {
        let (dot, mut value) = (Dot::new(Actor(1, 2), 3), Version::new(PutId(4), "value"));
        value.content_type = "text/plain".into();
        value.set_expires_ms(Some(6));
        let mut hollow = value.clone();
        hollow.make_hollow();
        for version in [value, hollow, Version { tombstone: true, ..Version::new(PutId(7), "") }] {
            assert_eq!(
                to_cbor(&version.header(&dot)),
                to_cbor(&VersionHeader::new(&dot, &version))
            );
        }
    }
}
