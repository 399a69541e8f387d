//! A map in which the greatest version of each value wins.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::fmt;
use core::hash::Hash;
use core::ops::RangeInclusive;

use crate::map_message::Prefix;
use crate::{Digest, Versioned};

/// The limits of a [`VersionedMap`] or a [`GrowSet`](crate::GrowSet).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Limits {
    /// The greatest number of entries. Further entries from other nodes are refused and counted.
    /// Default: 100,000.
    pub entries_max: usize,
    /// The greatest number of bytes of values in a message, measured by [`Versioned::size_bytes`].
    /// A larger value is sent alone. Keys and digests come on top, and a limit above the default
    /// allows more of them. Default: 8 KiB, so that a message fits a UDP datagram.
    pub message_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { entries_max: 100_000, message_bytes_max: 8 * 1024 }
    }
}

/// A map that nodes merge: for each key the greatest [version](Versioned) wins. Keys are never
/// removed.
///
/// Two maps find their differences by comparing digests of ever smaller parts of the key space,
/// which is a trie over the keys' hashes with 16 branches at each node. A single difference among a
/// million keys is found in six messages of some hundred bytes. Only missing values are sent.
///
/// # Examples
///
/// ```
/// use dynkv_gossip::{Latest, Payload, VersionedMap};
///
/// // The configuration of each partition: the highest epoch wins.
/// let config = |epoch, members: &str| Latest { version: epoch, value: members.to_owned() };
/// let mut a = VersionedMap::new();
/// let mut b = VersionedMap::new();
/// a.insert(7u16, config(1, "n1 n2 n3"))?;
/// b.insert(7, config(2, "n1 n2 n4"))?;
/// b.insert(8, config(1, "n2 n3 n4"))?;
///
/// // `Gossip` delivers these messages; here a loop does.
/// let mut message = Some(a.open());
/// while let Some(question) = message {
///     let Some(answer) = b.handle(question).answer else { break };
///     message = a.handle(answer).answer;
/// }
/// assert_eq!(a.digest(), b.digest());
/// assert_eq!(a.get(&7).unwrap().value, "n1 n2 n4");
/// # Ok::<(), dynkv_gossip::MapFull>(())
/// ```
#[derive(Clone)]
pub struct VersionedMap<K, V> {
    /// The entries by the hash of their key, which spreads any keys evenly.
    slots: BTreeMap<u128, Slot<K, V>>,
    /// The digest of all entries, which every round compares.
    digest: Digest,
    /// The hashes of the latest changes, newest last, each with the number of messages that should
    /// still include it.
    recent: VecDeque<(u128, u8)>,
    limits: Limits,
    refused: u64,
}

/// The number of messages that include a recent change unasked. The receiver often has the change
/// already, but two such receivers in a row are rare while the change is young.
const SENDS: u8 = 2;
/// The most recent changes to remember. Comparing digests finds the older ones.
const RECENT_MAX: usize = 32;
/// The most bytes of recent changes in a message.
const RECENT_BYTES_MAX: usize = 1024;

#[derive(Clone)]
pub(crate) struct Slot<K, V> {
    pub(crate) key: K,
    pub(crate) value: V,
    digest: Digest,
}

/// The result of merging an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merged {
    /// The value or its version has changed.
    Changed,
    /// The map had this version or a greater one.
    Known,
    /// The map is full.
    Refused,
}

impl<K, V> VersionedMap<K, V> {
    /// All entries, ordered by the hashes of their keys.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> {
        self.slots.values().map(|slot| (&slot.key, &slot.value))
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The digest of all keys and their versions.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The number of values from other nodes that were refused because the map was full.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused
    }
}

impl<K: Hash + Clone + Eq, V: Versioned> VersionedMap<K, V> {
    /// An empty map with the default limits.
    #[must_use]
    pub fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// An empty map.
    #[must_use]
    pub fn with_limits(limits: Limits) -> Self {
        Self {
            slots: BTreeMap::new(),
            digest: Digest::EMPTY,
            recent: VecDeque::new(),
            limits,
            refused: 0,
        }
    }

