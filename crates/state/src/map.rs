//! Maps and sets that replicas merge. `docs/internals/protocols/maps.md` has the rules.
//!
//! An element of a map is a sibling whose dot the client has named. So two coordinators of one
//! change write the same version, and the ordinary merge of states is the merge of maps.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use bytes::Bytes;
use dynkv_vclock::{CausalContext, Dot, HybridTime, Siblings};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Actor, Blob, DecodeError, PutId, State, Version, array,
    cbor::{from_cbor, to_cbor},
};

/// The maximum number of elements of a map. Each assigned value and each increment with an id is
/// one. It is also the maximum number of fields.
pub const ELEMENTS_MAX: usize = 1000;

/// The field of a key that is just one counter.
pub const COUNTER_FIELD: &str = "value";

/// The maximum length of a field's name, in bytes of UTF-8.
pub const FIELD_BYTES_MAX: usize = 256;

/// The id of a change of a map, the same in all its attempts: a UUID of version 7 (RFC 9562).
///
/// It begins with its time. Nodes refuse old ids, and so may forget them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "PutId", into = "PutId")]
pub struct ChangeId(u128);

/// The bits of a UUID with its version and variant, and their values in version 7.
const UUID_MASK: u128 = 0xf << 76 | 0b11 << 62;
const UUID_V7: u128 = 7 << 76 | 0b10 << 62;

/// A text or a put id is no [`ChangeId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the id of a change must be a UUID of version 7, which begins with the present time")]
#[non_exhaustive]
pub struct ChangeIdError;

impl ChangeId {
    /// Creates an id from the time in milliseconds since 1970, and random bits. The lowest 48 of
    /// these bits are not used, so prefer [`ChangeId::from_random`].
    pub fn new(time_ms: u64, random: u128) -> ChangeId {
        let time = u128::from(time_ms.min(HybridTime::WALL_MS_MAX)) << 80;
        ChangeId(time | (random >> 48 & !UUID_MASK) | UUID_V7)
    }

    /// Like [`new`](ChangeId::new), but every random bit counts.
    ///
    /// ```
    /// use dynkv_state::ChangeId;
    /// assert_ne!(ChangeId::from_random(5, 1), ChangeId::from_random(5, 2));
    /// ```
    pub fn from_random(time_ms: u64, random: u128) -> ChangeId {
        ChangeId::new(time_ms, xxh3_128(&random.to_be_bytes()))
    }

    /// The id whose elements have this actor. `None` for the actor of a node: its birth number
    /// never reaches the variant bits.
    pub fn of(actor: &Actor) -> Option<ChangeId> {
        PutId(u128::from(actor.0) << 64 | u128::from(actor.1)).try_into().ok()
    }

    /// The time in the id, in milliseconds since 1970.
    pub fn time_ms(self) -> u64 {
        (self.0 >> 80) as u64
    }

    /// The dot that every state with this change contains, until the change is forgotten.
    pub fn first_dot(self) -> Dot<Actor> {
        Dot::new(Actor((self.0 >> 64) as u64, self.0 as u64), 1)
    }
}

impl TryFrom<PutId> for ChangeId {
    type Error = ChangeIdError;
    fn try_from(PutId(bits): PutId) -> Result<ChangeId, ChangeIdError> {
        (bits & UUID_MASK == UUID_V7).then_some(ChangeId(bits)).ok_or(ChangeIdError)
    }
}

impl From<ChangeId> for PutId {
    fn from(id: ChangeId) -> PutId {
        PutId(id.0)
    }
}

/// 32 hexadecimal digits.
impl fmt::Display for ChangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        PutId(self.0).fmt(f)
    }
}

/// 32 hexadecimal digits, with or without the hyphens of a UUID.
impl FromStr for ChangeId {
    type Err = ChangeIdError;
    fn from_str(text: &str) -> Result<ChangeId, ChangeIdError> {
        let digits = text.replace('-', "");
        if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(ChangeIdError);
        }
        PutId(u128::from_str_radix(&digits, 16).map_err(|_| ChangeIdError)?).try_into()
    }
}

array! {
    /// A value or an increment of a field.
    pub Element {
        /// The name of the field.
        field: String,
        /// The value; `None` for an increment. The members of a set have empty values.
        value: Option<Blob>,
        /// The increment; 0 beside a value.
        amount: i64,
    }
}

impl Element {
    /// The element that a version holds; `None` for an ordinary value.
    pub fn of(version: &Version) -> Option<Element> {
        let field = version.field()?.clone();
        Some(match version.is_increment() {
            true => Element { field, value: None, amount: integer(&version.value)? },
            false => Element { field, value: Some(version.value.clone().into()), amount: 0 },
        })
    }

    /// The version that holds the element. The elements of one change share `time` and `put_id`.
    pub fn to_version(&self, time: HybridTime, put_id: PutId) -> Version {
        let value = self.value.clone().unwrap_or_else(|| self.amount.to_string().into());
        let mut version = Version { time, ..Version::new(put_id, value.0) };
        version.set_field(self.field.clone(), self.value.is_none());
        version
    }

