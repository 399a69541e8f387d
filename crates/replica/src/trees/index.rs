//! The digest index: a summary of each record's state, ordered by ring position.
//!
//! ```text
//!  key    0          8                16               value  0               16                24
//!         +----------+----------------+------------+          +---------------+-----------------+
//!         | MD5      | xxh3-64        | record key |          | state digest  | garbage         |
//!         +----------+----------------+------------+          +---------------+-----------------+
//!           first 8 bytes of the position               xxh3-128 of the state's header, and 1 + 7 bytes:
//!                      of the record key behind the partition       255 or 0, and ms since 1970
//! ```
//!
//! The last field describes the garbage in the record: since when it has a tombstone or old context
//! entries, and whether it consists of garbage only. So garbage collection finds its candidates
//! without reading records. Its first byte is 255 for a record of garbage only and 0 otherwise, so
//! that a single flipped bit cannot turn one into the other. Replicas with equal states have equal
//! entries, but this field is not compared. A record with expiring values or ids of changes has two
//! more numbers of 8 bytes: the first cutoff that removes something, and the one that removes all.
//! Another 8 bytes may follow: the number of hollow versions (2), and
//! the first cutoff at which bytes may be freed (6). They are left out if the record has no hollow
//! version, and that cutoff is the first one.
//!
//! The first 16 bytes of the key are the position in the tree. They are not the whole MD5, because
//! any client that may write could then find two keys with the same position within seconds. If it
//! happens all the same, both keys have their own index entries, the tree adds their digests, and
//! comparisons see the sum.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dynkv_merkle::{Entries, Entry};
use dynkv_proto::{Digest, TreePosition};
use dynkv_state::Garbage;
use dynkv_store::{Space, Storage, StorageError};
use xxhash_rust::xxh3::xxh3_64;

use crate::record::RecordAt;

const PLACE_BYTES: usize = 16;

/// The number of positions that [`ReadAhead`] reads at once.
const AHEAD_MIN: usize = 4;
const AHEAD_MAX: usize = 64;

/// The position of a record in the tree.
pub fn place_of(at: &RecordAt) -> TreePosition {
    let high = at.position.0 >> 64 << 64;
    // Without the partition, so that the position does not depend on the number of partitions.
    TreePosition(high | u128::from(xxh3_64(at.record.get(2..).unwrap_or_default())))
}

/// The storage key of an index entry.
pub fn index_key(place: TreePosition, record: &[u8]) -> Bytes {
    [&place.0.to_be_bytes(), record].concat().into()
}

const VALUE_BYTES: usize = 24;
const VALUE_WITH_CUTOFFS_BYTES: usize = 40;
const VALUE_WITH_HOLLOW_BYTES: usize = 48;

/// Six bytes are enough for every expiry that a node accepts.
const FREEABLE_BYTES: usize = 6;
const FREEABLE_MS_MAX: u64 = u64::MAX >> 16;

/// The first byte of the last field for a record of garbage only. The other seven bytes are enough
/// for two million years.
const LEAVES_NOTHING: u8 = 255;
const SINCE_BYTES: usize = 7;
const SINCE_MS_MAX: u64 = u64::MAX >> 8;

/// The index entry of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    /// The digest of the state.
    pub digest: Digest,
    /// What garbage collection can remove from the state, and from when on.
    pub garbage: Garbage,
}

impl RecordSummary {
    /// The part of the entry that must match the record. See [`Garbage::coarse`].
    pub fn coarse(self) -> RecordSummary {
        RecordSummary { garbage: self.garbage.coarse(), ..self }
    }
}

/// Encodes an index entry.
pub fn index_value(summary: RecordSummary) -> Bytes {
    let mut out = BytesMut::with_capacity(VALUE_WITH_HOLLOW_BYTES);
    let Garbage { since_ms, leaves_nothing, first_cutoff_ms, last_cutoff_ms, freeable_ms, hollow } =
        summary.garbage;
    let is_coarse = summary == summary.coarse();
    out.put_u128(summary.digest.0);
    out.put_u8(if leaves_nothing { LEAVES_NOTHING } else { 0 });
    out.put_uint(since_ms.min(SINCE_MS_MAX), SINCE_BYTES);
    if first_cutoff_ms > 0 || !is_coarse {
        out.put_u64(first_cutoff_ms);
        out.put_u64(last_cutoff_ms);
    }
    if !is_coarse {
        out.put_u16(hollow);
        out.put_uint(freeable_ms.min(FREEABLE_MS_MAX), FREEABLE_BYTES);
    }
    out.freeze()
}

/// Decodes an index entry.
pub(crate) fn parse_value(mut value: &[u8]) -> Result<RecordSummary, StorageError> {
    if ![VALUE_BYTES, VALUE_WITH_CUTOFFS_BYTES, VALUE_WITH_HOLLOW_BYTES].contains(&value.len()) {
        return Err(damaged());
    }
    let (digest, leaves_nothing) = (Digest(value.get_u128()), value.get_u8() == LEAVES_NOTHING);
    let since_ms = value.get_uint(SINCE_BYTES);
    let (first_cutoff_ms, last_cutoff_ms) =
        if value.is_empty() { (0, 0) } else { (value.get_u64(), value.get_u64()) };
    let (hollow, freeable_ms) = match value.is_empty() {
        true => (0, first_cutoff_ms),
        false => (value.get_u16(), value.get_uint(FREEABLE_BYTES)),
    };
    let garbage =
        Garbage { since_ms, leaves_nothing, first_cutoff_ms, last_cutoff_ms, freeable_ms, hollow };
    Ok(RecordSummary { digest, garbage })
}

