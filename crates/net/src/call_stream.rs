//! One stream of a connection, on the side of its caller.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dynkv_proto::Frame;
use parking_lot::{Mutex, MutexGuard};
use quinn::SendStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::budget::Reservation;
use crate::call_error::CallError;
use crate::calls::{BeginError, CallProgress, Calls, Reply, probe_sent_ms};
use crate::options::Options;
use crate::route::Route;
use crate::wire::{Batch, FrameReader, Lane, StreamError, close_code};

/// The streams of a connection, in the order of [`Lane::ALL`].
pub(crate) type CallStreams = [Arc<CallStream>; Lane::ALL.len()];

/// A stream of calls, shared by its callers, its writer and its reader.
pub(crate) struct CallStream {
    calls: Mutex<Calls>,
    /// Wakes the writer, or the node that takes the requests directly.
    wake: Notify,
    remote: SocketAddr,
    /// Whether the node takes the requests from the queue: see [`direct`](crate::direct).
    is_direct: AtomicBool,
    /// Grows whenever bytes of an answer arrive, or the node takes a request directly.
    signs_of_life: AtomicU64,
    /// The zero of the times in the ids of probes.
    opened: Instant,
    route: Mutex<Route>,
}

impl CallStream {
    pub(crate) fn new(remote: SocketAddr, options: &Options) -> Arc<CallStream> {
        Arc::new(CallStream {
            calls: Mutex::new(Calls::new(options.in_flight_max, options.queue_bytes_max)),
            wake: Notify::new(),
            remote,
            is_direct: AtomicBool::new(false),
            signs_of_life: AtomicU64::new(0),
            opened: Instant::now(),
            route: Mutex::default(),
        })
    }

    /// Sends a request and waits for its answer, at most `timeout`.
    pub(crate) async fn call(&self, frame: Frame, timeout: Duration) -> Result<Frame, CallError> {
        let (id, reply) = self.begin(frame)?;
        let mut pending = PendingCall { stream: self, id: Some(id) };
        if self.is_direct() {
            // The other tasks of this thread queue their requests first. A node that wakes for each
            // one would send a datagram to the replicas for each one.
            tokio::task::yield_now().await;
        }
        self.wake.notify_one();
        match tokio::time::timeout(timeout, reply).await {
            Ok(answer) => {
                pending.id = None;
                // The stream's tasks always send an answer or an error, unless their runtime ends.
                let (frame, _room) =
                    answer.map_err(|_| self.lost("its runtime has shut down"))??;
                Ok(frame)
            }
            Err(_) => Err(pending.timed_out(timeout)),
        }
    }

    /// Sends a probe. Its answer counts as a sign of life, and measures the [`Route`].
    pub(crate) fn probe(&self) {
        self.calls().probe(self.now_ms());
        self.wake.notify_one();
    }

    fn now_ms(&self) -> u32 {
        self.opened.elapsed().as_millis() as u32
    }

    pub(crate) fn route(&self) -> MutexGuard<'_, Route> {
        self.route.lock()
    }

    /// Refuses new calls and queued ones. Calls already sent may still be answered.
    pub(crate) fn close(&self, reason: &str) {
        self.calls().close(reason, || self.not_sent(reason));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.calls().is_closed()
    }

    pub(crate) fn set_direct(&self) {
        self.is_direct.store(true, Ordering::Release);
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct.load(Ordering::Acquire)
    }

    pub(crate) fn signs_of_life(&self) -> u64 {
        self.signs_of_life.load(Ordering::Relaxed)
    }

    pub(crate) fn show_life(&self) {
        self.signs_of_life.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits for a request, and takes it directly. Returns `None` when no further one will come.
    pub(crate) async fn take_request(&self) -> Option<(u64, Frame)> {
        loop {
            {
                let mut calls = self.calls();
                if let Some(request) = calls.next_request() {
                    self.show_life();
                    return Some(request);
                }
                if calls.is_closed() {
                    return None;
                }
            }
            self.wake.notified().await;
        }
    }

    /// Passes an answer directly to its caller.
    pub(crate) fn pass_answer(&self, id: u64, frame: Frame, room: Option<Reservation>) {
        self.show_life();
        // Waking another thread takes a system call, which must not hold up the other callers.
        let caller = self.calls().end(id);
        if let Some(caller) = caller {
            // Fails if the caller has just left.
            let _ = caller.send(Ok((frame, room)));
        }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock()
    }

    fn begin(&self, frame: Frame) -> Result<(u64, Reply), CallError> {
        self.calls().begin(frame).map_err(|refused| match refused {
            BeginError::Closed(reason) => CallError::Closed { remote: self.remote, reason },
            BeginError::Busy => CallError::Busy { remote: self.remote },
        })
    }

    fn lost(&self, reason: &str) -> CallError {
        CallError::Lost { remote: self.remote, reason: reason.to_owned() }
    }

    fn not_sent(&self, reason: &str) -> CallError {
        CallError::Closed { remote: self.remote, reason: reason.to_owned() }
    }

    /// The writer task: writes all queued requests at once, and repeats.
    pub(crate) async fn write(self: Arc<Self>, mut send: SendStream) {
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
                // The other tasks that are ready add their requests first. These then share
                // datagrams, and the peer wakes its storage thread once for all of them.
                tokio::task::yield_now().await;
                continue;
            }
            if let Err(error) = send.write_all_chunks(batch.chunks()).await {
                // Calls already sent stay open, because their answers may still arrive. The reader
                // fails them when the stream ends.
                return self.close(&write_error(&error));
            }
            batch.clear();
        }
    }

    /// The reader task: passes answers to their callers until the stream ends.
    pub(crate) async fn read(
        self: Arc<Self>,
        mut reader: FrameReader,
        quinn: quinn::Connection,
        open: Arc<AtomicUsize>,
    ) {
        let error = loop {
            match reader.next() {
                Ok(Some((id, frame))) => match probe_sent_ms(id) {
                    Some(sent_ms) => self.route.lock().on_answer(sent_ms, self.now_ms()),
                    None => self.calls().complete(id, frame),
                },
                Ok(None) => {
                    if let Err(error) = reader.fill().await {
                        break error;
                    }
                    self.show_life();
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
