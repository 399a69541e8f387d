//! What the reader of a map has seen. `docs/internals/protocols/maps.md` has the rules.

use std::collections::BTreeSet;

use crate::{
    Actor, ContextError, ContextToken, Replaced,
    array::array,
    data::context::{seal, unseal},
};

/// The first byte of an encoded [`MapRead`]. Context tokens count their formats from 1.
const READ_FORMAT: u8 = 0x81;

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
    /// What a change of `fields` replaces. Send it with the context of the read.
    pub fn replacing(&self, fields: &BTreeSet<String>) -> Replaced {
        let live = self.live.iter().filter(|(.., field)| fields.contains(field));
        let dots = live.map(|(actor, counter, _)| (*actor, *counter)).collect();
        Replaced::new(fields.iter().cloned().collect(), dots)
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
