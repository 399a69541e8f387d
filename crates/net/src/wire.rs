//! How frames are written to and read from QUIC streams.
//!
//! ```text
//! to the node:    lane: u8                 | frame | frame | ...
//! from the node:  lane: u8 | founding: u64 | frame | frame | ...
//! ```
//!
//! The connecting side opens one stream for each [`Lane`] and sends its number. The node repeats
//! the number when it accepts the stream, which also shows that it has accepted the peer's
//! certificate. It also names the founding of its cluster, 0 if it belongs to none yet.

use std::num::NonZeroU64;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dynkv_proto::{DecodeError, FRAME_PREFIX_BYTES, Frame, HEADER_BYTES_MAX};
use dynkv_ring::FoundingId;
use quinn::{ReadError, RecvStream, VarInt};
use thiserror::Error;

/// The priority of a request.
///
/// The classes have separate streams, so that a background transfer never delays a client's
/// request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// Requests for which a client waits.
    Foreground,
    /// Background work, such as repairs, transfers and gossip. Sent when no foreground data is
    /// queued.
    Background,
}

/// Foreground requests of at least this length have their own stream.
const LARGE_FRAME_BYTES_MIN: usize = 32 * 1024;

/// One of the streams of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Small foreground requests.
    Small,
    Background,
    /// Large foreground requests, which would delay small ones.
    Large,
}

impl Lane {
    /// All lanes, in the order in which their streams are opened.
    pub(crate) const ALL: [Lane; 3] = [Lane::Small, Lane::Background, Lane::Large];

    pub(crate) fn of(class: Class, frame: &Frame) -> Lane {
        match class {
            Class::Background => Lane::Background,
            Class::Foreground if frame.wire_len() >= LARGE_FRAME_BYTES_MIN => Lane::Large,
            Class::Foreground => Lane::Small,
        }
    }

    /// The first byte of the stream.
    pub(crate) fn byte(self) -> u8 {
        self as u8
    }

    pub(crate) fn from_byte(byte: u8) -> Option<Lane> {
        Lane::ALL.into_iter().find(|lane| lane.byte() == byte)
    }

    pub(crate) fn class(self) -> Class {
        match self {
            Lane::Small | Lane::Large => Class::Foreground,
            Lane::Background => Class::Background,
        }
    }

    /// The stream's priority in quinn. Higher goes first.
    pub(crate) fn priority(self) -> i32 {
        match self {
            Lane::Small => 2,
            Lane::Large => 1,
            Lane::Background => 0,
        }
    }
}

/// The start of a node's direction of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeHead {
    pub(crate) lane: Lane,
    /// The founding of the node's cluster, if it belongs to one.
    pub(crate) founding: Option<FoundingId>,
}

impl NodeHead {
    pub(crate) fn to_bytes(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(1 + size_of::<u64>());
        bytes.put_u8(self.lane.byte());
        bytes.put_u64(self.founding.map_or(0, FoundingId::get));
        bytes.freeze()
    }
}

/// The codes with which a connection is closed.
pub(crate) mod close_code {
    use super::VarInt;

    /// The connection is no longer needed, or its side shuts down.
    pub(crate) const DONE: VarInt = VarInt::from_u32(0);
    /// The peer sent invalid frames.
    pub(crate) const PROTOCOL: VarInt = VarInt::from_u32(1);
    /// The closing side has a bug.
    pub(crate) const INTERNAL: VarInt = VarInt::from_u32(2);
    /// The peer's certificate has expired.
    pub(crate) const EXPIRED: VarInt = VarInt::from_u32(3);
    /// The peer's certificate is revoked.
    pub(crate) const REVOKED: VarInt = VarInt::from_u32(4);
}

/// If `frame` exceeds a limit, returns its length and the limit.
///
/// Such a frame must not be sent, because the receiver would close the connection.
pub(crate) fn too_large(frame: &Frame, frame_bytes_max: usize) -> Option<(usize, usize)> {
    let lengths = [(frame.wire_len(), frame_bytes_max), (frame.header.len(), HEADER_BYTES_MAX)];
    lengths.into_iter().find(|(length, length_max)| length > length_max)
}

/// Why no further frame can be read from a stream.
#[derive(Debug, Error)]
pub(crate) enum StreamError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Framing(#[from] DecodeError),
    #[error("the stream begins with the unknown number {0}: the peer speaks another protocol")]
    Lane(u8),
    #[error("the stream ended inside a frame")]
    Torn,
    #[error("the stream ended")]
    Ended,
}

/// Splits received bytes into frames.
///
/// Its memory grows with the bytes that have arrived, to at most twice as many. It does not grow
/// with the length that a frame declares.
struct Frames {
    buffer: BytesMut,
    frame_bytes_max: usize,
    /// The bytes of a discarded frame that have not arrived yet.
    discard_bytes: usize,
}

impl Frames {
    fn new(frame_bytes_max: usize) -> Frames {
        Frames { buffer: BytesMut::new(), frame_bytes_max, discard_bytes: 0 }
    }