fn damaged() -> StorageError {
    StorageError::Damaged { reason: "an entry of the digest index is of an unknown form".into() }
}

/// An entry of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Indexed {
    /// The position in the Merkle trees.
    pub place: TreePosition,
    /// The value of the entry.
    pub summary: RecordSummary,
    /// The record's key.
    pub record: Bytes,
}

/// The entries with places from `first` to `last`: those of the first `max` places. Says whether
/// that is all of them.
pub fn page(
    storage: &dyn Storage,
    first: TreePosition,
    last: TreePosition,
    max: usize,
) -> Result<(Vec<Indexed>, bool), StorageError> {
    let (mut found, mut places, mut complete, mut failed) = (Vec::<Indexed>::new(), 0, true, None);
    let before = last.0.checked_add(1).map(u128::to_be_bytes);
    let before = before.as_ref().map_or(&[][..], |before| before);
    storage.scan_before(
        Space::Digests,
        &[],
        &first.0.to_be_bytes(),
        before,
        &mut |key, value| {
            let entry = key.first_chunk::<PLACE_BYTES>().ok_or_else(damaged).and_then(|place| {
                let place = TreePosition(u128::from_be_bytes(*place));
                Ok(Indexed {
                    place,
                    summary: parse_value(&value)?,
                    record: key.slice(PLACE_BYTES..),
                })
            });
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    failed = Some(error);
                    return ControlFlow::Break(());
                }
            };
            if found.last().is_none_or(|before| before.place != entry.place) {
                if places == max {
                    complete = false;
                    return ControlFlow::Break(());
                }
                places += 1;
            }
            found.push(entry);
            ControlFlow::Continue(())
        },
    )?;
    match failed {
        Some(error) => Err(error),
        None => Ok((found, complete)),
    }
}

/// Converts ordered index entries into tree entries, with the digests at equal positions added.
pub fn to_entries(indexed: &[Indexed]) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::with_capacity(indexed.len());
    for Indexed { place, summary: RecordSummary { digest, .. }, .. } in indexed {
        match entries.last_mut() {
            Some(before) if before.position == place.0 => {
                before.digest = before.digest.wrapping_add(digest.0);
            }
            _ => entries.push(Entry { position: place.0, digest: digest.0 }),
        }
    }
    entries
}

/// The index, as comparisons read it.
pub struct Index<'a>(pub &'a dyn Storage);

impl Index<'_> {
    /// The entries at one position.
    pub fn at(&self, place: TreePosition) -> Result<Vec<Indexed>, StorageError> {
        page(self.0, place, place, 1).map(|(found, _)| found)
    }
}

/// Looks up ascending positions in the index and reads some in advance, because a scan costs
/// several times as much as the entries it finds. Positions in any other order cost a scan each.
pub struct ReadAhead<'a> {
    storage: &'a dyn Storage,
    /// All entries of the range `covered`.
    read: Vec<Indexed>,
    covered: RangeInclusive<u128>,
    /// How many positions the last scan was for.
    places: usize,
    /// How many of them were looked up since.
    asked: usize,
}

impl<'a> ReadAhead<'a> {
    /// A reader that has read nothing yet.
    pub fn new(storage: &'a dyn Storage) -> ReadAhead<'a> {
        ReadAhead {
            storage,
            read: Vec::new(),
            covered: RangeInclusive::new(1, 0),
            places: 0,
            asked: 0,
        }
    }

    /// The entries at one position.
    pub fn at(&mut self, place: TreePosition) -> Result<Vec<Indexed>, StorageError> {
        if !self.covered.contains(&place.0) {
            // If some positions of the last scan were not looked up, reading ahead is of little use
            // here. So read only a few.
            self.places = match self.asked {
                0 => AHEAD_MIN,
                asked if asked < self.places => AHEAD_MIN,
                _ => (4 * self.places).min(AHEAD_MAX),
            };
            self.asked = 0;
            let (read, complete) = page(self.storage, place, TreePosition(u128::MAX), self.places)?;
            let last = read.last().filter(|_| !complete).map_or(u128::MAX, |last| last.place.0);
            self.covered = place.0..=last;
            self.read = read;
        }
        let begin = self.read.partition_point(|entry| entry.place < place);
        let found: Vec<Indexed> =
            self.read[begin..].iter().take_while(|entry| entry.place == place).cloned().collect();
        self.asked += usize::from(!found.is_empty());
        Ok(found)
    }

    /// The digest at one position.
    pub fn digest_at(&mut self, place: TreePosition) -> Result<Option<Digest>, StorageError> {
        let entries = to_entries(&self.at(place)?);
        Ok(entries.first().map(|entry| Digest(entry.digest)))
    }
}

impl Entries for Index<'_> {
    type Error = StorageError;

    fn entries(
        &self,
        first: u128,
        last: u128,
        max: usize,
        entries: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        let (found, _) = page(self.0, TreePosition(first), TreePosition(last), max)?;
        entries.extend(to_entries(&found));
        Ok(())
    }
}
