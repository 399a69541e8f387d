//! The membership history: a grow-only set of entries.

use alloc::collections::{BTreeSet, btree_set};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering as Memory};

use md5::{Digest, Md5};

use crate::codec::{self, Reader};
use crate::{DecodeError, Entry, Founding, FoundingId};

/// All changes of a cluster's membership (section 4.8.1 of the Dynamo paper): a grow-only set.
///
/// Histories merge by union, so merging is commutative, associative and idempotent. Nodes that
/// exchange their histories, in whatever order, end up with the same one, and
/// [`Membership::fold`](crate::Membership::fold) makes the same ring of it everywhere. Entries are
/// never edited or removed. At most [`History::MAX_ENTRIES`] entries fit.
///
/// A history has at most one founding. Two histories with different foundings belong to different
/// clusters and are never merged.
///
/// # Bytes
///
/// The encoding is canonical - equal histories have equal bytes. Numbers are big-endian.
///
/// ```text
/// history   +--------+-------+-------+ ...      entries strictly ascending, to the end
///           | 1 (u8) | entry | entry |
///           +--------+-------+-------+ ...
///
/// entry     +------------+--------+------------+-----------+---------+
///           | time (u64) | issuer | kind (u16) | len (u32) | payload |
///           |            | (text) |            |           | (len B) |
///           +------------+--------+------------+-----------+---------+
///
/// text      +----------+-------+          member   +------+--------------+------+------+
///           | len (u8) | UTF-8 |                   | id   | weight (u32) | zone | host |
///           +----------+-------+                   | text |              | text | text |
///                                                  +------+--------------+------+------+
///
/// kind      payload                                                             at most
///   1 create   founding (u64, not 0), cluster (text), partitions (u32),
///              replicas (u8), count (u32), members                                1 MiB
///   2 join     member
///   3 leave    id (text)
///   4 left     id (text)
///   5 remove   id (text)
///   6 replace  old id (text), new member
///   7 weight   id (text), weight (u32)
///   8 place    id (text), zone (text), host (text)
///   9 disk     id (text), disk (u64)
///   0, 10..=255    of a newer version: kept unchanged                            1 MiB
///   256..=65535    of the application: kept unchanged                            64 KiB
/// ```
///
/// # Examples
///
/// ```
/// use dynkv_ring::{Change, Entry, History, Member};
///
/// let entry = |time, node: &str| -> Result<Entry, Box<dyn std::error::Error>> {
///     Ok(Entry::new(time, "n1".parse()?, Change::Join(Member::new(node.parse()?)))?)
/// };
/// let (mut here, mut there) = (History::new(), History::new());
/// assert!(here.insert(entry(1, "n2")?)?);
/// assert!(there.insert(entry(2, "n3")?)?);
///
/// there.merge(&here.missing_from(&there))?;
/// here.merge(&there)?;
/// assert_eq!(here.digest(), there.digest());
/// assert_eq!(here.len(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct History {
    entries: BTreeSet<Entry>,
    // Kept between changes, since every gossip round compares it.
    digest: CachedDigest,
}

impl History {
    /// The greatest number of entries.
    pub const MAX_ENTRIES: usize = 100_000;

    /// The empty history.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an entry; `false` if it was there already.
    ///
    /// # Errors
    ///
    /// If the entry is new and the history is full, or the entry is another founding. The history
    /// is unchanged then.
    pub fn insert(&mut self, entry: Entry) -> Result<bool, HistoryError> {
        if self.entries.contains(&entry) {
            return Ok(false);
        }
        self.check_addition(core::slice::from_ref(&entry))?;
        self.digest = CachedDigest::default();
        Ok(self.entries.insert(entry))
    }

    /// Adds all entries of another history and returns how many were new.
    ///
    /// # Errors
    ///
    /// If not all of them fit, or the other history has another founding. Nothing has been added
    /// then.
    pub fn merge(&mut self, other: &Self) -> Result<usize, HistoryError> {
        // Collected first, so that a refused merge changes nothing.
        let missing: Vec<Entry> = other.entries.difference(&self.entries).cloned().collect();
        self.check_addition(&missing)?;
        if !missing.is_empty() {
            self.digest = CachedDigest::default();
        }
        let added = missing.len();
        self.entries.extend(missing);
        Ok(added)
    }

    /// Checks whether entries that are not in the history can be added.
    fn check_addition(&self, missing: &[Entry]) -> Result<(), HistoryError> {
        room_for(self.len() + missing.len())?;
        // Only an addition with a founding needs the search through this history.
        let Some(theirs) = missing.iter().find_map(Entry::founding) else { return Ok(()) };
        match self.founding() {
            Some(ours) => Err(HistoryError::OtherFounding { ours: ours.id, theirs: theirs.id }),
            None => Ok(()),
        }
    }

    /// The entries of this history that `other` lacks, to be sent to its node.
    #[must_use]
    pub fn missing_from(&self, other: &Self) -> Self {
        Self {
            entries: self.entries.difference(&other.entries).cloned().collect(),
            digest: CachedDigest::default(),
        }
    }