    fn push(&mut self, chunks: &[Bytes]) {
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        self.buffer.reserve(bytes.saturating_sub(self.discard_bytes));
        for chunk in chunks {
            let discarded = self.discard_bytes.min(chunk.len());
            self.discard_bytes -= discarded;
            self.buffer.extend_from_slice(&chunk[discarded..]);
        }
    }

    /// The id and the length of the first frame, once its prefix has arrived.
    fn peek(&self) -> Option<(u64, usize)> {
        let length = Frame::peek_len(&self.buffer, self.frame_bytes_max).ok()??;
        let id = self.buffer.get(FRAME_PREFIX_BYTES - 8..)?.first_chunk()?;
        Some((u64::from_be_bytes(*id), length))
    }

    /// Discards `length` bytes, of which some may not have arrived yet.
    fn discard(&mut self, length: usize) {
        let arrived = self.buffer.len().min(length);
        self.buffer.advance(arrived);
        self.discard_bytes = length - arrived;
    }

    fn next(&mut self) -> Result<Option<(u64, Frame)>, DecodeError> {
        Frame::read(&mut self.buffer, self.frame_bytes_max)
    }
}

/// Reads a stream frame by frame.
pub(crate) struct FrameReader {
    recv: RecvStream,
    frames: Frames,
}

/// The maximum number of datagrams read from quinn under one lock.
const CHUNKS: usize = 32;

impl FrameReader {
    pub(crate) fn new(recv: RecvStream, frame_bytes_max: usize) -> FrameReader {
        FrameReader { recv, frames: Frames::new(frame_bytes_max) }
    }

    /// Reads the lane at the start of the stream.
    pub(crate) async fn lane(&mut self) -> Result<Lane, StreamError> {
        self.fill_to(1).await?;
        let byte = self.frames.buffer.get_u8();
        Lane::from_byte(byte).ok_or(StreamError::Lane(byte))
    }

    /// Reads the start of a node's direction of the stream.
    pub(crate) async fn node_head(&mut self) -> Result<NodeHead, StreamError> {
        let lane = self.lane().await?;
        self.fill_to(size_of::<u64>()).await?;
        let founding = NonZeroU64::new(self.frames.buffer.get_u64()).map(FoundingId::from);
        Ok(NodeHead { lane, founding })
    }

    /// Waits until at least `length` bytes are buffered.
    async fn fill_to(&mut self, length: usize) -> Result<(), StreamError> {
        while self.frames.buffer.len() < length {
            self.fill().await?;
        }
        Ok(())
    }

    /// Returns the next frame if it has arrived completely.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Frame)>, StreamError> {
        Ok(self.frames.next()?)
    }

    /// The id and the length of a frame that has arrived in part, once its prefix has.
    pub(crate) fn peek(&self) -> Option<(u64, usize)> {
        self.frames.peek()
    }

    /// Discards the next frame, including the bytes that have not arrived yet.
    pub(crate) fn discard(&mut self, length: usize) {
        self.frames.discard(length);
    }

    /// Waits for more bytes.
    pub(crate) async fn fill(&mut self) -> Result<(), StreamError> {
        let mut chunks = [const { Bytes::new() }; CHUNKS];
        match self.recv.read_chunks(&mut chunks).await? {
            Some(count) => self.frames.push(&chunks[..count]),
            None if self.frames.buffer.is_empty() => return Err(StreamError::Ended),
            None => return Err(StreamError::Torn),
        }
        Ok(())
    }
}

/// Bodies of at least this length are passed to quinn without a copy. For shorter ones a copy
/// behind the header is cheaper.
const UNCOPIED_BODY_BYTES_MIN: usize = 16 * 1024;

/// The length at which a batch is written. A lower limit leaves more requests in the queue, where
/// they can still be withdrawn.
pub(crate) const BATCH_BYTES: usize = 256 * 1024;

/// Frames that are written together.
#[derive(Default)]
pub(crate) struct Batch {
    /// Frames with their ids. They are copied only when the length of all is known.
    frames: Vec<(u64, Frame)>,
    chunks: Vec<Bytes>,
    bytes: usize,
}

impl Batch {
    /// Adds a frame.
    pub(crate) fn push(&mut self, id: u64, frame: Frame) {
        self.bytes += frame.wire_len();
        self.frames.push((id, frame));
    }

    /// Whether the batch must be written before more frames are added.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the chunks to write, in order.
    pub(crate) fn chunks(&mut self) -> &mut [Bytes] {
        let is_copied = |frame: &Frame| frame.body.len() < UNCOPIED_BODY_BYTES_MIN;
        let copied_bytes = self.frames.iter().map(|(_, frame)| match is_copied(frame) {
            true => frame.wire_len(),
            false => frame.wire_len() - frame.body.len(),
        });
        let mut copied = BytesMut::with_capacity(copied_bytes.sum());
        for (id, frame) in self.frames.drain(..) {
            if is_copied(&frame) {
                frame.write(id, &mut copied);
            } else {
                frame.write_head(id, &mut copied);
                self.chunks.push(copied.split().freeze());
                self.chunks.push(frame.body);
            }
        }
        if !copied.is_empty() {
            self.chunks.push(copied.freeze());
        }
        &mut self.chunks
    }

