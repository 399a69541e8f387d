//! The server side of a connection: receives requests and sends the answers.

use std::collections::VecDeque;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dynkv_proto::{Frame, Outcome};
use dynkv_ring::FoundingId;
use parking_lot::{Mutex, MutexGuard};
use quinn::SendStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use crate::budget::{ByteBudget, Reservation};
use crate::call_stream::CallStream;
use crate::connection::close_for;
use crate::credential::{Credential, GRACE, RevocationList};
use crate::gate::Gate;
use crate::name::PeerName;
use crate::options::Options;
use crate::verify::CertificateError;
use crate::wire::{
    BATCH_BYTES, Batch, Class, FrameReader, Lane, NodeHead, StreamError, close_code, too_large,
};
use crate::{direct, failure};

/// After answers of this size, a client's requests wait for room in the byte budget.
const LARGE_ANSWER_BYTES: usize = 32 * 1024;

/// If no answer is sent for this long, twice as many requests are let in.
const DEFER_MAX: Duration = Duration::from_millis(200);

/// The time for QUIC to send the last answers, which closing the connection would discard.
const FLUSH_TIME: Duration = Duration::from_millis(25);

/// Handles the requests that a node receives.
///
/// A closure with the parameters of [`handle`](Handler::handle) is a handler, too. See
/// [`Endpoint`](crate::Endpoint) for an example.
pub trait Handler: Send + Sync + 'static {
    /// Handles a request of `peer`, whose certificate has been verified. The handler must check
    /// whether the peer's role allows the request.
    ///
    /// It must not block, because the connection reads no further requests until it returns. It can
    /// answer at once, or move `responder` to a task that answers later.
    fn handle(&self, peer: &Arc<PeerName>, frame: Frame, responder: Responder);
}

impl<F: Fn(&Arc<PeerName>, Frame, Responder) + Send + Sync + 'static> Handler for F {
    fn handle(&self, peer: &Arc<PeerName>, frame: Frame, responder: Responder) {
        self(peer, frame, responder);
    }
}

type Observer = Box<dyn FnOnce(&Credential, &Frame) + Send + Sync>;

/// Sends the answer to one request. If it is dropped without an answer, the caller gets a failure.
pub struct Responder {
    /// `None` once the answer is sent.
    stream: Option<Arc<RequestStream>>,
    id: u64,
    class: Class,
    /// The request's room in the byte budget, until it is answered.
    /// `None` once it is [parked](Responder::park).
    reservation: Option<Reservation>,
    _turn: Option<OwnedSemaphorePermit>,
    observer: Option<Observer>,
}

impl Responder {
    /// Sends the answer.
    ///
    /// If it is longer than [`frame_bytes_max`](Options::frame_bytes_max), the caller gets a
    /// failure instead. If the caller has disconnected, the answer is dropped.
    pub fn send(mut self, frame: Frame) {
        self.answer(frame);
    }

    /// Calls `observer` with the caller's certificate and the answer, even if the caller has
    /// disconnected by then.
    pub fn on_answer(
        &mut self,
        observer: impl FnOnce(&Credential, &Frame) + Send + Sync + 'static,
    ) {
        self.observer = Some(Box::new(observer));
    }

    fn answer(&mut self, frame: Frame) {
        let Some(stream) = self.stream.take() else { return };
        if let Some(observer) = self.observer.take() {
            observer(&stream.service.credential, &frame);
        }
        stream.answer(self.id, frame, self.reservation.is_some());
    }

    /// Frees the request's place among those in flight, and its room in the byte budget, for an
    /// answer that may take minutes. The handler must limit such requests itself. An endpoint that
    /// closes does not wait for them.
    pub fn park(&mut self) {
        self._turn = None;
        if let (Some(stream), Some(_)) = (&self.stream, self.reservation.take()) {
            stream.answers().in_flight -= 1;
        }
    }

    /// Whether half of the clients' room in the byte budget is free. An answer that can wait should
    /// wait for that.
    pub fn has_room(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.service.budget.has_spare(0))
    }

    /// The class of the request.
    pub fn class(&self) -> Class {
        self.class
    }

    /// Whether the caller has disconnected, so that an answer would be dropped.
    pub fn is_closed(&self) -> bool {
        self.stream.as_ref().is_none_or(|stream| stream.is_closed())
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.stream.is_some() {
            self.answer(failure::unanswered());
        }
    }
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder")
            .field("id", &self.id)
            .field("class", &self.class)
            .finish_non_exhaustive()
    }
}

