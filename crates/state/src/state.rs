//! The state of a key, as replicas store and send it.
//!
//! ```text
//!  0        4                    4+H
//!  +--------+--------------------+---------+---------+
//!  | H: u32 | header, CBOR       | value 0 | value 1 | ...
//!  +--------+--------------------+---------+---------+
//!  header  = [ context, [ version, ... ] ]
//!  version = [ actor, counter, time, put id, flags, content type, metadata, length, hash ]
//! ```
//!
//! Equal states have equal bytes. So the digest of the header shows whether two replicas have the
//! same state. The header contains the hash of each value, so the digest covers the values, too.
//!
//! If a version is [hollow](Version::is_hollow), the top bit of `H` is set, and one bit for each
//! version stands between the header and the values. The values of hollow versions are left out.

use std::cmp::Reverse;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dynkv_vclock::{CausalContext, Dot, HybridTime, PutError, Siblings, Written};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Actor, Conflict, Content, DecodeError, Digest, Lives, MapLife, PutId, PutMark, Version,
    VersionHeader,
    array::Counted,
    cbor::{from_cbor, to_cbor},
    hollow, tag_of, tally,
    version::TOMBSTONE,
};

/// The maximum length of the header of an encoded state, in bytes.
pub const HEADER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The bit in the length of a header which says that the state has hollow versions.
const HAS_HOLLOW: u32 = 1 << 31;

/// The result of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merge {
    /// Whether the state has changed.
    pub changed: bool,
    /// The number of versions that an `lww` bucket discarded in favour of a later one.
    pub discarded: usize,
}

/// The header of a [`State`], as it is read.
type StateHeader = Counted<(CausalContext<Actor>, Vec<Counted<VersionHeader>>)>;

/// The number of fields of a [`StateHeader`], and of a [`VersionHeader`].
const STATE_FIELDS: usize = 2;
const VERSION_FIELDS: usize = 9;

/// The state of a key: its siblings and their causal context.
///
/// ```
/// use dynkv_state::{Actor, Conflict, PutId, State, Version, value_hash};
/// use dynkv_vclock::{CausalContext, HybridTime};
///
/// let version = |text: &'static str, n| Version {
///     time: HybridTime::from_u64(n),
///     put_id: PutId(n.into()),
///     tombstone: false,
///     content_type: String::new(),
///     meta: Default::default(),
///     value: text.into(),
///     hash: value_hash(text.as_bytes()),
/// };
/// let mut state = State::default();
/// let nothing = CausalContext::new();
///
/// // Two clients write without having read anything: there are two siblings.
/// let (first, _) = state.put(Actor(1, 0), &nothing, version("milk", 1), Conflict::Siblings)?;
/// state.put(Actor(1, 0), &nothing, version("eggs", 2), Conflict::Siblings)?;
/// assert_eq!(state.siblings().len(), 2);
///
/// // A client that has read the first one replaces it.
/// state.put(Actor(1, 0), &first.context, version("oats", 3), Conflict::Siblings)?;
/// assert_eq!(state.siblings().len(), 2);
///
/// let (mut bytes, digest) = (state.encode().to_vec(), State::digest(&state.encode())?);
/// assert_eq!(State::decode_checked(bytes.clone().into(), digest)?, state);
/// *bytes.last_mut().unwrap() ^= 1;
/// assert!(State::decode_checked(bytes.into(), digest).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) siblings: Siblings<Actor, Version>,
}

impl State {
    /// The siblings, including tombstones.
    pub fn siblings(&self) -> &Siblings<Actor, Version> {
        &self.siblings
    }

    /// The causal context: the dots of all versions that the state contains or has replaced.
    pub fn context(&self) -> &CausalContext<Actor> {
        self.siblings.context()
    }

    /// The versions that clients see: no tombstones, and one version for each put id, because a put
    /// may have taken effect twice. That is the copy which lives longest, so that an expired copy
    /// hides no live one. Includes expired values; see [`State::visible_at`].
    pub fn visible(&self) -> impl Iterator<Item = (&Dot<Actor>, &Version)> {
        let rank = |dot: &Dot<Actor>, it: &Version| {
            (!it.is_hollow(), it.expires_ms().unwrap_or(u64::MAX), Reverse(*dot))
        };
        self.siblings.iter().filter(move |(dot, version)| {
            let hides_it = |(at, copy): (&Dot<Actor>, &Version)| {
                copy.put_id == version.put_id && at != *dot && rank(at, copy) > rank(dot, version)
            };
            // The elements of one change share their put id.
            if version.is_element() {
                return !version.tombstone && !version.is_setting();
            }
            !version.tombstone && !self.siblings.iter().any(hides_it)
        })
    }

