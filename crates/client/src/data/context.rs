//! The context that a read returns and the next write needs.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use dynkv_proto::{CONTEXT_BYTES_MAX, ContextError, ContextToken};
use thiserror::Error;

/// An opaque token that says which versions of a key a client has read.
///
/// Every [`Fetched`](crate::Fetched) and every [`Stored`](crate::Stored) contains one, also if the
/// key is absent. Give it to the next put or delete of the same key, which then replaces exactly
/// the versions that the context covers. A put without a context replaces nothing, so its value
/// becomes a sibling of the existing ones.
///
/// To keep a context outside the program, use its text (`Display` and `FromStr`): base64url without
/// padding, which is safe in shells, URLs and JSON. A context that was damaged or belongs to
/// another key is refused, and nothing is written.
///
/// ```no_run
/// use dynkv_client::Context;
///
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// // Send the context to a browser along with the value ...
/// let cart = client.get("carts", "alice").await?;
/// let field = cart.context.to_string();
///
/// // ... and use it when the form comes back.
/// let context: Context = field.parse()?;
/// client.put("carts", "alice", "2 apples").context(&context).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Context(Bytes);

impl Context {
    /// The context as bytes, for programs that store it with their data. At most 4 MiB, usually
    /// around 100 bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Restores a context from its [bytes](Context::as_bytes).
    ///
    /// # Errors
    /// [`ParseContextError::Token`] if the bytes are damaged. Read the key again for a new context.
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Result<Context, ParseContextError> {
        let bytes = bytes.into();
        match ContextToken::decode(&bytes) {
            // The context comes from a newer node, which can read it.
            Ok(_) | Err(ContextError::Version { .. }) => Ok(Context(bytes)),
            Err(error) => Err(ParseContextError::Token(error)),
        }
    }

    /// A context as a node sent it, unchecked.
    pub(crate) fn received(bytes: Bytes) -> Context {
        Context(bytes)
    }

    pub(crate) fn to_wire(&self) -> Bytes {
        self.0.clone()
    }
}

/// Base64url without padding.
impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0))
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Context({self})")
    }
}

impl AsRef<[u8]> for Context {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl FromStr for Context {
    type Err = ParseContextError;

    fn from_str(text: &str) -> Result<Context, ParseContextError> {
        // Four characters hold three bytes. A longer text cannot be a context and is not decoded.
        if text.len() > CONTEXT_BYTES_MAX.div_ceil(3) * 4 {
            return Err(ContextError::TooLong { bytes: text.len() / 4 * 3 }.into());
        }
        let bytes =
            BASE64URL_NOPAD.decode(text.trim().as_bytes()).map_err(|_| ParseContextError::Text)?;
        Context::from_bytes(bytes)
    }
}

/// Why a text or bytes are not a [`Context`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseContextError {
    /// The text is not base64url.
    #[error(
        "this is not a context (base64url text without padding): use the context of a get, unchanged"
    )]
    Text,
    /// The bytes are damaged or too long.
    #[error(transparent)]
    Token(#[from] ContextError),
}

#[cfg(test)]
mod tests {
    use dynkv_proto::Actor;
    use dynkv_ring::Position;
    use dynkv_vclock::{Dot, HybridTime};
    use proptest::prelude::*;

    use super::*;

    fn token(counter: u64) -> Context {
        let context = [Dot::new(Actor(7, 1), counter)].into_iter().collect();
        let token = ContextToken::new(
            Position::of("b", b"k"),
            context,
            HybridTime::from_u64(9),
            Some("n1".parse().unwrap()),
        );
        Context::received(token.encode().into())
    }

    proptest! {
        #[test]
        fn context_survives_text_and_bytes(counter in 1u64..) {
            let context = token(counter);
            prop_assert_eq!(&context.to_string().parse::<Context>().unwrap(), &context);
            prop_assert_eq!(&Context::from_bytes(context.as_bytes().to_vec()).unwrap(), &context);
            prop_assert!(context.to_string().bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'));
        }

        #[test]
        fn accepted_text_is_canonical(text in "[A-Za-z0-9_-]{0,80}") {
            if let Ok(context) = text.parse::<Context>() {
                prop_assert_eq!(context.to_string(), text);
            }
        }

        #[test]
        fn damaged_context_is_refused(cut in 0usize..1000, bit in 0usize..10_000) {
            let context = token(5);
            let mut bytes = context.as_bytes().to_vec();
            let cut = cut % bytes.len();
            let bit = bit % (bytes.len() * 8);
            prop_assert!(Context::from_bytes(bytes[..cut].to_vec()).is_err());
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Context::from_bytes(bytes).is_err());
        }
    }

    #[test]
    fn huge_text_is_refused_without_decoding() {
        let text = "A".repeat(2 * CONTEXT_BYTES_MAX);
        assert!(matches!(
            text.parse::<Context>(),
            Err(ParseContextError::Token(ContextError::TooLong { .. }))
        ));
    }
}
