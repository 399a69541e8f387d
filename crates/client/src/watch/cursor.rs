//! The place from which a watch continues.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use dynkv_proto::CursorToken;
use thiserror::Error;

/// How far a [`Watch`](crate::Watch) has come. Give it to [`Watch::cursor`](crate::Watch::cursor)
/// of a later watch of the same bucket and prefix, in any client.
///
/// Its text (`Display` and `FromStr`) is base64url: 28 characters, and some 26 more for each member
/// of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(pub(crate) CursorToken);

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0.encode()))
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Cursor, ParseCursorError> {
        let bytes = BASE64URL_NOPAD.decode(text.trim().as_bytes()).map_err(|_| ParseCursorError)?;
        CursorToken::decode(&bytes).map(Cursor).ok_or(ParseCursorError)
    }
}

/// A text is not a [`Cursor`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("this is not the cursor of a watch: give one unchanged, or watch without a cursor")]
#[non_exhaustive]
pub struct ParseCursorError;