    /// The [visible](State::visible) versions that have not expired at `now_ms`.
    pub fn visible_at(&self, now_ms: u64) -> impl Iterator<Item = (&Dot<Actor>, &Version)> {
        self.visible().filter(move |(_, version)| !version.is_expired(now_ms))
    }

    /// The [visible](State::visible_at) versions as readers get them: the elements of a map by
    /// time, so that the latest value of a field is its last.
    pub fn shown_at(&self, now_ms: u64) -> Vec<(&Dot<Actor>, &Version)> {
        let mut shown: Vec<_> = self.visible_at(now_ms).collect();
        if shown.len() > 1 && shown.iter().all(|(_, version)| version.is_element()) {
            shown.sort_by_key(|(_, version)| version.time);
        }
        shown
    }

    /// Whether a value is visible at `now_ms` beside a delete that its writer had not seen.
    pub fn has_concurrent_delete(&self, now_ms: u64) -> bool {
        self.siblings.values().any(|version| version.tombstone)
            && self.visible_at(now_ms).any(|(_, version)| !version.is_element())
    }

    /// The [tag](tag_of) that a reader gets at `now_ms`.
    pub fn tag_at(&self, now_ms: u64) -> Digest {
        let put_ids = self.visible_at(now_ms).map(|(_, version)| version.put_id);
        tag_of(put_ids, self.has_concurrent_delete(now_ms))
    }

    /// Whether any value has an expiry, so that a reader needs the time.
    pub fn has_expiry(&self) -> bool {
        self.siblings.values().any(|version| version.expires_ms().is_some())
    }

    /// Whether clients see no value: the key was never written, or it was deleted.
    pub fn is_absent(&self) -> bool {
        self.visible().next().is_none()
    }

    /// The greatest time among the versions.
    pub fn latest_time(&self) -> HybridTime {
        self.siblings.values().map(|version| version.time).max().unwrap_or_default()
    }

    /// The dot of the version that the put `id` has written, if the state contains it.
    pub fn find_put(&self, id: PutId) -> Option<&Dot<Actor>> {
        self.siblings.iter().find(|(_, version)| version.put_id == id).map(|(dot, _)| dot)
    }

    /// A dot which shows that the state has or has replaced the put `id`: that of its version, the
    /// one that a replica has `remembered`, or that of its [mark](PutMark).
    pub fn trace_of_put(&self, id: PutId, remembered: Option<Dot<Actor>>) -> Option<Dot<Actor>> {
        let remembered = remembered.filter(|dot| self.context().contains(dot));
        self.find_put(id).copied().or(remembered).or_else(|| self.find_mark(id).map(PutMark::dot))
    }

    /// Replaces the versions that `context` covers by `version`, which gets a new dot of `actor`.
    ///
    /// Returns the result, and the number of further versions that an `lww` bucket discarded.
    ///
    /// # Errors
    /// [`PutError`] if the actor's counter is exhausted. The state is unchanged then.
    pub fn put(
        &mut self,
        actor: Actor,
        context: &CausalContext<Actor>,
        version: Version,
        conflict: Conflict,
    ) -> Result<(Written<Actor>, usize), PutError> {
        let life = self.map_life();
        let written = self.siblings.put(actor, context, version)?;
        if life.is_open() && life.begun < MapLife::of(context).ended {
            self.siblings.retain(|_, version| !version.is_element());
        }
        tally::trim(&mut self.siblings, context);
        self.drop_ended_lives();
        self.drop_replaced_puts();
        Ok((written, self.resolve_conflict(conflict)))
    }

    /// Merges the state of another replica into this one.
    pub fn merge(&mut self, mut other: State, conflict: Conflict) -> Merge {
        if !self.map_life().is_open() && !other.map_life().is_open() {
            return self.merge_versions(other, conflict);
        }
        // A setting may take back the later expiries that the merge of versions takes over.
        let before = self.clone();
        self.drop_outlived(&other);
        other.drop_outlived(&before);
        self.drop_replaced_attempts(&mut other);
        let merge = self.merge_versions(other, conflict);
        self.settle();
        Merge { changed: *self != before, ..merge }
    }