    /// The version of a tally under `dot`. Its put id includes the amount, so that a trim changes
    /// the [tag](crate::tag_of) of the map.
    pub fn to_tally(&self, dot: &Dot<Actor>, time: HybridTime) -> Version {
        let parts = [dot.actor.0, dot.actor.1, dot.counter, self.amount.cast_unsigned()];
        self.to_version(time, PutId(xxh3_128(parts.map(u64::to_be_bytes).as_flattened())))
    }
}

impl State {
    /// The fields of the map that a reader gets at `now_ms`.
    pub fn fields_at(&self, now_ms: u64) -> BTreeMap<String, Field> {
        let mut shown = Vec::from_iter(self.visible_at(now_ms).map(|(_, version)| version));
        shown.sort_by_key(|version| version.time);
        Field::collect(&Vec::from_iter(shown.into_iter().filter_map(Element::of)))
    }

    /// A change as a state: merging it removes the `covered` elements and adds the new ones.
    pub fn of_change(id: ChangeId, covered: CausalContext<Actor>, elements: &[Element]) -> State {
        let (first, mut context) = (id.first_dot(), covered);
        // Even a removal leaves a dot, by which replicas acknowledge it.
        context.insert(first);
        // Every byte follows from the request, so that all coordinators write the same versions.
        let time = HybridTime::from_parts(id.time_ms(), 0);
        let version = |(counter, element): (u64, &Element)| {
            (Dot { counter, ..first }, element.to_version(time, id.into()))
        };
        Siblings::from_parts(context, (1..).zip(elements).map(version)).into()
    }
}

/// A field of a map, as a reader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Field {
    /// The assigned values, the latest last. There are several after concurrent assignments, and
    /// none if the field was only incremented.
    pub values: Vec<Bytes>,
    /// The sum of the increments that no assignment or removal has seen, if there are any.
    pub increments: Option<i128>,
}

impl Field {
    /// The latest of the assigned values. All readers of a state choose the same one.
    pub fn value(&self) -> Option<&Bytes> {
        self.values.last()
    }

    /// The [value](Field::value) as a decimal number, or 0 without a value, plus the increments.
    /// `None` if the value is no such number, or the sum does not fit.
    pub fn quantity(&self) -> Option<i64> {
        self.sum()?.try_into().ok()
    }

    /// Like [`quantity`](Field::quantity), but also beyond 64 bits.
    pub fn sum(&self) -> Option<i128> {
        let base = self.value().map_or(Some(0), |value| integer(value))?;
        Some(i128::from(base) + self.increments.unwrap_or(0))
    }

    /// The fields of these elements, which must be in the order of [`State::shown_at`].
    pub fn collect<'a>(elements: impl IntoIterator<Item = &'a Element>) -> BTreeMap<String, Field> {
        let mut fields = BTreeMap::<String, Field>::new();
        for element in elements {
            let field = fields.entry(element.field.clone()).or_default();
            match &element.value {
                Some(value) => field.values.push(value.0.clone()),
                None => *field.increments.get_or_insert(0) += i128::from(element.amount),
            }
        }
        fields
    }
}

pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok()
}

array! {
    /// The fields that a change replaces. The change removes nothing from other fields.
    #[non_exhaustive]
    pub Replaced {
        /// Their names.
        fields: Vec<String>,
        /// The dots of their elements that the writer has read.
        dots: Vec<(Actor, u64)>,
    }
}

impl Replaced {
    /// Names the fields, and the dots of their elements that the writer has read.
    pub fn new(fields: Vec<String>, dots: Vec<(Actor, u64)>) -> Replaced {
        Replaced { fields, dots }
    }

    /// The part of `covered` that certainly belongs to these fields.
    ///
    /// A dot alone does not tell its field. So a dot counts only if the writer has listed it, or
    /// if `state` has its element. Any other dot may be the last value of another field.
    pub fn within(&self, covered: &CausalContext<Actor>, state: &State) -> CausalContext<Actor> {
        let fields: BTreeSet<&String> = self.fields.iter().collect();
        let held = state.siblings().iter();
        let held = held.filter(|(_, it)| it.field().is_none_or(|field| fields.contains(field)));
        let read = self.dots.iter().map(|&(actor, counter)| Dot::new(actor, counter));
        let (tallies, dots): (Vec<_>, Vec<_>) =
            read.chain(held.map(|(dot, _)| *dot)).partition(|dot| dot.actor.is_tally());
        // Beyond its dot, a tally may have been emptied and used for another field.
        let units = |dot: Dot<Actor>| (dot.actor, covered.counter(&dot.actor).min(dot.counter));
        let units = tallies.into_iter().map(units);
        CausalContext::from_parts(units, dots.into_iter().filter(|dot| covered.contains(dot)))
    }

    /// Encodes it as CBOR.
    pub fn encode(&self) -> Bytes {
        to_cbor(self).into()
    }

    /// Decodes the result of [`Replaced::encode`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn decode(bytes: &[u8]) -> Result<Replaced, DecodeError> {
        from_cbor(bytes)
    }
}
