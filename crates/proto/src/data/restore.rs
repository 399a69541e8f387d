//! Writes all versions of an exported key at once. `docs/internals/protocols/maps.md` has the
//! rules.

use bytes::Bytes;
use dynkv_vclock::{CausalContext, Dot, HybridTime, Siblings};

use crate::{
    Actor, ChangeId, ChangeMap, DecodeError, Element, PutId, PutReply, State, Version,
    array::message,
};

message! {
    /// A [`ChangeMap`] that may also add values and a tombstone, and ignores the limits of the
    /// bucket. Body: [`Restore::body`].
    RESTORE, Restore => PutReply {
        /// The change, without elements: they may not fit into a header.
        change: ChangeMap,
        /// See [`EditMap::is_default`](crate::EditMap::is_default).
        is_default: bool = false,
    }
}

impl Restore {
    /// Creates the request. The elements of `change` belong in the [body](Restore::body).
    pub fn new(change: ChangeMap) -> Restore {
        Restore { change: ChangeMap { elements: Vec::new(), ..change }, is_default: false }
    }

    /// Encodes the new versions as a state. `values` get their times and put ids from `id`, so
    /// every attempt has the same bytes.
    pub fn body(id: ChangeId, elements: &[Element], values: &[Version]) -> Bytes {
        let map = State::of_change(id, CausalContext::new(), elements);
        let value = |(number, value): (u128, &Version)| Version {
            time: HybridTime::from_parts(id.time_ms(), 0),
            // Readers see only one value for each put id.
            put_id: PutId(PutId::from(id).0 ^ number),
            ..value.clone()
        };
        let versions = map.siblings().values().cloned().chain((1..).zip(values).map(value));
        numbered(id, CausalContext::new(), versions).encode()
    }

    /// The request as a state: merging it replaces the `covered` versions by those in `body`.
    ///
    /// # Errors
    /// [`DecodeError`] if `body` is no state, or a value does not match its hash.
    pub fn state(&self, covered: CausalContext<Actor>, body: Bytes) -> Result<State, DecodeError> {
        let sent = State::decode(body)?;
        if !sent.is_intact() || sent.siblings().values().any(Version::is_hollow) {
            return Err(DecodeError::Body { reason: "a value does not match its hash".into() });
        }
        Ok(numbered(self.change.id, covered, sent.siblings().values().cloned()))
    }
}

/// Gives the versions the dots of `id`, in their order.
fn numbered(
    id: ChangeId,
    mut context: CausalContext<Actor>,
    versions: impl Iterator<Item = Version>,
) -> State {
    let first = id.first_dot();
    // Replicas acknowledge a change by this dot.
    context.insert(first);
    let dots = (1..).map(|counter| Dot { counter, ..first });
    Siblings::from_parts(context, dots.zip(versions)).into()
}