    /// The entries in order.
    pub fn entries(&self) -> btree_set::Iter<'_, Entry> {
        self.entries.iter()
    }

    /// Whether the entry is in the history.
    #[must_use]
    pub fn contains(&self, entry: &Entry) -> bool {
        self.entries.contains(entry)
    }

    /// The founding, if the history has one.
    #[must_use]
    pub fn founding(&self) -> Option<&Founding> {
        // It is nearly always the first entry.
        self.entries().find_map(Entry::founding)
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The time of the last entry. The next entry's time should be greater.
    #[must_use]
    pub fn latest_time(&self) -> Option<u64> {
        self.entries.last().map(Entry::time)
    }

    /// The MD5 of [`to_bytes`](Self::to_bytes). It is kept until the history changes.
    #[must_use]
    pub fn digest(&self) -> [u8; 16] {
        self.digest.get_or_init(|| digest(self.entries()))
    }

    /// The digest of the first `count` entries as a history; `None` if there are fewer.
    pub(crate) fn digest_of_first(&self, count: usize) -> Option<[u8; 16]> {
        match count.cmp(&self.len()) {
            Ordering::Less => Some(digest(self.entries().take(count))),
            Ordering::Equal => Some(self.digest()),
            Ordering::Greater => None,
        }
    }

    /// The canonical bytes, in the [layout](Self#bytes) described above.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![codec::FORMAT];
        for entry in &self.entries {
            codec::write_entry(&mut out, entry);
        }
        out
    }

    /// Reads what [`to_bytes`](Self::to_bytes) wrote. Allocates no more than in proportion to
    /// `bytes`.
    ///
    /// # Errors
    ///
    /// If the bytes are not exactly one canonical history within the limits.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let found = reader.u8()?;
        if found != codec::FORMAT {
            return Err(DecodeError::Format { found });
        }
        let mut entries = BTreeSet::new();
        let mut founding = None;
        while !reader.is_empty() {
            room_for(entries.len() + 1)?;
            let entry = reader.entry()?;
            if let Some(Founding { id, .. }) = entry.founding()
                && let Some(ours) = founding.replace(*id)
            {
                return Err(HistoryError::OtherFounding { ours, theirs: *id }.into());
            }
            if entries.last().is_some_and(|last| *last >= entry) {
                return Err(DecodeError::OutOfOrder { index: entries.len() });
            }
            entries.insert(entry);
        }
        Ok(Self { entries, digest: CachedDigest::default() })
    }
}

/// A digest that is kept once it was computed. `OnceLock` would need `std`.
#[derive(Default)]
struct CachedDigest {
    is_known: AtomicBool,
    words: [AtomicU32; 4],
}

impl CachedDigest {
    fn get(&self) -> Option<[u8; 16]> {
        let word = |index: usize| u128::from(self.words[index].load(Memory::Relaxed));
        let known = self.is_known.load(Memory::Acquire);
        known.then(|| (0..4).fold(0, |digest, index| digest << 32 | word(index)).to_be_bytes())
    }

    fn get_or_init(&self, compute: impl FnOnce() -> [u8; 16]) -> [u8; 16] {
        self.get().unwrap_or_else(|| {
            let digest = compute();
            self.set(digest);
            digest
        })
    }

    /// Threads that do this at the same time store the same digest.
    fn set(&self, digest: [u8; 16]) {
        for (word, bytes) in self.words.iter().zip(digest.as_chunks().0) {
            word.store(u32::from_be_bytes(*bytes), Memory::Relaxed);
        }
        self.is_known.store(true, Memory::Release);
    }
}

impl Clone for CachedDigest {
    fn clone(&self) -> Self {
        let clone = Self::default();
        self.get().into_iter().for_each(|digest| clone.set(digest));
        clone
    }
}

fn digest<'a>(entries: impl Iterator<Item = &'a Entry>) -> [u8; 16] {
    let mut hash = Md5::new_with_prefix([codec::FORMAT]);
    let mut bytes = Vec::new();
    for entry in entries {
        bytes.clear();
        codec::write_entry(&mut bytes, entry);
        hash.update(&bytes);
    }
    hash.finalize().into()
}

pub(crate) fn room_for(len: usize) -> Result<(), HistoryError> {
    if len > History::MAX_ENTRIES { Err(HistoryError::Full { needed: len }) } else { Ok(()) }
}

impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for History {}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(&self.entries).finish()
    }
}

impl<'a> IntoIterator for &'a History {
    type Item = &'a Entry;
    type IntoIter = btree_set::Iter<'a, Entry>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries()
    }
}

/// Why entries cannot be added to a history. Nothing has been added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HistoryError {
    /// There is no room.
    Full {
        /// How many entries there would have been.
        needed: usize,
    },
    /// The entries belong to another founding.
    OtherFounding {
        /// The founding in the history.
        ours: FoundingId,
        /// The founding in the entries that were to be added.
        theirs: FoundingId,
    },
}

impl fmt::Display for HistoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full { needed } => write!(
                f,
                "the membership history would have {needed} entries, the limit is 100000; nothing \
                 was added; move the data to a new cluster"
            ),
            Self::OtherFounding { ours, theirs } => write!(
                f,
                "the membership entries belong to founding {theirs}, not to {ours}; nothing was \
                 added"
            ),
        }
    }
}

impl core::error::Error for HistoryError {}
