//! The bytes of HTTP/2 requests that have arrived but were not read yet.
//!
//! h2 needs about 256 bytes for each unread DATA frame, however short the frame is. So the
//! connection moves all frames into inboxes after each [round](crate::http2::paced), and joins them there.
//! The client may send more only when a request has read its bytes. All inboxes of a connection
//! therefore hold at most [`WINDOW_BYTES`].
//!
//! hyper's server cannot do this, because it lets the client send more as soon as a frame is taken.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use axum::body::{Body, HttpBody};
use axum::http::Request;
use axum::http::header::CONTENT_LENGTH;
use bytes::Bytes;
use h2::RecvStream;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;

/// The unread bytes of all requests of a connection. One request may use all of them.
pub(crate) const WINDOW_BYTES: u32 = 1024 * 1024;

/// Frames are joined up to this length, which is that of the longest frame.
const CHUNK_BYTES_MAX: usize = 16 * 1024;

/// The inboxes of a connection for which further frames may arrive.
#[derive(Default)]
pub(crate) struct Inboxes(Vec<Weak<Mutex<Inbox>>>);

impl Inboxes {
    /// Gives the request a body that reads from a new inbox.
    pub(crate) fn open(&mut self, request: Request<RecvStream>) -> Request<Body> {
        if request.body().is_end_stream() {
            return request.map(|_| Body::empty());
        }
        let length = request.headers().get(CONTENT_LENGTH);
        let bytes_left = length.and_then(|length| length.to_str().ok()?.parse().ok());
        request.map(|stream| {
            let inbox = Inbox { stream, chunks: VecDeque::new(), reader: Waker::noop().clone() };
            let inbox = Arc::new(Mutex::new(inbox));
            self.0.push(Arc::downgrade(&inbox));
            Body::new(InboxBody { inbox, bytes_left })
        })
    }

    /// Moves all frames that h2 holds into their inboxes.
    pub(crate) fn collect(&mut self) {
        self.0.retain(|inbox| inbox.upgrade().is_some_and(|it| it.lock().collect().is_pending()));
    }
}

struct Inbox {
    stream: RecvStream,
    chunks: VecDeque<Vec<u8>>,
    /// h2 keeps one waker for a stream, so the connection collects with that of the request.
    reader: Waker,
}

impl Inbox {
    /// Takes the stream's frames from h2. Ready when no further frame can arrive.
    fn collect(&mut self) -> Poll<Result<(), h2::Error>> {
        let mut cx = Context::from_waker(&self.reader);
        while let Some(frame) = ready!(self.stream.poll_data(&mut cx)) {
            let frame = frame?;
            match self.chunks.back_mut() {
                Some(last) if last.len() + frame.len() <= CHUNK_BYTES_MAX => {
                    last.extend_from_slice(&frame);
                }
                _ => self.chunks.push_back(frame.to_vec()),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Removes the oldest chunk, and lets the client send as many bytes again.
    fn take(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.pop_front()?;
        let released = self.stream.flow_control().release_capacity(chunk.len());
        debug_assert!(released.is_ok(), "each byte is released once");
        Some(chunk.into())
    }
}

impl Drop for Inbox {
    /// h2 would release the unread bytes only when the answer has ended, too.
    fn drop(&mut self) {
        while self.take().is_some() {}
    }
}

/// The body of a request. It omits trailers, which no route reads.
struct InboxBody {
    inbox: Arc<Mutex<Inbox>>,
    /// Known if the request has a `Content-Length`, which h2 enforces.
    bytes_left: Option<u64>,
}

impl HttpBody for InboxBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let body = self.get_mut();
        let mut inbox = body.inbox.lock();
        inbox.reader.clone_from(cx.waker());
        let ended = inbox.collect();
        let Some(chunk) = inbox.take() else {
            return ended.map(|ended| ended.err().map(Err));
        };
        body.bytes_left = body.bytes_left.map(|left| left.saturating_sub(chunk.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        let inbox = self.inbox.lock();
        inbox.chunks.is_empty() && inbox.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