    fn merge_versions(&mut self, mut other: State, conflict: Conflict) -> Merge {
        let mut changed = false;
        if self.can_change_versions() || other.can_change_versions() {
            changed = tally::adjust(&mut self.siblings, &other.siblings);
            tally::adjust(&mut other.siblings, &self.siblings);
        }
        changed |= self.siblings.merge(other.siblings);
        self.drop_ended_lives();
        self.drop_replaced_puts();
        Merge { changed, discarded: self.resolve_conflict(conflict) }
    }

    /// Whether a merge can change a version under its dot: its expiry, or the amount of a tally.
    pub fn can_change_versions(&self) -> bool {
        tally::can_change(&self.siblings)
    }

    /// A dot under which the two states have different writes. No node uses a dot twice.
    pub fn clash(&self, other: &State) -> Option<Dot<Actor>> {
        let differs = |(dot, theirs): &(&Dot<Actor>, &Version)| {
            self.siblings.get(dot).is_some_and(|mine| !mine.is_same_write(theirs, dot))
        };
        other.siblings.iter().find(differs).map(|(dot, _)| *dot)
    }

    /// Raises to `until_ms` the expiry of all versions that have an earlier one and are alive at
    /// `now_ms`. With `elements_too`, elements without an expiry get their first one. Returns
    /// whether any version has changed. A map with [one life](MapLife) needs a setting instead.
    pub fn touch(&mut self, now_ms: u64, until_ms: u64, elements_too: bool) -> bool {
        let has_setting = self.setting().is_some();
        let mut changed = false;
        self.siblings = std::mem::take(&mut self.siblings).map(|_, mut version| {
            let is_due = match version.expires_ms() {
                _ if has_setting && version.is_element() => false,
                // A node whose time is behind must not prolong a value without its bytes.
                Some(_) if version.is_hollow() => false,
                Some(expires_ms) => now_ms < expires_ms && expires_ms < until_ms,
                None => elements_too && version.is_element(),
            };
            if is_due {
                version.set_expires_ms(Some(until_ms));
                changed = true;
            }
            version
        });
        changed
    }

    /// Removes the versions whose expiry is not after `now_ms`. Their dots stay in the context, so
    /// the copies that another replica has prolonged go, too. A [life](MapLife) ends as a whole.
    pub fn drop_expired(&mut self, now_ms: u64) {
        if self.has_expired_life(now_ms) {
            self.learn(self.map_life().after_end());
        }
        self.siblings.retain(|_, version| !version.expires_by(now_ms) || version.is_setting());
    }

    /// Removes the values over which a delete has won. Their dots stay in the context.
    fn drop_ended_lives(&mut self) {
        let lives = Lives::of(self.context());
        if lives.ended > 0 {
            self.siblings.retain(|dot, version| match version.content(dot) {
                Content::Value | Content::Hollow(None) => !lives.has_ended(version.life()),
                _ => true,
            });
        }
    }

    /// In `lww` buckets, keeps only the version with the greatest (time, dot), which may be a
    /// tombstone. Returns the number of discarded versions.
    ///
    /// Their dots stay in the context. So merging this state into another one discards them there.
    /// The elements of a map do not conflict, and all stay.
    fn resolve_conflict(&mut self, conflict: Conflict) -> usize {
        if conflict == Conflict::Siblings || self.siblings.len() < 2 {
            return 0;
        }
        let before = self.siblings.len();
        let winner = self
            .siblings
            .iter()
            .filter(|(_, version)| !version.is_element())
            .map(|(dot, version)| (version.time, *dot))
            .max()
            .map(|(_, dot)| dot);
        self.siblings.retain(|dot, version| Some(*dot) == winner || version.is_element());
        before - self.siblings.len()
    }

    /// Encodes the state. Equal states have equal bytes.
    pub fn encode(&self) -> Bytes {
        let versions = self.siblings.iter().map(|(dot, version)| version.header(dot));
        let header = to_cbor(&(self.siblings.context(), versions.collect::<Vec<_>>()));
        let values: usize = self.siblings.values().map(|version| version.value.len()).sum();
        let bits = self.hollow_bits();
        let mut out = BytesMut::with_capacity(4 + header.len() + bits.len() + values);
        // The length fits into a u32, because the number of versions and context entries is
        // limited.
        out.put_u32(header.len() as u32 | if bits.is_empty() { 0 } else { HAS_HOLLOW });
        out.put_slice(&header);
        out.put_slice(&bits);
        for version in self.siblings.values() {
            out.put_slice(&version.value);
        }
        out.freeze()
    }

