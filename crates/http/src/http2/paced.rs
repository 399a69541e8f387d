//! Lets an HTTP/2 connection accept the requests that it has read before it reads more.
//!
//! h2 reads all that the socket has before it passes on a request, and closes the connection if too
//! many of those requests are cancelled already. After a pause of this process, the socket has one
//! for each deadline that the client has missed, so no fixed limit would be enough. Rounds also
//! limit the frames that h2 holds before they move to their [inboxes](crate::http2::inbox).

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The bytes after which a round reads no more.
const ROUND_BYTES: usize = 16 * 1024;

/// More cancelled requests than a round can read: each takes at least 25 bytes, and the last read
/// of a round may fill h2's buffer of a few frames.
pub(crate) const CANCELLED_MAX: usize = 4096;

/// Counts the bytes of a round, which is one poll of the connection.
#[derive(Clone)]
pub(crate) struct Round(Arc<Mutex<Reads>>);

struct Reads {
    round_bytes: usize,
    latest_at: Instant,
}

impl Round {
    pub(crate) fn new() -> Round {
        Round(Arc::new(Mutex::new(Reads { round_bytes: 0, latest_at: Instant::now() })))
    }

    /// Begins the next round. All requests of the previous one must have been accepted.
    pub(crate) fn begin(&self) {
        self.0.lock().round_bytes = 0;
    }

    /// When the latest bytes were read, in any round.
    pub(crate) fn read_at(&self) -> Instant {
        self.0.lock().latest_at
    }

    fn is_full(&self) -> bool {
        self.0.lock().round_bytes >= ROUND_BYTES
    }

    fn count(&self, bytes: usize) {
        if bytes > 0 {
            let mut reads = self.0.lock();
            reads.round_bytes += bytes;
            reads.latest_at = Instant::now();
        }
    }
}

/// A stream that yields once its round has read enough.
pub(crate) struct Paced<S> {
    pub(crate) stream: S,
    pub(crate) round: Round,
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.round.is_full() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let poll = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.round.count(buffer.filled().len() - before);
        poll
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
