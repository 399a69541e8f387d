//! Frames, the units in which messages are sent.
//!
//! ```text
//!  0        4        8     10    12                20            20+H             4+L
//!  +--------+--------+-----+-----+-----------------+-------------+----------------+
//!  | L: u32 | H: u32 |kind | 0   | request id: u64 | header, H B | body, raw      |
//!  +--------+--------+-----+-----+-----------------+-------------+----------------+
//!   length   header   u16   u16                      CBOR          values, untouched
//!   of the   length
//!   rest
//! ```
//!
//! Numbers are big-endian. The header is one CBOR item, the body is raw bytes. The two bytes after
//! the kind are reserved: they are written as zero and ignored when read.

use bytes::{Buf, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};

use crate::DecodeError;
pub(crate) use dynkv_state::cbor::{from_cbor, to_cbor};

/// The number of bytes before the header.
pub const FRAME_PREFIX_BYTES: usize = 20;

/// The maximum length of a header, in bytes. Headers contain keys, contexts and lists, but no
/// values.
pub const HEADER_BYTES_MAX: usize = dynkv_state::HEADER_BYTES_MAX;

/// A type that can be sent as the header of a frame.
///
/// Each message has its own encoder and decoder in this crate. As generic functions they would be
/// compiled again in each crate that uses them, which took a third of the build.
pub trait Message: Serialize + DeserializeOwned {
    /// The kind of the message; see [`kinds`](crate::kinds).
    const KIND: u16;

    /// Encodes the message as CBOR.
    fn to_header(&self) -> Vec<u8> {
        to_cbor(self)
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`DecodeError::Header`] if `header` is not this message.
    fn from_header(header: &[u8]) -> Result<Self, DecodeError> {
        from_cbor(header)
    }
}

/// A message that is answered with another one.
pub trait Request: Message {
    /// The answer if the request succeeds. Otherwise it is a [`Failure`](crate::Failure).
    type Reply: Message;
}

/// A frame whose header is still encoded as CBOR.
///
/// ```
/// use dynkv_proto::{Frame, Metrics};
///
/// let frame = Frame::new(&Metrics { reserved: 0 }, bytes::Bytes::new());
/// let mut wire = bytes::BytesMut::new();
/// frame.write(7, &mut wire);
/// let (id, again) = Frame::read(&mut wire, 1024)?.expect("a whole frame was written");
/// assert_eq!((id, again.message::<Metrics>()?), (7, Metrics { reserved: 0 }));
/// # Ok::<(), dynkv_proto::DecodeError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The kind of the message in the header; see [`kinds`](crate::kinds).
    pub kind: u16,
    /// The message in CBOR.
    pub header: Bytes,
    /// The raw bytes behind the header, such as values.
    pub body: Bytes,
}

impl Frame {
    /// Creates a frame of `message` and `body`. Clones of the frame share the encoded bytes.
    pub fn new<M: Message>(message: &M, body: Bytes) -> Frame {
        Frame { kind: M::KIND, header: message.to_header().into(), body }
    }

    /// Decodes the header as an `M`.
    ///
    /// # Errors
    /// [`DecodeError::Kind`] if the frame has another kind, [`DecodeError::Header`] if the header
    /// is not an `M`.
    pub fn message<M: Message>(&self) -> Result<M, DecodeError> {
        if self.kind != M::KIND {
            return Err(DecodeError::Kind { kind: self.kind, expected: M::KIND });
        }
        M::from_header(&self.header)
    }

    /// The length of the frame on the wire, in bytes.
    pub fn wire_len(&self) -> usize {
        FRAME_PREFIX_BYTES + self.header.len() + self.body.len()
    }

    /// Appends everything except the body, for callers that can send the body without a copy.
    pub fn write_head(&self, id: u64, out: &mut BytesMut) {
        out.reserve(FRAME_PREFIX_BYTES + self.header.len());
        // Both lengths fit into a u32, because values and headers have much lower limits.
        let mut prefix = [0; FRAME_PREFIX_BYTES];
        prefix[..4].copy_from_slice(&((self.wire_len() - 4) as u32).to_be_bytes());
        prefix[4..8].copy_from_slice(&(self.header.len() as u32).to_be_bytes());
        prefix[8..10].copy_from_slice(&self.kind.to_be_bytes());
        prefix[12..].copy_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&prefix);
        out.extend_from_slice(&self.header);
    }

    /// Appends the whole frame.
    pub fn write(&self, id: u64, out: &mut BytesMut) {
        out.reserve(self.wire_len());
        self.write_head(id, out);
        out.extend_from_slice(&self.body);
    }

    /// Removes the first frame from `input`. Returns its request id and the frame, or `None` if it
    /// has not arrived completely.
    ///
    /// # Errors
    /// [`DecodeError::FrameLength`] if the declared length is above `frame_bytes_max` or too small.
    /// [`DecodeError::HeaderLength`] if the header exceeds the frame or [`HEADER_BYTES_MAX`]. After
    /// an error, close the stream: the start of the next frame is not known.
    pub fn read(
        input: &mut BytesMut,
        frame_bytes_max: usize,
    ) -> Result<Option<(u64, Frame)>, DecodeError> {
        let Some(length) = Frame::peek_len(input, frame_bytes_max)? else { return Ok(None) };
        if input.len() < length {
            return Ok(None);
        }
        let mut rest = input.split_to(length).freeze();
        rest.advance(4);
        let header_len = rest.get_u32() as usize;
        let kind = rest.get_u16();
        rest.advance(2);
        let id = rest.get_u64();
        if header_len > rest.len() || header_len > HEADER_BYTES_MAX {
            return Err(DecodeError::HeaderLength { header: header_len, available: rest.len() });
        }
        let header = rest.split_to(header_len);
        Ok(Some((id, Frame { kind, header, body: rest })))
    }

    /// Returns the length of the first frame in `input`, or `None` if its length has not arrived.
    ///
    /// # Errors
    /// [`DecodeError::FrameLength`], like [`Frame::read`].
    pub fn peek_len(input: &[u8], frame_bytes_max: usize) -> Result<Option<usize>, DecodeError> {
        let Some(prefix) = input.first_chunk::<4>() else { return Ok(None) };
        let length = (u32::from_be_bytes(*prefix) as usize).saturating_add(4);
        if length < FRAME_PREFIX_BYTES || length > frame_bytes_max {
            return Err(DecodeError::FrameLength { length, length_max: frame_bytes_max });
        }
        Ok(Some(length))
    }
}