/// How the requests of one peer are served.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) peer: Arc<PeerName>,
    pub(crate) credential: Arc<Credential>,
    pub(crate) revocations: Arc<RevocationList>,
    /// Whether the peer's requests wait while the revocations are stale. Those of other nodes do
    /// not, because two nodes that start together would wait for each other.
    pub(crate) waits: bool,
    pub(crate) handler: Arc<dyn Handler>,
    pub(crate) options: Arc<Options>,
    pub(crate) budget: Arc<ByteBudget>,
    /// The founding of the node's cluster, once it belongs to one.
    pub(crate) founding: Arc<OnceLock<FoundingId>>,
}

/// Serves one accepted connection until it ends, `gate` closes, or the peer's certificate ends.
///
/// In the last two cases it accepts no further requests but still sends the answers to earlier
/// ones.
pub(crate) async fn serve_connection(quinn: quinn::Connection, service: Service, gate: Arc<Gate>) {
    let mut tasks = JoinSet::new();
    let mut streams = Vec::new();
    let mut ended = pin!(service.revocations.ended(&service.credential));
    let drain = loop {
        tokio::select! {
            // In a fixed order, so that simulations are deterministic.
            biased;
            () = gate.closed() => break true,
            reason = &mut ended => {
                tracing::warn!(credential = %service.credential, %reason, "connection closed");
                cut_off(&quinn, &streams, &reason).await;
                break false;
            }
            Some(done) = tasks.join_next() => {
                if done.is_err_and(|error| error.is_panic()) {
                    tracing::error!(peer = %service.peer, "a request handler panicked: the connection is closed");
                    quinn.close(close_code::INTERNAL, b"a request handler of the node panicked");
                }
                streams.retain(|(_, stream): &(AbortHandle, Arc<RequestStream>)| !stream.is_closed());
            }
            incoming = quinn.accept_bi() => {
                let Ok((send, recv)) = incoming else { break false };
                let stream = Arc::new(RequestStream::new(service.clone()));
                let reader = FrameReader::new(recv, service.options.frame_bytes_max);
                let (lane, accepted) = oneshot::channel();
                let (quinn, reading) = (quinn.clone(), stream.clone());
                let read = tasks.spawn(async move {
                    let error = reading.read(&quinn, reader, lane).await;
                    if !matches!(error, StreamError::Read(_) | StreamError::Ended) {
                        quinn.close(close_code::PROTOCOL, error.to_string().as_bytes());
                    }
                    // The caller has ended its side of the stream but still gets its answers.
                    reading.drain();
                });
                tasks.spawn(stream.clone().write(send, accepted, service.founding.clone()));
                streams.push((read, stream));
            }
        }
    };
    if drain {
        for (read, stream) in &streams {
            read.abort();
            stream.drain();
        }
        tokio::select! {
            biased;
            () = async { while tasks.join_next().await.is_some() {} } => {}
            // The drain timeout is over, or the peer has disconnected.
            _ = quinn.closed() => {}
        }
        quinn.close(close_code::DONE, b"the node is shutting down");
    }
    // Dropping `tasks` ends the writers, so later answers are dropped.
    for (_, stream) in &streams {
        stream.close();
    }
}

/// Closes the connection of a peer whose certificate has ended, after the answers in progress.
///
/// The streams are not finished: the peer would take that for a shutdown, and miss the reason.
async fn cut_off(
    quinn: &quinn::Connection,
    streams: &[(AbortHandle, Arc<RequestStream>)],
    reason: &CertificateError,
) {
    for (read, _) in streams {
        read.abort();
    }
    let is_busy = |(_, stream): &(_, Arc<RequestStream>)| {
        let answers = stream.answers();
        answers.in_flight + answers.queued_bytes > 0
    };
    let answered = async {
        while streams.iter().any(is_busy) {
            tokio::time::sleep(FLUSH_TIME).await;
        }
        tokio::time::sleep(FLUSH_TIME).await;
    };
    let _ = tokio::time::timeout(GRACE, answered).await;
    close_for(quinn, reason);
}

/// One stream of requests and their answers.
struct RequestStream {
    answers: Mutex<Answers>,
    /// Wakes the writer when an answer is queued.
    wake: Notify,
    /// Wakes the reader when the queue of answers has room.
    written: Notify,
    /// The caller's end, if requests and answers are passed in memory.
    direct: OnceLock<Arc<CallStream>>,
    service: Service,
}