    /// Merges a value into the entry of the key. Returns whether the entry changed.
    ///
    /// # Errors
    ///
    /// If the key is new and the map is full, or if another key has the same hash, which happens
    /// only on purpose. Nothing has changed then.
    pub fn insert(&mut self, key: K, value: V) -> Result<bool, MapFull> {
        match self.merge(key, value) {
            Merged::Changed => Ok(true),
            Merged::Known => Ok(false),
            Merged::Refused => Err(MapFull { entries_max: self.limits.entries_max }),
        }
    }

    /// The value under a key.
    #[must_use]
    pub fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let slot = self.slots.get(&hash(key)).filter(|slot| slot.key.borrow() == key);
        slot.map(|slot| &slot.value)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.slots.len() >= self.limits.entries_max
    }

    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    pub(crate) fn count_refused(&mut self) {
        self.refused += 1;
    }

    pub(crate) fn merge(&mut self, key: K, value: V) -> Merged {
        let at = hash(&key);
        let full = self.is_full();
        let Some(slot) = self.slots.get_mut(&at) else {
            if full {
                return Merged::Refused;
            }
            let digest = Digest::of_entry(&key, &value.version());
            self.digest = self.digest.plus(digest);
            self.slots.insert(at, Slot { key, value, digest });
            self.mark_recent(at);
            return Merged::Changed;
        };
        if slot.key != key {
            // Two keys with one hash, which happens only on purpose.
            return Merged::Refused;
        }
        slot.value.merge(value);
        let digest = Digest::of_entry(&key, &slot.value.version());
        if digest == slot.digest {
            return Merged::Known;
        }
        self.digest = self.digest.minus(slot.digest).plus(digest);
        slot.digest = digest;
        self.mark_recent(at);
        Merged::Changed
    }

    fn mark_recent(&mut self, at: u128) {
        self.recent.retain(|(known, _)| *known != at);
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((at, SENDS));
    }

    /// The recent changes for the next message, the latest first.
    pub(crate) fn take_recent(&mut self) -> Vec<(K, V)> {
        let mut taken = Vec::new();
        let bytes_max = self.limits.message_bytes_max.min(RECENT_BYTES_MAX);
        let mut bytes = 0;
        for (at, sends_left) in self.recent.iter_mut().rev() {
            // Drop changes of removed entries, and those too large for any message.
            let slot = self.slots.get(at).filter(|slot| slot.value.size_bytes() <= bytes_max);
            let Some(slot) = slot else {
                *sends_left = 0;
                continue;
            };
            let size = slot.value.size_bytes();
            if bytes + size <= bytes_max {
                bytes += size;
                *sends_left -= 1;
                taken.push((slot.key.clone(), slot.value.clone()));
            }
        }
        self.recent.retain(|(_, sends_left)| *sends_left > 0);
        taken
    }

    /// Removes an entry. It comes back if another node sends it again.
    pub(crate) fn remove(&mut self, key: &K) {
        if self.get(key).is_none() {
            return;
        }
        if let Some(slot) = self.slots.remove(&hash(key)) {
            self.digest = self.digest.minus(slot.digest);
        }
    }

    pub(crate) fn slot(&self, at: u128) -> Option<&Slot<K, V>> {
        self.slots.get(&at)
    }

    pub(crate) fn range(
        &self,
        range: RangeInclusive<u128>,
    ) -> impl Iterator<Item = (u128, &Slot<K, V>)> {
        self.slots.range(range).map(|(at, slot)| (*at, slot))
    }

    pub(crate) fn digest_of(&self, prefix: Prefix) -> Digest {
        if prefix == Prefix::ROOT {
            return self.digest;
        }
        self.range(prefix.range()).fold(Digest::EMPTY, |sum, (_, slot)| sum.plus(slot.digest))
    }
}

/// The position of a key in the trie.
pub(crate) fn hash<K: Hash + ?Sized>(key: &K) -> u128 {
    Digest::of(key).as_u128()
}

impl<K: Hash + Clone + Eq, V: Versioned> Default for VersionedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

/// Whether the maps have the same keys at the same versions.
impl<K, V> PartialEq for VersionedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl<K, V> Eq for VersionedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for VersionedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// A map or a set is full. Nothing was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MapFull {
    /// The limit.
    pub entries_max: usize,
}

impl fmt::Display for MapFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the limit of {} entries is reached; nothing was added; raise `Limits::entries_max` \
             on every node",
            self.entries_max
        )
    }
}

impl core::error::Error for MapFull {}
