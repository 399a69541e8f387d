//! How concurrent writes are resolved.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// How a bucket resolves concurrent writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Conflict {
    /// All of them are kept as siblings until a client that has read them replaces them.
    #[default]
    Siblings,
    /// The last writer wins: only the version with the greatest hybrid time (then dot) is kept. The
    /// other writes are lost although they were acknowledged.
    Lww,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Conflict::Siblings => "siblings",
            Conflict::Lww => "lww",
        })
    }
}

impl Serialize for Conflict {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(match self {
            Conflict::Siblings => 0,
            Conflict::Lww => 1,
        })
    }
}

impl<'de> Deserialize<'de> for Conflict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Conflict, D::Error> {
        match u8::deserialize(deserializer)? {
            0 => Ok(Conflict::Siblings),
            1 => Ok(Conflict::Lww),
            other => Err(D::Error::custom(format!("conflict policy {other}"))),
        }
    }
}
