//! The compressed form in which a node sends a long history to a client.

use std::io::{self, Read, Write};

use bytes::Bytes;
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};

/// A history in the format DEFLATE (RFC 1951). It is the body of a [`ViewReply`](crate::ViewReply).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedHistory(pub Bytes);

impl PackedHistory {
    /// The body of a [`View`](crate::View) whose sender can unpack.
    pub const ACCEPTED: Bytes = Bytes::from_static(&[1]);

    /// The limit of an unpacked history, which is that of a frame.
    const BYTES_MAX: u64 = 64 * 1024 * 1024;

    /// Packs the bytes of a history.
    pub fn new(history: &[u8]) -> PackedHistory {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        let packed = encoder.write_all(history).and_then(|()| encoder.finish());
        PackedHistory(packed.expect("a vector takes all bytes").into())
    }

    /// The bytes of the history.
    ///
    /// # Errors
    /// If the bytes are damaged, or would unpack to more than 64 MiB.
    pub fn unpack(&self) -> io::Result<Vec<u8>> {
        let mut history = Vec::new();
        DeflateDecoder::new(&self.0[..]).take(Self::BYTES_MAX + 1).read_to_end(&mut history)?;
        if history.len() as u64 > Self::BYTES_MAX {
            return Err(io::Error::other("the history has more than 64 MiB"));
        }
        Ok(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_survives_and_a_part_of_it_is_refused() {
        let history = Vec::from_iter((0..5_000u32).flat_map(u32::to_be_bytes));
        let packed = PackedHistory::new(&history);
        assert_eq!(packed.unpack().unwrap(), history);
        assert!(PackedHistory(packed.0.slice(..packed.0.len() / 2)).unpack().is_err());
    }
}
