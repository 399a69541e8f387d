//! The client side of a connection: sends requests and receives their answers.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dynkv_proto::Frame;
use dynkv_ring::FoundingId;
use parking_lot::{Mutex, MutexGuard};
use quinn::SendStream;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::call_error::CallError;
use crate::calls::{BeginError, CallProgress, Calls, Reply};
use crate::credential::{Credential, GRACE, RevocationList};
use crate::name::PeerName;
use crate::options::Options;
use crate::verify::CertificateError;
use crate::wire::{Batch, Class, FrameReader, Lane, StreamError, close_code, too_large};

/// A connection to a node, over which you send requests.
///
/// Clones share the connection. It closes when the last clone is dropped. See
/// [`Endpoint`](crate::Endpoint) for an example.
#[derive(Clone)]
pub struct Connection(Arc<Inner>);

struct Inner {
    quinn: quinn::Connection,
    remote: SocketAddr,
    peer: Arc<Credential>,
    founding: Option<FoundingId>,
    /// In the order of [`Lane::ALL`].
    streams: [Arc<CallStream>; Lane::ALL.len()],
    frame_bytes_max: usize,
}

/// The number of silence checks within one idle timeout.
const SILENCE_CHECKS: u32 = 3;

/// Closes a connection over which no datagram has arrived for the idle timeout.
///
/// QUIC's own idle timeout is not enough. It is at least three probe timeouts (RFC 9000, section
/// 10.1), and these follow the measured round-trip times: after one of the processes was paused for
/// half a minute, a connection to a dead peer would stay open for minutes.
///
/// One silent interval is no proof, because this process itself may have been paused. So the
/// connection is closed only after more than [`SILENCE_CHECKS`] silent intervals in a row.
async fn close_when_silent(connection: Weak<Inner>, idle_timeout: Duration) {
    let (mut seen, mut silent) = (None, 0);
    loop {
        sleep(idle_timeout / SILENCE_CHECKS).await;
        let Some(connection) = connection.upgrade() else { return };
        if connection.quinn.close_reason().is_some() {
            return;
        }
        let received = Some(connection.quinn.stats().udp_rx.datagrams);
        silent = if received == seen { silent + 1 } else { 0 };
        seen = received;
        if silent > SILENCE_CHECKS {
            connection.quinn.close(close_code::DONE, b"the peer was silent for the idle timeout");
            return;
        }
    }
}

/// Closes a connection when the node's certificate ends. Calls in progress may still be answered.
async fn close_when_ended(
    quinn: quinn::Connection,
    streams: [Arc<CallStream>; Lane::ALL.len()],
    peer: Arc<Credential>,
    revocations: Arc<RevocationList>,
) {
    let problem = tokio::select! {
        biased;
        _ = quinn.closed() => return,
        problem = revocations.ended(&peer) => problem,
    };
    let reason = format!("the node's certificate is not accepted any more: {problem}");
    for stream in streams {
        stream.calls().close(&reason, || stream.not_sent(&reason));
    }
    let _ = tokio::time::timeout(GRACE, quinn.closed()).await;
    close_for(&quinn, &problem);
}

/// Closes a connection because the peer's certificate has expired or is revoked.
pub(crate) fn close_for(quinn: &quinn::Connection, problem: &CertificateError) {
    let (code, reason) = match problem {
        CertificateError::Revoked => (close_code::REVOKED, "this side's certificate was revoked"),
        _ => (close_code::EXPIRED, "this side's certificate has expired"),
    };
    quinn.close(code, reason.as_bytes());
}

impl Connection {
    /// Starts the tasks of an established connection. The peer has accepted all streams.
    pub(crate) fn start(
        quinn: quinn::Connection,
        peer: Credential,
        revocations: Arc<RevocationList>,
        founding: Option<FoundingId>,
        options: &Options,
        streams: [(SendStream, FrameReader); Lane::ALL.len()],
    ) -> Connection {
        let remote = canonical(quinn.remote_address());
        // The last stream that ends closes the connection.
        let open = Arc::new(AtomicUsize::new(streams.len()));
        let start = |(send, reader): (SendStream, FrameReader)| {
            let calls = Mutex::new(Calls::new(options.in_flight_max, options.queue_bytes_max));
            let stream = Arc::new(CallStream { calls, wake: Notify::new(), remote });
            tokio::spawn(stream.clone().write(send));
            tokio::spawn(stream.clone().read(reader, quinn.clone(), open.clone()));
            stream
        };
        let streams = streams.map(start);
        let frame_bytes_max = options.frame_bytes_max;
        let peer = Arc::new(peer);
        tokio::spawn(close_when_ended(quinn.clone(), streams.clone(), peer.clone(), revocations));
        let inner = Arc::new(Inner { quinn, remote, peer, founding, streams, frame_bytes_max });
        tokio::spawn(close_when_silent(Arc::downgrade(&inner), options.idle_timeout()));
        Connection(inner)
    }

