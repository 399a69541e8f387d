//! The client side of a connection: sends requests and receives their answers.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dynkv_proto::Frame;
use dynkv_ring::FoundingId;
use quinn::SendStream;
use tokio::time::sleep;

use crate::call_error::CallError;
use crate::call_stream::{CallStreams, describe};
use crate::calls::probe;
use crate::credential::{Credential, GRACE, RevocationList};
use crate::name::PeerName;
use crate::options::Options;
use crate::silence::{Liveness, Signs};
use crate::slack::slack;
use crate::verify::CertificateError;
use crate::watch::{LivenessWatch, Watched};
use crate::wire::{Class, FrameReader, Lane, close_code, too_large};

/// A node is far if no round trip to it was shorter than this.
pub const FAR: Duration = Duration::from_millis(10);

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
    streams: CallStreams,
    watched: Arc<Watched>,
    frame_bytes_max: usize,
}

const PING_TIMEOUT: Duration = Duration::from_secs(1);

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
    streams: CallStreams,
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
        stream.close(&reason);
    }
    let _ = tokio::time::timeout(GRACE, quinn.closed()).await;
    close_for(&quinn, &problem);
}

/// Closes a connection because the peer's certificate has expired, is revoked or has lost its CA.
pub(crate) fn close_for(quinn: &quinn::Connection, problem: &CertificateError) {
    let (code, reason) = match problem {
        CertificateError::Revoked => (close_code::REVOKED, "this side's certificate was revoked"),
        CertificateError::Foreign => (close_code::EXPIRED, "this side's CA was replaced"),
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
        streams: CallStreams,
        ends: [(SendStream, FrameReader); Lane::ALL.len()],
    ) -> Connection {
        let remote = canonical(quinn.remote_address());
        // The last stream that ends closes the connection.
        let open = Arc::new(AtomicUsize::new(streams.len()));
        for (stream, (send, reader)) in streams.iter().zip(ends) {
            if !stream.is_direct() {
                tokio::spawn(stream.clone().write(send));
            }
            // A direct stream brings no answers, but its end still ends the calls.
            tokio::spawn(stream.clone().read(reader, quinn.clone(), open.clone()));
        }
        let frame_bytes_max = options.frame_bytes_max;
        let peer = Arc::new(peer);
        tokio::spawn(close_when_ended(quinn.clone(), streams.clone(), peer.clone(), revocations));
        let watched = Watched::start(quinn.clone(), streams.clone());
        let inner =
            Arc::new(Inner { quinn, remote, peer, founding, streams, watched, frame_bytes_max });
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
        let timeout = timeout.saturating_add(slack());
        self.0.streams[usize::from(Lane::of(class, &frame).byte())].call(frame, timeout).await
    }

    /// Whether the node is in this process, and gets the requests in memory. See
    /// [`Endpoint::allow_direct`](crate::Endpoint::allow_direct).
    pub fn is_direct(&self) -> bool {
        self.0.streams[0].is_direct()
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

    /// The shortest round trip so far if the node is [far](FAR), and otherwise zero. A busy node
    /// stays near: the distance grows only if all probes of two seconds take 75 ms or more.
    pub fn distance(&self) -> Duration {
        Some(self.0.watched.rtt_min())
            .filter(|least| *least >= FAR && !self.is_direct())
            .unwrap_or_default()
    }

    /// Watches whether the node reacts. Call it before a request is sent.
    ///
    /// While a watch exists and nothing arrives, the node gets [`Clock`](dynkv_proto::Clock)
    /// requests as probes. All watches of a connection share the probes and their result.
    pub fn watch(&self) -> LivenessWatch {
        self.0.watched.watch()
    }

    /// How the node reacts, as far as [watches](Connection::watch) have found out lately.
    pub fn liveness(&self) -> Liveness {
        self.0.watched.liveness()
    }

    /// Sends a probe now. Returns whether the node reacts before it would count as silent.
    pub async fn reacts(&self) -> bool {
        let watch = self.watch();
        let answered = tokio::time::timeout(self.signs().silent_after(), self.ping()).await;
        // A probe waits long at a busy node, which still answers other requests.
        answered.unwrap_or_else(|_| watch.liveness() == Liveness::Steady)
    }

    /// Whether the node answers a probe. A refusal is an answer, too.
    pub(crate) async fn ping(&self) -> bool {
        self.call(Class::Foreground, probe(), PING_TIMEOUT).await.is_ok()
    }

    pub(crate) fn signs(&self) -> Signs {
        self.0.watched.signs()
    }

    /// Whether new calls will fail, because the connection is closed or the node is shutting down.
    pub fn is_closed(&self) -> bool {
        self.0.quinn.close_reason().is_some()
            || self.0.streams.iter().any(|stream| stream.is_closed())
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

/// Converts an IPv4 address that a dual-stack socket reports in IPv6 form.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
