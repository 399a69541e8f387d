//! Lets an HTTP/2 connection accept the requests that it has read before it reads more.
//!
//! h2 reads all that the socket has before it passes on a request, and closes the connection if too
//! many of those requests are cancelled already. After a pause of this process, the socket has one
//! for each deadline that the client has missed, so no fixed limit would be enough.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The bytes after which a round reads no more.
const ROUND_BYTES: usize = 16 * 1024;

/// More cancelled requests than a round can read: each takes at least 25 bytes, and the last read
/// of a round may fill h2's buffer of a few frames.
pub(crate) const CANCELLED_MAX: usize = 4096;

/// Counts the bytes of a round, which is one poll of the connection.
#[derive(Clone, Default)]
pub(crate) struct Round(Arc<AtomicUsize>);

impl Round {
    /// Polls a connection. hyper accepts all requests that were read before it returns.
    pub(crate) fn poll<F: Future>(
        &self,
        connection: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        self.0.store(0, Ordering::Relaxed);
        connection.poll(cx)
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
        if self.round.0.load(Ordering::Relaxed) >= ROUND_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let poll = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.round.0.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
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
