//! The ids of writers, puts and states.

use std::fmt::{self, Write};

use dynkv_vclock::Dot;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use xxhash_rust::xxh3::xxh3_128;

/// The origin of a version: one run of one node, and one of its keys.
///
/// An actor does not depend on the disk. Each start of a process draws a random incarnation, and
/// the process takes a new birth for each key that it writes. So a wiped, restored or copied disk
/// cannot make two writers use the same dots.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Actor(
    /// The incarnation: random, drawn at each start and again after each failed local write.
    pub u64,
    /// The birth: a counter of the process.
    pub u64,
);

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{}", self.0, self.1)
    }
}

/// A dot as text, `actor:counter`.
pub fn display_dot(dot: &Dot<Actor>) -> String {
    // Each get and put makes such a text, and `format!` would let it grow three times.
    let mut text = String::with_capacity(48);
    write!(text, "{}:{}", dot.actor, dot.counter).expect("a string grows");
    text
}

/// Reads the text of [`display_dot`]. `None` if it has another form.
pub fn parse_dot(text: &str) -> Option<Dot<Actor>> {
    let (actor, counter) = text.split_once(':')?;
    let (incarnation, birth) = actor.split_once('.')?;
    let actor = Actor(u64::from_str_radix(incarnation, 16).ok()?, birth.parse().ok()?);
    // Counters begin at 1.
    let counter = counter.parse().ok().filter(|counter| *counter > 0)?;
    Some(Dot::new(actor, counter))
}

/// Declares a number of 128 bits that is encoded as 16 bytes.
#[doc(hidden)]
#[macro_export]
macro_rules! bytes16 {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:032x})"), self.0)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.0.to_be_bytes())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Bytes16;
                impl de::Visitor<'_> for Bytes16 {
                    type Value = u128;
                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str("16 bytes")
                    }
                    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<u128, E> {
                        let bytes = bytes.try_into().map_err(|_| E::invalid_length(bytes.len(), &self))?;
                        Ok(u128::from_be_bytes(bytes))
                    }
                }
                deserializer.deserialize_bytes(Bytes16).map($name)
            }
        }
    };
}

bytes16! {
    /// The random id of a put, the same in all its attempts.
    ///
    /// A coordinator that has a version with this id does not create a second one.
    PutId
}

bytes16! {
    /// A 128-bit digest: of a key's state (xxh3) or of a membership history.
    Digest
}

/// Names the values that a reader sees, from their put ids in any order. Zero for an absent key.
///
/// Dots would not do: a put that took effect twice is shown under either of its dots. A
/// concurrent delete changes the tag, so that no conditional write replaces it unseen.
pub fn tag_of(put_ids: impl IntoIterator<Item = PutId>, concurrent_delete: bool) -> Digest {
    let hashes = put_ids.into_iter().map(|id| xxh3_128(&id.0.to_be_bytes()));
    Digest(hashes.fold(concurrent_delete.into(), u128::wrapping_add))
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dots_survive_text() {
        let dot = Dot::new(Actor(0xab, 7), 3);
        assert_eq!(parse_dot(&display_dot(&dot)), Some(dot));
        for text in ["", "ab.7", "ab:3", "ab.7:0", "ab.7:x", "x.7:3"] {
            assert_eq!(parse_dot(text), None, "{text}");
        }
    }
}
