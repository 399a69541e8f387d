//! Hollow versions: expired values without their bytes. `docs/internals/protocols/expiry.md` has
//! the rules.
//!
//! A version has the same header whether it is hollow or not, so replicas that have freed different
//! values still have equal digests. An encoded state marks its hollow versions after the header.
//!
//! Invariant: a version is hollow only with an expiry that has passed for a majority of the hosts.
//! So a hollow version gets a later expiry only by being replaced with another replica's copy.

use bytes::Bytes;
use dynkv_vclock::Siblings;

use crate::{DecodeError, Lives, State, Version};

impl State {
    /// Frees the bytes of the values that have expired at `cutoff_ms`, and returns how many.
    /// The [digest](State::digest) stays the same.
    pub fn free_expired(&mut self, cutoff_ms: u64) -> u64 {
        let mut freed = 0;
        let versions = Siblings::from(std::mem::take(self)).map(|_, mut version| {
            if version.freeable_at_ms().is_some_and(|ms| ms <= cutoff_ms) {
                freed += version.value.len() as u64;
                version.make_hollow();
            }
            version
        });
        *self = versions.into();
        freed
    }

    /// The first time at which bytes may be freed; 0 if there is none.
    pub fn first_freeable_ms(&self) -> u64 {
        self.siblings().values().filter_map(Version::freeable_at_ms).min().unwrap_or(0)
    }

    /// Whether all versions are hollow values that have replaced or deleted nothing. A replica that
    /// lacks such a state shows the same values with it and without it, unless the last write wins.
    ///
    /// A map always tells something, because its elements can get an expiry without a new dot.
    pub fn tells_nothing(&self) -> bool {
        let context = self.context();
        let counters = context.vector().filter(|(actor, _)| !Lives::is_entry(actor));
        let in_vector = counters.map(|(_, counter)| counter).fold(0, u64::saturating_add);
        let dots = in_vector.saturating_add(context.isolated().count() as u64);
        dots == self.siblings().len() as u64
            && Lives::of(context).ended == 0
            && self.map_life().ended == 0
            && self.siblings().values().all(|it| it.is_hollow() && !it.is_element())
    }

    /// One bit for each version, the lowest first, which is set if the version is hollow. Empty if
    /// none is.
    pub(crate) fn hollow_bits(&self) -> Vec<u8> {
        let mut bits = Vec::new();
        for (at, _) in self.siblings().values().enumerate().filter(|(_, it)| it.is_hollow()) {
            bits.resize(self.siblings().len().div_ceil(8), 0);
            bits[at / 8] |= 1 << (at % 8);
        }
        bits
    }
}

/// Removes the [bits](State::hollow_bits) of so many versions from the start of `body`.
pub(crate) fn take_bits(body: &mut Bytes, versions: usize) -> Result<Bytes, DecodeError> {
    let bits = body.split_to(versions.div_ceil(8).min(body.len()));
    let has_surplus = (versions..8 * bits.len()).any(|at| is_set(&bits, at));
    if 8 * bits.len() < versions || has_surplus || bits.iter().all(|byte| *byte == 0) {
        let reason = "the bits of hollow versions do not fit the header".into();
        return Err(DecodeError::Body { reason });
    }
    Ok(bits)
}

pub(crate) fn is_set(bits: &[u8], at: usize) -> bool {
    bits.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
}

/// Refuses a hollow version that no replica can have made.
pub(crate) fn check(version: &Version) -> Result<(), DecodeError> {
    if version.expires_ms().is_some() && version.written_len() > 0 && !version.is_increment() {
        return Ok(());
    }
    Err(DecodeError::Body { reason: "a hollow version has no value that could expire".into() })
}

#[cfg(test)]
mod tests {
    use dynkv_vclock::CausalContext;

    use super::*;
    use crate::{Actor, Blob, ChangeId, Conflict, Element, PutId};

    /// Nine values, an empty one and an increment, which all expire at 10.
    fn map() -> State {
        let element = |(field, value): (u8, Option<&str>)| Element {
            field: field.to_string(),
            amount: value.is_none().into(),
            value: value.map(|text| Blob::from(text.to_owned())),
        };
        let values = [Some("milk"); 9].into_iter().chain([Some(""), None]);
        let elements: Vec<Element> = (0..).zip(values).map(element).collect();
        let mut state = State::of_change(ChangeId::new(1, 0), CausalContext::new(), &elements);
        state.touch(0, 10, true);
        state
    }

    fn freed(mut state: State, cutoff_ms: u64) -> State {
        state.free_expired(cutoff_ms);
        state
    }

    #[test]
    fn freeing_keeps_the_header() {
        let mut state = map();
        assert_eq!([9, 10, 10].map(|cutoff_ms| state.free_expired(cutoff_ms)), [0, 36, 0]);
        assert_eq!(State::digest(&state.encode()), State::digest(&map().encode()));
        assert_eq!(state.encode().len(), map().encode().len() - 36 + 2);
        assert_eq!(State::decode(state.encode()).as_ref(), Ok(&state));
        assert!(state.is_intact() && state.clash(&map()).is_none());
        assert_eq!(state.visible_at(0).count(), 2);
    }

    #[test]
    fn only_a_first_write_can_tell_nothing() {
        let mut milk = Version::new(PutId(1), "milk");
        milk.set_expires_ms(Some(10));
        let mut state = State::default();
        let mut put = |actor| {
            let context = state.context().clone();
            state.put(Actor(actor, 1), &context, milk.clone(), Conflict::Siblings).unwrap();
            [9, 10].map(|cutoff_ms| freed(state.clone(), cutoff_ms).tells_nothing())
        };
        assert_eq!([put(1), put(1), put(2)], [[false, true], [false; 2], [false; 2]]);
        assert!(!freed(map(), 10).tells_nothing());
    }

    #[test]
    fn damage_is_not_taken_for_freeing() {
        let (whole, hollow) = (map().encode(), freed(map(), 10).encode());
        let bits_at = State::header_bytes(&hollow);
        assert!((0..whole.len()).all(|len| State::decode(whole.slice(..len)).is_err()));
        for bit in [7].into_iter().chain(8 * bits_at..8 * bits_at + 16) {
            let mut damaged = hollow.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(State::decode(damaged.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn only_a_later_expiry_brings_the_bytes_back() {
        let merged =
            |mut one: State, other: State| (one.merge(other, Conflict::Siblings).changed, one);
        let (hollow, mut touched) = (freed(map(), 10), map());
        touched.touch(0, 20, false);
        assert_eq!(merged(hollow.clone(), map()), (false, hollow.clone()));
        assert_eq!(merged(map(), hollow.clone()), (false, map()));
        assert_eq!(merged(hollow.clone(), touched.clone()), (true, touched.clone()));
        assert_eq!(merged(touched.clone(), hollow.clone()), (false, touched.clone()));
        let later = freed(touched, 20);
        assert_eq!(merged(hollow, later.clone()), (true, later));
    }
}
