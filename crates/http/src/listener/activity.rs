//! Whether a connection is in use, and since when it is idle.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The uses of one connection. Clones share them.
#[derive(Clone)]
pub(crate) struct Activity(Arc<Mutex<Uses>>);

struct Uses {
    count: usize,
    idle_since: Instant,
}

/// Keeps a connection in use until it is dropped.
pub(crate) struct InUse(Activity);

impl Activity {
    pub(crate) fn new() -> Activity {
        Activity(Arc::new(Mutex::new(Uses { count: 0, idle_since: Instant::now() })))
    }

    pub(crate) fn begin(&self) -> InUse {
        self.0.lock().count += 1;
        InUse(self.clone())
    }

    /// `None` while the connection is in use.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let uses = self.0.lock();
        (uses.count == 0).then_some(uses.idle_since)
    }

    pub(crate) fn is_idle_for(&self, time: Duration) -> bool {
        self.idle_since().is_some_and(|since| since.elapsed() >= time)
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let mut uses = self.0.0.lock();
        uses.count -= 1;
        if uses.count == 0 {
            uses.idle_since = Instant::now();
        }
    }
}

impl InUse {
    /// The body of an answer, which keeps its connection in use.
    /// That of a watch may be long silent.
    pub(crate) fn during(self, body: Body) -> impl HttpBody<Data = Bytes, Error = axum::Error> {
        // The closure owns `self` until the body is dropped.
        body.map_err(move |error| {
            let _in_use = &self;
            error
        })
    }
}

/// An HTTP/1 stream, which is in use from the first byte of a request until bytes of the answer
/// have been flushed. hyper shows neither an incomplete head nor an answer in its buffer.
pub(crate) struct TrackedStream<S> {
    stream: S,
    activity: Activity,
    in_use: Option<InUse>,
    has_unflushed: bool,
}

impl<S: Unpin> TrackedStream<S> {
    pub(crate) fn new(stream: S, activity: Activity) -> TrackedStream<S> {
        TrackedStream { stream, activity, in_use: None, has_unflushed: false }
    }

    fn begin(&mut self) {
        self.in_use.get_or_insert_with(|| self.activity.begin());
    }

    fn writer(&mut self) -> Pin<&mut S> {
        self.begin();
        self.has_unflushed = true;
        Pin::new(&mut self.stream)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.begin();
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        if std::mem::take(&mut self.has_unflushed) {
            self.in_use = None;
        }
        Poll::Ready(flushed)
    }

    /// A client may still be sending the request that the last answer has refused.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.begin();
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