    /// Decodes a state from [`State::encode`]. The values are slices of `bytes`, not copies.
    /// It verifies no checksum, unlike [`State::decode_checked`].
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not an encoded state. Unknown fields and flags are
    /// [`DecodeError::Newer`], because the next [`encode`](State::encode) would drop them.
    pub fn decode(bytes: Bytes) -> Result<State, DecodeError> {
        let has_hollow = length_word(&bytes).is_some_and(|word| word & HAS_HOLLOW != 0);
        let (header, mut body) = split(bytes)?;
        let StateHeader { value: (context, headers), elements } = from_cbor(&header)?;
        if elements != Some(STATE_FIELDS) {
            return Err(DecodeError::Newer { what: "a field of a key's state" });
        }
        let mut versions = Vec::with_capacity(headers.len());
        let bits = has_hollow.then(|| hollow::take_bits(&mut body, headers.len())).transpose()?;
        for (at, Counted { value: version, elements }) in headers.into_iter().enumerate() {
            if elements != Some(VERSION_FIELDS) || version.flags & !TOMBSTONE != 0 {
                return Err(DecodeError::Newer { what: "a field or flag of a version" });
            }
            if version.is_marked_hollow() {
                return Err(DecodeError::Body { reason: "a header calls a version hollow".into() });
            }
            if bits.as_ref().is_some_and(|bits| hollow::is_set(bits, at)) {
                let (dot, version) = version.hollow().into_version(&mut body)?;
                hollow::check(&version)?;
                versions.push((dot, version));
            } else {
                versions.push(version.into_version(&mut body)?);
            }
        }
        if !body.is_empty() {
            return Err(DecodeError::Body {
                reason: format!("{} surplus bytes after the last value", body.len()),
            });
        }
        Ok(State { siblings: Siblings::from_parts(context, versions) })
    }

    /// Like [`decode`](State::decode), but refuses any changed bit. Store or send the
    /// [`digest`](State::digest) of the encoded state beside it.
    ///
    /// # Errors
    /// Those of `decode`, and [`DecodeError::Body`] if the state is damaged.
    pub fn decode_checked(bytes: Bytes, digest: Digest) -> Result<State, DecodeError> {
        let state = (State::digest(&bytes)? == digest).then(|| State::decode(bytes)).transpose()?;
        let damaged = || DecodeError::Body { reason: "the state fails its checksum".into() };
        state.filter(State::is_intact).ok_or_else(damaged)
    }

    /// The digest of an encoded state: the xxh3-128 hash of its header.
    ///
    /// The header contains the hashes of the values, so states with different values have different
    /// digests.
    ///
    /// # Errors
    /// [`DecodeError`] if `encoded` is shorter than its header.
    pub fn digest(encoded: &Bytes) -> Result<Digest, DecodeError> {
        Ok(Digest(xxh3_128(&encoded[4..header_end(encoded)?])))
    }

    /// The number of bytes before the values of an encoded state: the header with its length.
    /// Damage can make it greater than the length of `encoded`.
    pub fn header_bytes(encoded: &[u8]) -> usize {
        (length_word(encoded).map_or(0, |word| word & !HAS_HOLLOW) as usize).saturating_add(4)
    }

    /// Whether all values match their hashes.
    pub fn is_intact(&self) -> bool {
        self.siblings.values().all(Version::is_intact)
    }
}

impl From<State> for Siblings<Actor, Version> {
    fn from(state: State) -> Siblings<Actor, Version> {
        state.siblings
    }
}

impl From<Siblings<Actor, Version>> for State {
    fn from(siblings: Siblings<Actor, Version>) -> State {
        State { siblings }
    }
}

/// Splits an encoded state into its header and the values.
fn split(mut bytes: Bytes) -> Result<(Bytes, Bytes), DecodeError> {
    let mut header = bytes.split_to(header_end(&bytes)?);
    header.advance(4);
    Ok((header, bytes))
}

fn length_word(encoded: &[u8]) -> Option<u32> {
    encoded.first_chunk().copied().map(u32::from_be_bytes)
}

/// The end of the header in an encoded state. The header starts after its length, at byte 4.
fn header_end(bytes: &[u8]) -> Result<usize, DecodeError> {
    let Some(word) = length_word(bytes) else {
        return Err(DecodeError::HeaderLength { header: 4, available: bytes.len() });
    };
    let (header, available) = ((word & !HAS_HOLLOW) as usize, bytes.len() - 4);
    if header > available || header > HEADER_BYTES_MAX {
        return Err(DecodeError::HeaderLength { header, available });
    }
    Ok(4 + header)
}
