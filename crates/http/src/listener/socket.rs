//! A TCP connection that does not wait forever for its client.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use crate::limits::{BODY_TIME, DISCARD_PAUSE, STALL_TIME};

/// How often a connection that is not being read looks whether its client has left.
const HANGUP_INTERVAL: Duration = Duration::from_millis(20);

/// A connection with a limit on the time that a write may wait.
///
/// After the last answer it discards what the client still sends. Otherwise the
/// client's system would drop the answer, for example the refusal of a value that is too large.
pub(crate) struct Socket {
    tcp: TcpStream,
    /// The bytes that [`begins_with`](Socket::begins_with) has read.
    first: Vec<u8>,
    /// The end of the current wait.
    stall: Option<Pin<Box<Sleep>>>,
    /// The end of the discarding if nothing more arrives, and its latest end.
    linger: Option<(Pin<Box<Sleep>>, Instant)>,
    /// Whether a read waits, and so will notice the end of the connection.
    is_read: bool,
    /// Otherwise, the next look for that end.
    hangup: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(crate) fn new(tcp: TcpStream) -> Socket {
        // Without this an answer may wait for the client to confirm the one before. A failure costs
        // only that.
        let _ = tcp.set_nodelay(true);
        Socket { tcp, first: Vec::new(), stall: None, linger: None, is_read: false, hangup: None }
    }

    /// Whether the client sends `expected` first. Waits for that many bytes, or the first one that
    /// differs.
    pub(crate) async fn begins_with(&mut self, expected: &[u8]) -> io::Result<bool> {
        while self.first.len() < expected.len() && expected.starts_with(&self.first) {
            self.tcp.readable().await?;
            let mut bytes = vec![0; expected.len() - self.first.len()];
            match self.tcp.try_read(&mut bytes) {
                Ok(0) => return Ok(false),
                Ok(length) => self.first.extend(&bytes[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.first == expected)
    }

    /// Fails once the client has left while no read waits. hyper stops reading while a batch is
    /// busy, and would let its operations go on until it has a result to send.
    fn check_hangup(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.is_read {
            let next = self.hangup.get_or_insert_with(|| Box::pin(sleep(HANGUP_INTERVAL)));
            if next.as_mut().poll(cx).is_pending() {
                break;
            }
            self.hangup = None;
            if self.has_left() {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        Ok(())
    }

    /// Whether the client has closed its side. It asks the system, because the runtime may not have
    /// looked since a pause of this process.
    #[cfg(target_os = "linux")]
    pub(crate) fn has_left(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let mut socket = [PollFd::new(&self.tcp, PollFlags::RDHUP)];
        poll(&mut socket, Some(&Timespec::default())).is_ok_and(|events| events > 0)
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn has_left(&self) -> bool {
        let ready = self.tcp.ready(tokio::io::Interest::READABLE);
        matches!(futures_util::FutureExt::now_or_never(ready), Some(Ok(it)) if it.is_read_closed())
    }

    /// Ends a wait that takes too long.
    fn limit<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.stall = None;
            return poll;
        }
        let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIME)));
        ready!(stall.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.first.is_empty() {
            let length = self.first.len().min(buffer.remaining());
            buffer.put_slice(&self.first[..length]);
            self.first.drain(..length);
            return Poll::Ready(Ok(()));
        }
        let poll = Pin::new(&mut self.tcp).poll_read(cx, buffer);
        self.is_read = poll.is_pending();
        self.hangup = None;
        poll
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.tcp).poll_write(cx, bytes);
        self.limit(cx, poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.tcp).poll_write_vectored(cx, slices);
        self.limit(cx, poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    /// hyper calls this each time it polls the connection, also with nothing to send.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_hangup(cx)?;
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.tcp).poll_shutdown(cx))?;
        }
        let Socket { tcp, linger, .. } = &mut *self;
        let (pause, end) = linger
            .get_or_insert_with(|| (Box::pin(sleep(DISCARD_PAUSE)), Instant::now() + BODY_TIME));
        let mut discarded = [0; 8192];
        while Instant::now() < *end {
            let mut buffer = ReadBuf::new(&mut discarded);
            match Pin::new(&mut *tcp).poll_read(cx, &mut buffer) {
                Poll::Pending => return pause.as_mut().poll(cx).map(Ok),
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    pause.as_mut().reset(Instant::now() + DISCARD_PAUSE);
                }
                // The client has closed its side.
                Poll::Ready(_) => break,
            }
        }
        Poll::Ready(Ok(()))
    }
}