    /// Sends a request and waits for its answer, at most `timeout`.
    ///
    /// If you drop the future, a request that is still queued is not sent, and a late answer is
    /// discarded.
    ///
    /// # Errors
    /// [`CallError`] if there is no answer. [`CallError::is_not_sent`] tells whether the node can
    /// have acted on the request.
    ///
    /// If the node refuses the request, that is an answer, not an error: check whether the frame is
    /// a [`Failure`](dynkv_proto::Failure).
    pub async fn call(
        &self,
        class: Class,
        frame: Frame,
        timeout: Duration,
    ) -> Result<Frame, CallError> {
        if let Some((length, length_max)) = too_large(&frame, self.0.frame_bytes_max) {
            return Err(CallError::TooLarge { length, length_max });
        }
        let stream = &*self.0.streams[usize::from(Lane::of(class, &frame).byte())];
        let (id, reply) = stream.begin(frame)?;
        let mut pending = PendingCall { stream, id: Some(id) };
        match tokio::time::timeout(timeout, reply).await {
            Ok(answer) => {
                pending.id = None;
                // The stream's tasks always send an answer or an error, unless their runtime ends.
                answer.unwrap_or_else(|_| Err(stream.lost("its runtime has shut down")))
            }
            Err(_) => Err(pending.timed_out(timeout)),
        }
    }

    /// The name of the node, from its certificate.
    pub fn peer(&self) -> &Arc<PeerName> {
        self.0.peer.name()
    }

    /// The certificate of the node.
    pub fn credential(&self) -> &Arc<Credential> {
        &self.0.peer
    }

    /// The founding of the node's cluster when the connection was made, `None` if the node belonged
    /// to none yet. See [`Endpoint::set_founding`](crate::Endpoint::set_founding).
    pub fn founding(&self) -> Option<FoundingId> {
        self.0.founding
    }

    /// The address of the node.
    pub fn remote_address(&self) -> SocketAddr {
        self.0.remote
    }

    /// The current estimate of the round-trip time.
    pub fn rtt(&self) -> Duration {
        self.0.quinn.rtt()
    }

    /// The shortest round trip so far, which shows the distance of the node.
    pub(crate) fn rtt_min(&self) -> Duration {
        self.0.quinn.stats().path.min_rtt
    }

    /// The number of datagrams that have arrived from the node.
    pub(crate) fn datagrams_received(&self) -> u64 {
        self.0.quinn.stats().udp_rx.datagrams
    }

    /// Whether new calls will fail, because the connection is closed or the node is shutting down.
    pub fn is_closed(&self) -> bool {
        self.0.quinn.close_reason().is_some()
            || self.0.streams.iter().any(|stream| stream.calls().is_closed())
    }

    /// Waits until the connection is lost or closed, and returns the reason.
    pub async fn closed(&self) -> String {
        describe(&self.0.quinn.closed().await)
    }

    /// Closes the connection. Pending calls fail; requests that were sent may still take effect.
    pub fn close(&self) {
        self.0.quinn.close(close_code::DONE, b"closed by the caller");
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { remote, peer, .. } = &*self.0;
        f.debug_struct("Connection")
            .field("peer", peer.name())
            .field("remote", remote)
            .finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.quinn.close(close_code::DONE, b"no longer needed");
    }
}

/// A stream of calls, shared by its callers, its writer and its reader.
struct CallStream {
    calls: Mutex<Calls>,
    /// Wakes the writer.
    wake: Notify,
    remote: SocketAddr,
}

