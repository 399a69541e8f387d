//! The names of release 0.1.0, as deprecated wrappers.

use core::hash::Hash;
use core::time::Duration;

use crate::{Gossip, Incarnation, MapMessage, Payload, PhiAccrual, Unversioned};

#[doc(hidden)]
#[deprecated(note = "use `Unversioned`")]
pub type Only<T> = Unversioned<T>;

impl<N: Ord + Hash + Clone, P: Payload> Gossip<N, P> {
    #[doc(hidden)]
    #[deprecated(note = "use `id`")]
    pub fn me(&self) -> &N {
        self.id()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `own_state`")]
    pub fn said(&self) -> &[u8] {
        self.own_state()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `supersede`")]
    pub fn outbid(&mut self, reject: bool) -> Option<Incarnation> {
        self.supersede(reject)
    }

    #[doc(hidden)]
    #[deprecated(note = "judges by failed calls only: use `phi`, `is_suspect` and `last_alive`")]
    pub fn detector(&self, id: &N) -> Option<&PhiAccrual> {
        self.peers.detector(id)
    }
}

impl Incarnation {
    #[doc(hidden)]
    #[deprecated(note = "use `is_placeholder`")]
    pub fn is_hearsay(self) -> bool {
        self.is_placeholder()
    }
}

impl<K, V, R> MapMessage<K, V, R> {
    #[doc(hidden)]
    #[deprecated(note = "use `LEAF_ENTRIES_MAX`")]
    pub const HELD_MAX: usize = Self::LEAF_ENTRIES_MAX;
}

impl PhiAccrual {
    #[doc(hidden)]
    #[deprecated(note = "use `discount_pause`")]
    pub fn excuse(&mut self, gap: Duration, now: Duration) {
        self.discount_pause(gap, now);
    }

    #[doc(hidden)]
    #[deprecated(note = "use `last_alive`")]
    pub fn last_sign(&self) -> Duration {
        self.last_alive()
    }
}

/// Messages as sequences without field names. No list is read beyond its limit.
#[cfg(feature = "serde")]
mod serde_impls {
    use alloc::vec::Vec;
    use core::fmt;
    use core::marker::PhantomData;

    use serde::de::value::SeqAccessDeserializer;
    use serde::de::{Error, SeqAccess, Unexpected, Visitor};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::{
        Branch, Digest, Exchange, Incarnation, Latest, Leaf, MapMessage, NodeState, Prefix, Stamp,
    };

    macro_rules! as_tuple {
        ($name:ident<$($part:ident),*>: $($field:ident),+) => {
            impl<$($part: Serialize),*> Serialize for $name<$($part),*> {
                fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    ($(&self.$field),+).serialize(serializer)
                }
            }

            impl<'de, $($part: Deserialize<'de>),*> Deserialize<'de> for $name<$($part),*> {
                fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    let ($($field),+) = Deserialize::deserialize(deserializer)?;
                    Ok(Self { $($field),+ })
                }
            }
        };
    }

    as_tuple!(Branch<>: prefix, digest);
    as_tuple!(Exchange<N, M>: step, states, payload);
    as_tuple!(Incarnation<>: boot, nonce);
    as_tuple!(Latest<T>: version, value);
    as_tuple!(Stamp<>: incarnation, version, rejects, suspected);

    struct Bounded<T, const MAX: usize>(Vec<T>);

    impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Bounded<T, MAX> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            struct List<T, const MAX: usize>(PhantomData<T>);

            impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for List<T, MAX> {
                type Value = Bounded<T, MAX>;

                fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    write!(f, "a list of at most {MAX}")
                }

                fn visit_seq<A: SeqAccess<'de>>(
                    self,
                    mut list: A,
                ) -> Result<Self::Value, A::Error> {
                    let mut elements = Vec::new();
                    while let Some(element) = list.next_element()? {
                        if elements.len() == MAX {
                            return Err(A::Error::invalid_length(MAX + 1, &self));
                        }
                        elements.push(element);
                    }
                    Ok(Bounded(elements))
                }
            }

            deserializer.deserialize_seq(List(PhantomData))
        }
    }

    struct Bytes<const MAX: usize>(Vec<u8>);

    impl<'de, const MAX: usize> Deserialize<'de> for Bytes<MAX> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            struct Content<const MAX: usize>;

            impl<'de, const MAX: usize> Visitor<'de> for Content<MAX> {
                type Value = Bytes<MAX>;

                fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    write!(f, "at most {MAX} bytes")
                }

                fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Self::Value, E> {
                    if bytes.len() > MAX {
                        return Err(E::invalid_length(bytes.len(), &self));
                    }
                    Ok(Bytes(bytes.to_vec()))
                }

                fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
                    let list = Bounded::<u8, MAX>::deserialize(SeqAccessDeserializer::new(list))?;
                    Ok(Bytes(list.0))
                }
            }

            deserializer.deserialize_bytes(Content)
        }
    }

    struct AsBytes<'a>(&'a [u8]);

    impl Serialize for AsBytes<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(self.0)
        }
    }

    impl Serialize for Digest {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(&self.as_u128().to_be_bytes())
        }
    }

    impl<'de> Deserialize<'de> for Digest {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let Bytes::<16>(bytes) = Deserialize::deserialize(deserializer)?;
            let bytes: [u8; 16] = bytes
                .as_slice()
                .try_into()
                .map_err(|_| D::Error::invalid_length(bytes.len(), &"16 bytes"))?;
            Ok(Self::from_u128(u128::from_be_bytes(bytes)))
        }
    }

    impl Serialize for Prefix {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let unused = 64 - 4 * u32::from(self.nibbles());
            (self.nibbles(), self.path().checked_shr(unused).unwrap_or(0)).serialize(serializer)
        }
    }

    impl<'de> Deserialize<'de> for Prefix {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let (nibbles, number): (u8, u64) = Deserialize::deserialize(deserializer)?;
            if nibbles > 16 {
                return Err(D::Error::invalid_value(
                    Unexpected::Unsigned(nibbles.into()),
                    &"at most 16 nibbles",
                ));
            }
            let unused = 64 - 4 * u32::from(nibbles);
            Ok(Self::new(number.checked_shl(unused).unwrap_or(0), nibbles))
        }
    }

    impl<K: Serialize, R: Serialize> Serialize for Leaf<K, R> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            (self.prefix, &self.entries).serialize(serializer)
        }
    }

    impl<'de, K: Deserialize<'de>, R: Deserialize<'de>> Deserialize<'de> for Leaf<K, R> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let (prefix, entries): (_, Bounded<_, 16>) = Deserialize::deserialize(deserializer)?;
            Ok(Self { prefix, entries: entries.0 })
        }
    }

    impl<K: Serialize, V: Serialize, R: Serialize> Serialize for MapMessage<K, V, R> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            (&self.branches, &self.leaves, &self.wanted, &self.values).serialize(serializer)
        }
    }

    impl<'de, K, V, R> Deserialize<'de> for MapMessage<K, V, R>
    where
        K: Deserialize<'de>,
        V: Deserialize<'de>,
        R: Deserialize<'de>,
    {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            type Parts<K, V, R> = (
                Bounded<Branch, 64>,
                Bounded<Leaf<K, R>, 64>,
                Bounded<K, 256>,
                Bounded<(K, V), 256>,
            );
            let (branches, leaves, wanted, values): Parts<K, V, R> =
                Deserialize::deserialize(deserializer)?;
            Ok(Self { branches: branches.0, leaves: leaves.0, wanted: wanted.0, values: values.0 })
        }
    }

    impl Serialize for NodeState {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            (self.stamp, AsBytes(&self.bytes)).serialize(serializer)
        }
    }

    impl<'de> Deserialize<'de> for NodeState {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let (stamp, bytes): (_, Bytes<{ NodeState::BYTES_MAX }>) =
                Deserialize::deserialize(deserializer)?;
            Ok(Self { stamp, bytes: bytes.0 })
        }
    }
}