#[derive(Default)]
struct Answers {
    queue: VecDeque<(u64, Frame, Option<Reservation>)>,
    /// The bytes in the queue and in the current write.
    queued_bytes: usize,
    /// The number of requests that the handler has not answered yet.
    in_flight: usize,
    /// The mean size of the latest answers.
    usual_bytes: usize,
    /// No further requests will come, so the stream ends after the last answer.
    draining: bool,
    /// The stream is closed, so answers are dropped.
    closed: bool,
}

/// What to do with a new request.
enum Admission {
    Handle,
    /// Answer with a failure, because too many requests are in flight.
    Overloaded,
    /// Wait until the caller has read more answers.
    Wait,
    /// Wait for earlier answers, because this one would probably exceed the byte budget. Refused
    /// answers would be requested again after a pause, and later requests would overtake them.
    Defer,
    Closed,
}

impl RequestStream {
    fn new(service: Service) -> RequestStream {
        RequestStream {
            answers: Mutex::default(),
            wake: Notify::new(),
            written: Notify::new(),
            direct: OnceLock::new(),
            service,
        }
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock()
    }

    /// Reserves room for a request or an answer of this peer.
    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        self.service.budget.reserve(bytes, self.service.peer.is_node())
    }

    /// Lets a large request of a client wait for its turn. `Err`: it must be refused.
    ///
    /// Meanwhile this stream is not read, so that further requests stay with the client.
    async fn wait_for_turn(
        &self,
        lane: Lane,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, ()> {
        if lane != Lane::Large || self.service.peer.is_node() {
            return Ok(None);
        }
        self.service.budget.wait_for_turn(bytes).await.map(Some).ok_or(())
    }

    /// Refuses a request before it reaches the handler, because the byte budget is used up.
    fn refuse(&self, id: u64) {
        let bytes_max = self.service.options.request_bytes_max;
        self.answer(id, failure::out_of_memory(bytes_max, Outcome::NotDone), false);
    }

    /// Queues an answer. `was_handled`: whether it counts as in flight.
    fn answer(&self, id: u64, frame: Frame, was_handled: bool) {
        let options = &self.service.options;
        let frame = match too_large(&frame, options.frame_bytes_max) {
            Some((length, length_max)) => failure::answer_too_large(length, length_max),
            None => frame,
        };
        let bytes = frame.wire_len();
        let (frame, reservation) = match self.reserve(bytes) {
            Some(reservation) => (frame, Some(reservation)),
            // The handler may have changed something.
            None => (failure::out_of_memory(options.request_bytes_max, Outcome::Unknown), None),
        };
        let mut answers = self.answers();
        answers.in_flight -= usize::from(was_handled);
        answers.usual_bytes = (3 * answers.usual_bytes + bytes) / 4;
        if !answers.closed {
            answers.queued_bytes += frame.wire_len();
            answers.queue.push_back((id, frame, reservation));
        }
        drop(answers);
        self.wake.notify_one();
    }

    fn admit(&self) -> Admission {
        let mut answers = self.answers();
        if answers.closed {
            Admission::Closed
        } else if answers.queued_bytes > self.service.options.queue_bytes_max {
            Admission::Wait
        } else if answers.in_flight >= self.service.options.in_flight_max {
            Admission::Overloaded
        } else if answers.usual_bytes >= LARGE_ANSWER_BYTES
            && answers.in_flight + answers.queued_bytes > 0
            && !self.service.peer.is_node()
            && !self.service.budget.has_spare((answers.in_flight + 1) * answers.usual_bytes)
        {
            Admission::Defer
        } else {
            answers.in_flight += 1;
            Admission::Handle
        }
    }

    fn drain(&self) {
        self.answers().draining = true;
        self.wake.notify_one();
    }

    fn is_closed(&self) -> bool {
        self.answers().closed
    }

    /// Drops all queued and later answers.
    fn close(&self) {
        let mut answers = self.answers();
        answers.closed = true;
        answers.queue.clear();
        answers.queued_bytes = 0;
        drop(answers);
        self.written.notify_one();
    }

    /// The reader task: passes requests to the handler until the stream ends. Returns the reason.
    async fn read(
        self: &Arc<Self>,
        quinn: &quinn::Connection,
        mut reader: FrameReader,
        accepted: oneshot::Sender<Lane>,
    ) -> StreamError {
        let lane = match reader.lane().await {
            Ok(lane) => lane,
            Err(error) => return error,
        };
        let direct = direct::take(quinn, lane).map(|caller| self.direct.get_or_init(|| caller));
        // Fails if the writer has ended with the connection. Then the next read fails, too.
        let _ = accepted.send(lane);
        let Service { revocations, credential, waits, .. } = &self.service;
        if *waits {
            revocations.current().await;
            if revocations.check(credential).is_err() {
                return StreamError::Ended;
            }
        }
        if let Some(caller) = direct {
            return direct::read(caller, |id, frame| self.pass_on(lane, id, frame, None)).await;
        }
        // Room for the next frame, reserved as soon as its length is known.
        let mut reserved = None;
        loop {
            let (id, frame) = match reader.next() {
                Ok(Some(request)) => request,
                Ok(None) => {
                    if reserved.is_none()
                        && let Some((id, length)) = reader.peek()
                    {
                        reserved = self.reserve(length);
                        if reserved.is_none() {
                            reader.discard(length);
                            self.refuse(id);
                            continue;
                        }
                    }
                    if let Err(error) = reader.fill().await {
                        return error;
                    }
                    tokio::task::coop::consume_budget().await;
                    continue;
                }
                Err(error) => return error,
            };
            if let Err(error) = self.pass_on(lane, id, frame, reserved.take()).await {
                return error;
            }
        }
    }

    /// Passes a request to the handler as soon as the limits allow it, or refuses it.
    async fn pass_on(
        self: &Arc<Self>,
        lane: Lane,
        id: u64,
        frame: Frame,
        reserved: Option<Reservation>,
    ) -> Result<(), StreamError> {
        let bytes = frame.wire_len();
        let Some(reservation) = reserved.or_else(|| self.reserve(bytes)) else {
            self.refuse(id);
            return Ok(());
        };
        let Ok(_turn) = self.wait_for_turn(lane, bytes).await else {
            self.answer(id, failure::no_turn(), false);
            return Ok(());
        };
        loop {
            match self.admit() {
                Admission::Handle => {
                    let (stream, class) = (Some(self.clone()), lane.class());
                    let reservation = Some(reservation);
                    let responder =
                        Responder { stream, id, class, reservation, _turn, observer: None };
                    self.service.handler.handle(&self.service.peer, frame, responder);
                    return Ok(());
                }
                Admission::Overloaded => {
                    let in_flight_max = self.service.options.in_flight_max;
                    self.answer(id, failure::overloaded(in_flight_max), false);
                    return Ok(());
                }
                Admission::Wait => self.written.notified().await,
                Admission::Defer => {
                    // Slow requests must not hold up the stream.
                    if tokio::time::timeout(DEFER_MAX, self.written.notified()).await.is_err() {
                        self.answers().usual_bytes /= 2;
                    }
                }
                Admission::Closed => return Err(StreamError::Ended),
            }
        }
    }

    /// The writer task: writes all queued answers at once, and repeats until the stream ends.
    async fn write(
        self: Arc<Self>,
        mut send: SendStream,
        accepted: oneshot::Receiver<Lane>,
        founding: Arc<OnceLock<FoundingId>>,
    ) {
        let head = |lane| NodeHead { lane, founding: founding.get().copied() }.to_bytes();
        if let Ok(lane) = accepted.await
            && send.set_priority(lane.priority()).is_ok()
            && send.write_chunk(head(lane)).await.is_ok()
            && self.write_answers(&mut send).await.is_ok()
            && send.finish().is_ok()
        {
            // Wait until the peer has received everything, or has disconnected.
            let _ = send.stopped().await;
        }
        self.close();
    }

    async fn write_answers(&self, send: &mut SendStream) -> Result<(), quinn::WriteError> {
        let mut batch = Batch::default();
        let (mut taken, mut reservations) = (Vec::new(), Vec::new());
        loop {
            let mut bytes = 0;
            {
                let mut answers = self.answers();
                while bytes < BATCH_BYTES
                    && let Some(answer) = answers.queue.pop_front()
                {
                    bytes += answer.1.wire_len();
                    taken.push(answer);
                }
                if taken.is_empty() && answers.draining && answers.in_flight == 0 {
                    return Ok(());
                }
            }
            if taken.is_empty() {
                self.wake.notified().await;
                continue;
            }
            for (id, frame, reservation) in taken.drain(..) {
                match self.direct.get() {
                    Some(caller) => caller.pass_answer(id, frame, reservation),
                    None => {
                        batch.push(id, frame);
                        reservations.extend(reservation);
                    }
                }
            }
            if !batch.is_empty() {
                send.write_all_chunks(batch.chunks()).await?;
            }
            let mut answers = self.answers();
            // It is zero if the stream was closed during the write.
            answers.queued_bytes = answers.queued_bytes.saturating_sub(bytes);
            let room = answers.queued_bytes <= self.service.options.queue_bytes_max;
            drop(answers);
            if room {
                self.written.notify_one();
            }
            batch.clear();
            reservations.clear();
        }
    }
}
