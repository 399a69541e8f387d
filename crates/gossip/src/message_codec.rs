//! Messages as bytes.

use alloc::vec::Vec;
use core::fmt;

use crate::codec::{decode_list, encode_list, take};
use crate::wire::{Branch, Exchange, Leaf, MapMessage, Prefix, Unversioned};
use crate::{Codec, Digest, Incarnation, Latest, Message, NodeState, Stamp};

impl<N: Codec, M: Codec> Message<N, M> {
    /// The message as bytes, for any transport.
    ///
    /// # Examples
    ///
    /// ```
    /// use dynkv_gossip::Message;
    ///
    /// let message: Message<String, ()> = Message::Try { target: "n1".to_owned() };
    /// assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
    /// assert!(Message::<String, ()>::from_bytes(b"no message").is_err());
    /// ```
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// The message in `bytes`, which must contain nothing else.
    ///
    /// # Errors
    ///
    /// If the bytes are no message of this type, or exceed one of its limits.
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(&mut bytes).filter(|_| bytes.is_empty()).ok_or(DecodeError)
    }
}

/// Bytes that are no message. Ignore them; the sender repeats what matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecodeError;

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "these bytes are no gossip message; if all come from one node, compare its version \
             and its types of ids and payload with those of this node",
        )
    }
}

impl core::error::Error for DecodeError {}

/// Implements the codec for a struct by encoding its fields one after the other.
macro_rules! fields {
    ($(impl[$($part:ident),*] $type:ty { $($field:ident),+ })+) => {
        $(impl<$($part: Codec),*> Codec for $type {
            fn encode(&self, to: &mut Vec<u8>) {
                $(self.$field.encode(to);)+
            }

            fn decode(from: &mut &[u8]) -> Option<Self> {
                $(let $field = Codec::decode(from)?;)+
                Some(Self { $($field),+ })
            }
        })+
    };
}

fields! {
    impl[] Branch { prefix, digest }
    impl[T] Latest<T> { version, value }
    impl[N, M] Exchange<N, M> { step, states, payload }
}

impl<T: Codec> Codec for Unversioned<T> {
    fn encode(&self, to: &mut Vec<u8>) {
        self.get().encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        T::decode(from).map(Into::into)
    }
}

impl Codec for Digest {
    fn encode(&self, to: &mut Vec<u8>) {
        self.as_u128().to_be_bytes().encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Codec::decode(from).map(|bytes| Self::from_u128(u128::from_be_bytes(bytes)))
    }
}

/// The number of nibbles, then the bytes that they fill.
impl Codec for Prefix {
    fn encode(&self, to: &mut Vec<u8>) {
        to.push(self.nibbles());
        let bytes = usize::from(self.nibbles()).div_ceil(2);
        to.extend_from_slice(&self.path().to_be_bytes()[..bytes]);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let nibbles = u8::decode(from).filter(|nibbles| *nibbles <= 16)?;
        let bytes = take(from, usize::from(nibbles).div_ceil(2))?;
        let mut path = [0; 8];
        path[..bytes.len()].copy_from_slice(bytes);
        Some(Self::new(u64::from_be_bytes(path), nibbles))
    }
}

impl<K: Codec, R: Codec> Codec for Leaf<K, R> {
    fn encode(&self, to: &mut Vec<u8>) {
        self.prefix.encode(to);
        encode_list(&self.entries, to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let prefix = Prefix::decode(from)?;
        Some(Self { prefix, entries: decode_list(from, MapMessage::<K, (), R>::LEAF_ENTRIES_MAX)? })
    }
}

impl<K: Codec, V: Codec, R: Codec> Codec for MapMessage<K, V, R> {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_list(&self.branches, to);
        encode_list(&self.leaves, to);
        encode_list(&self.wanted, to);
        encode_list(&self.values, to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            branches: decode_list(from, Self::PARTS_MAX)?,
            leaves: decode_list(from, Self::PARTS_MAX)?,
            wanted: decode_list(from, Self::WANTED_MAX)?,
            values: decode_list(from, Self::VALUES_MAX)?,
        })
    }
}

/// The nonce is random, and takes fewer bytes as eight bytes than as a number.
impl Codec for Incarnation {
    fn encode(&self, to: &mut Vec<u8>) {
        (self.boot, self.nonce.to_le_bytes()).encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let (boot, nonce) = Codec::decode(from)?;
        Some(Self { boot, nonce: u64::from_le_bytes(nonce) })
    }
}

/// One byte says whether the run is suspected (2) and whether it rejects another (1).
impl Codec for Stamp {
    fn encode(&self, to: &mut Vec<u8>) {
        (self.incarnation, self.version).encode(to);
        to.push(u8::from(self.suspected) << 1 | u8::from(self.rejects.is_some()));
        self.rejects.iter().for_each(|rejected| rejected.encode(to));
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let (incarnation, version) = Codec::decode(from)?;
        let flags = u8::decode(from).filter(|flags| *flags < 4)?;
        let rejects = if flags & 1 == 1 { Some(Codec::decode(from)?) } else { None };
        Some(Self { incarnation, version, rejects, suspected: flags & 2 == 2 })
    }
}

impl Codec for NodeState {
    fn encode(&self, to: &mut Vec<u8>) {
        self.stamp.encode(to);
        self.bytes.encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let stamp = Stamp::decode(from)?;
        let bytes = Vec::decode(from).filter(|bytes| bytes.len() <= Self::BYTES_MAX)?;
        Some(Self { stamp, bytes })
    }
}

/// The kind, then the fields.
impl<N: Codec, M: Codec> Codec for Message<N, M> {
    fn encode(&self, to: &mut Vec<u8>) {
        let (kind, node) = match self {
            Self::Exchange(exchange) => {
                to.push(0);
                return exchange.encode(to);
            }
            Self::Try { target } => (1, target),
            Self::Ping { asker } => (2, asker),
            Self::Pong { asker } => (3, asker),
            Self::Alive { target } => (4, target),
        };
        to.push(kind);
        node.encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Some(match u8::decode(from)? {
            0 => Self::Exchange(Codec::decode(from)?),
            1 => Self::Try { target: N::decode(from)? },
            2 => Self::Ping { asker: N::decode(from)? },
            3 => Self::Pong { asker: N::decode(from)? },
            4 => Self::Alive { target: N::decode(from)? },
            _ => return None,
        })
    }
}