    /// Empties the batch and keeps its memory for the next write.
    pub(crate) fn clear(&mut self) {
        self.frames.clear();
        self.chunks.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

    fn frames() -> Frames {
        Frames::new(FRAME_BYTES_MAX)
    }

    fn frame() -> impl Strategy<Value = Frame> {
        // Bodies slightly below and above the length from which they are not copied.
        let body =
            prop_oneof![0..300usize, UNCOPIED_BODY_BYTES_MIN - 2..UNCOPIED_BODY_BYTES_MIN + 2];
        (any::<u16>(), prop::collection::vec(any::<u8>(), 0..50), body, any::<u8>()).prop_map(
            |(kind, header, body_bytes, fill)| Frame {
                kind,
                header: header.into(),
                body: vec![fill; body_bytes].into(),
            },
        )
    }

    #[test]
    fn declared_length_is_not_allocated() {
        let mut frames = frames();
        let mut declared = BytesMut::new();
        declared.extend_from_slice(&(FRAME_BYTES_MAX as u32 - 4).to_be_bytes());
        declared.extend_from_slice(&[0; 996]);
        frames.push(&[declared.freeze()]);
        assert_eq!(frames.next(), Ok(None));
        let mut arrived = 1000;
        while arrived < 1 << 20 {
            assert!(
                frames.buffer.capacity() <= 2 * arrived,
                "{} for {arrived}",
                frames.buffer.capacity()
            );
            frames.push(&[Bytes::from_static(&[0; 1200])]);
            assert_eq!(frames.next(), Ok(None));
            arrived += 1200;
        }
    }

    proptest! {
        #[test]
        fn frames_survive_any_chunking(sent in prop::collection::vec(frame(), 0..8), cuts in prop::collection::vec(1..5000usize, 1..20)) {
            let mut batch = Batch::default();
            sent.iter().enumerate().for_each(|(id, frame)| batch.push(id as u64, frame.clone()));
            prop_assert_eq!(batch.bytes, sent.iter().map(Frame::wire_len).sum::<usize>());
            prop_assert_eq!(batch.is_empty(), sent.is_empty());
            let mut wire = Bytes::from(batch.chunks().concat());
            prop_assert_eq!(wire.len(), batch.bytes);

            let (mut frames, mut received) = (frames(), Vec::new());
            let mut cuts = cuts.into_iter().cycle();
            while !wire.is_empty() {
                let mut chunks = Vec::new();
                for cut in cuts.by_ref().take(3) {
                    chunks.push(wire.split_to(cut.min(wire.len())));
                }
                frames.push(&chunks);
                while let Some((id, frame)) = frames.next().unwrap() {
                    prop_assert_eq!(id, received.len() as u64);
                    received.push(frame);
                }
            }
            prop_assert!(frames.buffer.is_empty());
            prop_assert_eq!(received, sent);
        }

        #[test]
        fn any_bytes_give_frames_or_an_error(chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..10)) {
            let mut frames = frames();
            let chunks: Vec<Bytes> = chunks.into_iter().map(Bytes::from).collect();
            let arrived: usize = chunks.iter().map(Bytes::len).sum();
            frames.push(&chunks);
            let mut used = 0;
            while let Ok(Some((_, frame))) = frames.next() {
                used += frame.wire_len();
            }
            prop_assert!(used <= arrived);
        }
    }

    #[test]
    fn discarded_frame_takes_no_memory() {
        let frame = |fill| Frame { kind: 1, header: Bytes::new(), body: vec![fill; 5000].into() };
        let mut wire = BytesMut::new();
        frame(1).write(7, &mut wire);
        frame(2).write(8, &mut wire);
        for cut in [FRAME_PREFIX_BYTES, 1000, 5020, 6000] {
            let mut frames = frames();
            frames.push(&[Bytes::copy_from_slice(&wire[..10])]);
            assert_eq!(frames.peek(), None);
            frames.push(&[Bytes::copy_from_slice(&wire[10..cut])]);
            assert_eq!(frames.peek(), Some((7, 5020)));
            frames.discard(5020);
            assert!(frames.buffer.len() <= cut.saturating_sub(5020));
            frames.push(&[Bytes::copy_from_slice(&wire[cut..])]);
            assert_eq!(frames.next(), Ok(Some((8, frame(2)))));
        }
    }

    #[test]
    fn batch_can_be_reused() {
        let mut batch = Batch::default();
        let frame =
            Frame { kind: 1, header: Bytes::new(), body: Bytes::from(vec![0; BATCH_BYTES]) };
        for _ in 0..3 {
            assert!(batch.is_empty() && !batch.is_full());
            batch.push(1, frame.clone());
            assert!(batch.is_full());
            assert_eq!(batch.chunks().concat().len(), frame.wire_len());
            batch.clear();
        }
    }
}