impl CallStream {
    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock()
    }

    fn begin(&self, frame: Frame) -> Result<(u64, Reply), CallError> {
        let begun = self.calls().begin(frame).map_err(|refused| match refused {
            BeginError::Closed(reason) => CallError::Closed { remote: self.remote, reason },
            BeginError::Busy => CallError::Busy { remote: self.remote },
        })?;
        self.wake.notify_one();
        Ok(begun)
    }

    fn lost(&self, reason: &str) -> CallError {
        CallError::Lost { remote: self.remote, reason: reason.to_owned() }
    }

    fn not_sent(&self, reason: &str) -> CallError {
        CallError::Closed { remote: self.remote, reason: reason.to_owned() }
    }

    /// The writer task: writes all queued requests at once, and repeats.
    async fn write(self: Arc<Self>, mut send: SendStream) {
        let mut batch = Batch::default();
        loop {
            {
                let mut calls = self.calls();
                calls.fill(&mut batch);
                if batch.is_empty() && calls.is_closed() {
                    return;
                }
            }
            if batch.is_empty() {
                self.wake.notified().await;
                continue;
            }
            if let Err(error) = send.write_all_chunks(batch.chunks()).await {
                // Calls already sent stay open, because their answers may still arrive. The reader
                // fails them when the stream ends.
                let reason = write_error(&error);
                self.calls().close(&reason, || self.not_sent(&reason));
                return;
            }
            batch.clear();
        }
    }

    /// The reader task: passes answers to their callers until the stream ends.
    async fn read(
        self: Arc<Self>,
        mut reader: FrameReader,
        quinn: quinn::Connection,
        open: Arc<AtomicUsize>,
    ) {
        let error = loop {
            match reader.next() {
                Ok(Some((id, frame))) => self.calls().complete(id, frame),
                Ok(None) => {
                    if let Err(error) = reader.fill().await {
                        break error;
                    }
                    tokio::task::coop::consume_budget().await;
                }
                Err(error) => break error,
            }
        };
        let reason = match &error {
            StreamError::Read(quinn::ReadError::ConnectionLost(error)) => describe(error),
            StreamError::Ended => "the node is shutting down".to_owned(),
            other => other.to_string(),
        };
        match error {
            StreamError::Framing(_) | StreamError::Torn | StreamError::Lane(_) => {
                quinn.close(close_code::PROTOCOL, reason.as_bytes());
            }
            StreamError::Ended | StreamError::Read(_) => {}
        }
        self.calls().close_and_fail(&reason, || self.not_sent(&reason), || self.lost(&reason));
        // So that the writer sees that the calls are closed, and ends.
        self.wake.notify_one();
        // Closing again would replace the reason that the peer has given.
        if open.fetch_sub(1, Ordering::AcqRel) == 1 && quinn.close_reason().is_none() {
            quinn.close(close_code::DONE, b"all streams ended");
        }
    }
}

/// A call whose caller still waits. Dropping it abandons the call.
struct PendingCall<'a> {
    stream: &'a CallStream,
    id: Option<u64>,
}

impl PendingCall<'_> {
    fn abandon(&mut self) -> CallProgress {
        self.id.take().map_or(CallProgress::Answered, |id| self.stream.calls().abandon(id))
    }

    fn timed_out(mut self, timeout: Duration) -> CallError {
        let (remote, timeout_ms) =
            (self.stream.remote, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        match self.abandon() {
            CallProgress::NotSent => CallError::NotSentInTime { remote, timeout_ms },
            CallProgress::Sent | CallProgress::Answered => {
                CallError::TimedOut { remote, timeout_ms }
            }
        }
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// Converts an IPv4 address that a dual-stack socket reports in IPv6 form.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// The reason why a connection ended, as text.
pub(crate) fn describe(error: &quinn::ConnectionError) -> String {
    use quinn::ConnectionError as Quic;
    match error {
        Quic::TimedOut => "the peer was silent for the idle timeout".to_owned(),
        Quic::Reset => "the peer has restarted".to_owned(),
        Quic::LocallyClosed => "closed on this side".to_owned(),
        Quic::ApplicationClosed(close) if !close.reason.is_empty() => {
            format!(
                "the peer closed it: {}",
                crate::name::excerpt(&String::from_utf8_lossy(&close.reason))
            )
        }
        other => other.to_string(),
    }
}

fn write_error(error: &quinn::WriteError) -> String {
    match error {
        quinn::WriteError::ConnectionLost(error) => describe(error),
        quinn::WriteError::Stopped(_) => "the node is shutting down".to_owned(),
        other => other.to_string(),
    }
}
