//! Reading a map or a set.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use dynkv_proto::{
    CONTEXT_BYTES_MAX, COUNTER_FIELD, ContextError, ContextToken, FailureCode, Field, MapRead,
    parse_dot,
};

use crate::{Error, Fetched, ParseContextError};

/// A map or a set, as [`Fetched::map`] returns it. A set is a map whose values are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Map {
    /// The fields by name, or the members of a set. None if the key is absent.
    pub fields: BTreeMap<String, Field>,
    /// What was read, for [`ChangeMap::context`](crate::ChangeMap::context).
    pub context: MapContext,
}

/// An opaque token that says which elements of which fields a client has read.
///
/// Its text (`Display` and `FromStr`) is base64url. It grows with the map and its recent changes,
/// so it does not fit into a header or a cookie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapContext(pub(crate) MapRead);

impl Fetched {
    /// The key as a map or a set; see [`Client::change`](crate::Client::change).
    ///
    /// # Errors
    /// [`FailureCode::Invalid`] if the key holds an ordinary value.
    pub fn map(&self) -> Result<Map, Error> {
        let elements: Option<Vec<_>> =
            self.siblings.iter().map(|sibling| sibling.element.as_ref()).collect();
        let message = "the key holds an ordinary value, not a map or a set: get or delete it, or use another key";
        let elements = elements.ok_or_else(|| Error::refused(FailureCode::Invalid, message))?;
        let token = ContextToken::decode(self.context.as_bytes())
            .map_err(|error| Error::refused(FailureCode::Context, error))?;
        let live = self.siblings.iter().zip(&elements).filter_map(|(sibling, element)| {
            let dot = parse_dot(&sibling.dot)?;
            Some((dot.actor, dot.counter, element.field.clone()))
        });
        let context = MapContext(MapRead { token, live: live.collect() });
        Ok(Map { fields: Field::collect(elements), context })
    }
}

impl Map {
    /// The value of a [counter](crate::Client::count): 0 if it is absent, and `None` if it has
    /// [no quantity](Field::quantity).
    pub fn count(&self) -> Option<i64> {
        self.fields.get(COUNTER_FIELD).map_or(Some(0), Field::quantity)
    }
}

impl fmt::Display for MapContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0.encode()))
    }
}

impl FromStr for MapContext {
    type Err = ParseContextError;

    fn from_str(text: &str) -> Result<MapContext, ParseContextError> {
        if text.len() > CONTEXT_BYTES_MAX.div_ceil(3) * 4 {
            return Err(ContextError::TooLong { bytes: text.len() / 4 * 3 }.into());
        }
        let bytes =
            BASE64URL_NOPAD.decode(text.trim().as_bytes()).map_err(|_| ParseContextError::Text)?;
        Ok(MapContext(MapRead::decode(&bytes)?))
    }
}
