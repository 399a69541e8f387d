//! What the reader of a map has seen. `docs/internals/protocols/maps.md` has the rules.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_vclock::{CausalContext, Dot};

use crate::{
    Actor, ContextError, ContextToken, ELEMENTS_MAX, Replaced,
    array::array,
    context::{seal, unseal},
};

/// The first byte of an encoded [`MapRead`]. Context tokens count their formats from 1.
const READ_FORMAT: u8 = 0x81;

/// Limit for the dots that [`MapRead::covering`] lists one by one.
const LISTED_MAX: usize = 20 * ELEMENTS_MAX;

array! {
    /// What a reader of a map has seen. An assignment or a removal replaces only that.
    exhaustive pub MapRead {
        /// The context of the read.
        token: ContextToken,
        /// The dot of each element, with its field.
        live: Vec<(Actor, u64, String)>,
    }
}

impl MapRead {
    /// What a change of `fields` replaces. Send it with the context of [`MapRead::covering`].
    pub fn replacing(&self, fields: &BTreeSet<String>) -> Replaced {
        let live = self.live.iter().filter(|(.., field)| fields.contains(field));
        let dots = live.map(|(actor, counter, _)| (*actor, *counter)).collect();
        Replaced::new(fields.iter().cloned().collect(), dots)
    }

    /// The context that removes the fields for which `is_replaced` holds: all that was read, except
    /// the live elements of other fields.
    ///
    /// It includes dead elements. Otherwise a replica that has missed the replacement of a quantity
    /// would show the old one after the removal of the new one.
    pub fn covering(&self, is_replaced: impl Fn(&str) -> bool) -> ContextToken {
        let (mut staying, mut dots) = (BTreeMap::<Actor, Vec<u64>>::new(), Vec::new());
        for (actor, counter, field) in &self.live {
            match is_replaced(field) {
                true => dots.push(Dot::new(*actor, *counter)),
                false => staying.entry(*actor).or_default().push(*counter),
            }
        }
        staying.values_mut().for_each(|counters| counters.sort_unstable());
        let goes = |dot: &Dot<Actor>| {
            staying.get(&dot.actor).is_none_or(|stay| stay.binary_search(&dot.counter).is_err())
        };
        let read = &self.token.context;
        let (split, whole): (Vec<_>, Vec<_>) = (read.vector().map(|(actor, n)| (*actor, n)))
            .partition(|(actor, _)| staying.contains_key(actor));
        let listed = split.into_iter().flat_map(|(actor, last)| {
            (1..=last.min(ELEMENTS_MAX as u64)).map(move |counter| Dot::new(actor, counter))
        });
        let isolated = read.isolated().map(|dot| Dot::new(*dot.actor, dot.counter));
        dots.extend(isolated.chain(listed).filter(goes).take(LISTED_MAX));
        ContextToken { context: CausalContext::from_parts(whole, dots), ..self.token.clone() }
    }

    /// Encodes it, with a checksum.
    pub fn encode(&self) -> Vec<u8> {
        seal(READ_FORMAT, self)
    }

    /// Decodes the result of [`MapRead::encode`].
    ///
    /// # Errors
    /// [`ContextError::Damaged`], also for the context of an ordinary get, or
    /// [`ContextError::TooLong`].
    pub fn decode(bytes: &[u8]) -> Result<MapRead, ContextError> {
        unseal(READ_FORMAT, bytes).map_err(|error| match error {
            ContextError::Version { .. } => ContextError::Damaged,
            error => error,
        })
    }
}
