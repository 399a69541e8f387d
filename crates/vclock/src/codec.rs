//! The `gossip` feature: siblings and contexts as bytes, by the `Codec` of `dynkv-gossip`.

use alloc::vec::Vec;
use core::{error, fmt};

use dynkv_gossip::Codec;

use crate::{CausalContext, Dot, Siblings};

impl<A: Codec + Ord + Clone, V: Codec> Siblings<A, V> {
    /// The context and the values as bytes, for a disk or a network. Needs the feature `gossip`.
    ///
    /// Equal siblings have equal bytes, so these can also go into the digest of a Merkle tree.
    ///
    /// ```
    /// use dynkv_vclock::{CausalContext, Siblings};
    ///
    /// let mut task = Siblings::new();
    /// task.put(7_u64, &CausalContext::new(), (vec!["milk".to_owned()], -2_i64, i64::MIN, false))?;
    /// assert_eq!(Siblings::from_bytes(&task.to_bytes())?, task);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// Reads what [`to_bytes`](Self::to_bytes) wrote, and normalizes it like
    /// [`from_parts`](Self::from_parts). Needs the feature `gossip`.
    ///
    /// # Errors
    ///
    /// If the bytes are not exactly the siblings of one key, with these types of actors and values.
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(&mut bytes).filter(|_| bytes.is_empty()).ok_or(DecodeError)
    }
}

/// The context, the number of values, and for each value its actor, its counter and the value.
impl<A: Codec + Ord + Clone, V: Codec> Codec for Siblings<A, V> {
    fn encode(&self, to: &mut Vec<u8>) {
        self.context().encode(to);
        self.len().encode(to);
        for (dot, value) in self {
            dot.actor.encode(to);
            dot.counter.encode(to);
            value.encode(to);
        }
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let context = CausalContext::decode(from)?;
        let mut entries = Vec::new();
        for _ in 0..u64::decode(from)? {
            entries.push((decode_dot(from)?, V::decode(from)?));
        }
        Some(Self::from_parts(context, entries))
    }
}

/// The version vector, then the isolated dots. Each is a length, and pairs of actor and counter.
impl<A: Codec + Ord> Codec for CausalContext<A> {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_dots(self.vector().map(Dot::from).collect(), to);
        encode_dots(self.isolated().collect(), to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let vector = decode_dots(from)?.into_iter().map(|dot| (dot.actor, dot.counter));
        Some(Self::from_parts(vector, decode_dots(from)?))
    }
}

fn encode_dots<A: Codec>(dots: Vec<Dot<&A>>, to: &mut Vec<u8>) {
    dots.len().encode(to);
    for dot in dots {
        dot.actor.encode(to);
        dot.counter.encode(to);
    }
}

fn decode_dots<A: Codec>(from: &mut &[u8]) -> Option<Vec<Dot<A>>> {
    (0..u64::decode(from)?).map(|_| decode_dot(from)).collect()
}

fn decode_dot<A: Codec>(from: &mut &[u8]) -> Option<Dot<A>> {
    <(A, u64)>::decode(from).map(Dot::from).filter(|dot| dot.counter > 0)
}

/// Bytes that [`Siblings::to_bytes`] has not written for these types of actors and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecodeError;

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("these bytes are damaged, or have other types of actors and values")
    }
}

impl error::Error for DecodeError {}
