//! Errors in received or stored bytes.

use thiserror::Error;

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The declared length of a frame is above the limit or below the minimum.
    #[error(
        "a frame declares {length} bytes, the limit is {length_max}: the peer speaks another protocol or sends too much at once"
    )]
    FrameLength {
        /// The declared length, in bytes.
        length: usize,
        /// The limit, in bytes.
        length_max: usize,
    },
    /// The declared length of a header exceeds its frame or the limit.
    #[error(
        "a frame header declares {header} bytes but {available} are left: the frame is damaged"
    )]
    HeaderLength {
        /// The declared length, in bytes.
        header: usize,
        /// The number of bytes left in the frame.
        available: usize,
    },
    /// The message has another kind than expected.
    #[error("received a message of kind {kind}, but expected kind {expected}")]
    Kind {
        /// The kind of the message.
        kind: u16,
        /// The kind that was expected.
        expected: u16,
    },
    /// The header is not valid CBOR, or not the expected message.
    #[error("a message header cannot be read: {reason}")]
    Header {
        /// The error of the decoder.
        reason: String,
    },
    /// The values behind a header do not have the lengths that it declares.
    #[error("the values behind a header are damaged: {reason}")]
    Body {
        /// The mismatch.
        reason: String,
    },
    /// A newer version has added something that would be lost or ignored here.
    #[error("{what} is unknown to dynkv {}: upgrade it", env!("CARGO_PKG_VERSION"))]
    Newer {
        /// The addition.
        what: &'static str,
    },
}
