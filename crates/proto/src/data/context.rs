//! Context tokens, which a get returns and the next put contains.

use dynkv_ring::{NodeId, Position};
use dynkv_state::cbor::{append_cbor, from_cbor};
use dynkv_vclock::{CausalContext, HybridTime};
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Actor, HEADER_BYTES_MAX, array::array};

/// The maximum length of a token, in bytes. A token is part of the header of a reply, and a
/// [`MapRead`](crate::MapRead) is shorter than that header, so no read returns a longer one.
pub const CONTEXT_BYTES_MAX: usize = HEADER_BYTES_MAX;

const VERSION: u8 = 1;

array! {
    /// The versions of a key that a client has read.
    ///
    /// For clients a token is opaque bytes: a version byte, CBOR, and a checksum of 8 bytes
    /// (xxh3-64). The checksum detects damage. The key's position in the token detects if a client
    /// uses it with another key.
    exhaustive pub ContextToken {
        /// The high half of the key's ring position.
        key: u64,
        /// The causal context of the versions.
        context: CausalContext<Actor>,
        /// The greatest time among the versions. The next write gets a greater one, so that it wins
        /// in `lww` buckets.
        time: HybridTime,
        /// The home replica that answered the read fastest. The next put should go there.
        fastest: Option<NodeId>,
    }
}

/// Why a context token is refused. The put that contained it was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ContextError {
    /// It is truncated, altered, or not a token.
    #[error(
        "the context is damaged (truncated or altered): get the key again and use the new context"
    )]
    Damaged,
    /// It is longer than [`CONTEXT_BYTES_MAX`].
    #[error(
        "the context has {bytes} bytes, but the limit is {CONTEXT_BYTES_MAX}: get the key again and use the new context"
    )]
    TooLong {
        /// The length of the token, in bytes.
        bytes: usize,
    },
    /// It belongs to another key.
    #[error("the context belongs to another key: use the context that a get of this key returned")]
    OtherKey,
    /// It comes from a newer version of dynkv.
    #[error(
        "the context has format {version}, but this node only knows {VERSION}: upgrade the node, or get the key again"
    )]
    Version {
        /// The format of the token.
        version: u8,
    },
}

impl ContextToken {
    /// Creates a token for the key at `position`.
    pub fn new(
        position: Position,
        context: CausalContext<Actor>,
        time: HybridTime,
        fastest: Option<NodeId>,
    ) -> ContextToken {
        ContextToken { key: bind(position), context, time, fastest }
    }

    /// Creates the token of a client that has read nothing.
    pub fn blind(position: Position) -> ContextToken {
        ContextToken::new(position, CausalContext::new(), HybridTime::default(), None)
    }

    /// Encodes the token.
    pub fn encode(&self) -> Vec<u8> {
        seal(VERSION, self)
    }

    /// Decodes a token of any key.
    ///
    /// # Errors
    /// [`ContextError`], except [`ContextError::OtherKey`].
    pub fn decode(bytes: &[u8]) -> Result<ContextToken, ContextError> {
        unseal(VERSION, bytes)
    }

    /// Decodes a token for the key at `position`. Empty bytes are the token of a client that has
    /// read nothing.
    ///
    /// # Errors
    /// [`ContextError`].
    pub fn decode_for(bytes: &[u8], position: Position) -> Result<ContextToken, ContextError> {
        if bytes.is_empty() {
            return Ok(ContextToken::blind(position));
        }
        let token = ContextToken::decode(bytes)?;
        if token.key == bind(position) { Ok(token) } else { Err(ContextError::OtherKey) }
    }
}

/// Encodes a token: its format, CBOR and a checksum.
pub(crate) fn seal<T: Serialize>(format: u8, token: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.push(format);
    append_cbor(token, &mut out);
    out.extend_from_slice(&xxh3_64(&out).to_be_bytes());
    out
}

pub(crate) fn unseal<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Result<T, ContextError> {
    if bytes.len() > CONTEXT_BYTES_MAX {
        return Err(ContextError::TooLong { bytes: bytes.len() });
    }
    let (covered, checksum) = bytes.split_last_chunk::<8>().ok_or(ContextError::Damaged)?;
    if xxh3_64(covered) != u64::from_be_bytes(*checksum) {
        return Err(ContextError::Damaged);
    }
    match covered.split_first() {
        Some((&first, cbor)) if first == format => {
            from_cbor(cbor).map_err(|_| ContextError::Damaged)
        }
        Some((&version, _)) => Err(ContextError::Version { version }),
        None => Err(ContextError::Damaged),
    }
}

/// The part of a key's position that its tokens contain.
fn bind(position: Position) -> u64 {
    (position.0 >> 64) as u64
}
