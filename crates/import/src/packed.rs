//! Files that may be compressed with gzip.

use std::io::{self, Cursor, ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::read::MultiGzDecoder;

/// Counts the bytes that are read.
pub(crate) struct Counted<R>(pub(crate) R, pub(crate) Arc<AtomicU64>);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

/// Whether `file` is compressed, and all its bytes.
pub(crate) fn is_packed(mut file: impl Read + Send) -> io::Result<(bool, impl Read + Send)> {
    let mut magic = Vec::new();
    file.by_ref().take(2).read_to_end(&mut magic)?;
    Ok((magic == [0x1f, 0x8b], Cursor::new(magic).chain(file)))
}

/// The content of `file`, which is unpacked if it is compressed.
pub(crate) fn unpacked(file: impl Read + Send + 'static) -> io::Result<Box<dyn Read + Send>> {
    Ok(match is_packed(file)? {
        (true, file) => Box::new(Unpacked(MultiGzDecoder::new(file))),
        (false, file) => Box::new(file),
    })
}

struct Unpacked<R>(MultiGzDecoder<R>);

impl<R: Read> Read for Unpacked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::InvalidInput | ErrorKind::UnexpectedEof => io::Error::new(
                ErrorKind::InvalidData,
                format!("its gzip data is damaged or cut off ({error}): copy the file again"),
            ),
            _ => error,
        })
    }
}
