//! Serves HTTP/2 connections.
//!
//! hyper limits only how much clients send. [`Socket`](crate::socket::Socket) cannot tell whether
//! one of many requests makes progress, so there are time limits here: for connections without
//! requests, and for answers that the client does not read.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{Request, Response};
use bytes::Bytes;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::activity::{Activity, InUse};
use crate::drain::drained;
use crate::limits::{HEAD_BYTES_MAX, HEAD_TIME, Part, STALL_TIME};
use crate::paced::{CANCELLED_MAX, Paced, Round};
use crate::places::Place;

/// The first bytes of a connection.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The requests of a connection that run at the same time: as many as a node accepts from one
/// connection. The client of Java 17 sends all requests on one, and fails those beyond this limit.
const REQUESTS_MAX: u32 = 1024;

/// How often the client must show that it still exists, and how long it may take.
const PING_TIME: Duration = Duration::from_secs(20);

/// Answers are passed on in pieces. Only a client that reads gets the next one.
const PIECE_BYTES: usize = 64 * 1024;

/// How often a connection that is closed looks whether its last requests have ended.
const CLOSE_PERIOD: Duration = Duration::from_secs(5);

tokio::task_local! {
    /// When the latest piece of an answer was passed on. `None` while the answer itself is awaited.
    static SENT: Cell<Option<Instant>>;
}

/// Runs the requests of a connection, each in a task of its own.
#[derive(Clone)]
struct Requests {
    crashes: Counter,
    activity: Activity,
}

/// Counts a request until it is dropped.
struct Running {
    crashes: Counter,
    _in_use: InUse,
}

impl Drop for Running {
    fn drop(&mut self) {
        if thread::panicking() {
            self.crashes.inc();
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Requests {
    fn execute(&self, request: F) {
        let running = Running { crashes: self.crashes.clone(), _in_use: self.activity.begin() };
        tokio::spawn(SENT.scope(Cell::new(None), async move {
            let _running = running;
            tokio::select! {
                biased;
                () = request => {}
                () = stalled() => tracing::debug!("a client reads nothing of an answer"),
            }
        }));
    }
}

/// Resolves when the client has not read the latest piece of the answer for too long.
async fn stalled() {
    loop {
        let now = Instant::now();
        let end = SENT.with(Cell::get).unwrap_or(now) + STALL_TIME;
        if end <= now {
            return;
        }
        sleep_until(end).await;
    }
}

/// The body of an answer, in pieces.
struct Pieces {
    body: Body,
    rest: Bytes,
    sent: usize,
    /// The memory of the answer, which is an extension of the response.
    _part: Option<Part>,
}

impl Pieces {
    fn of(mut response: Response<Body>) -> Response<Pieces> {
        let part = response.extensions_mut().remove();
        response.map(|body| Pieces { body, rest: Bytes::new(), sent: 0, _part: part })
    }

    fn next_piece(&mut self) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        self.sent += piece.len();
        SENT.with(|sent| sent.set(Some(Instant::now())));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = axum::Error;

    /// hyper calls this when the client has room for more.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        SENT.with(|sent| sent.set(None));
        if !self.rest.is_empty() {
            return self.next_piece();
        }
        match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => {
                    self.rest = data;
                    self.next_piece()
                }
                Err(trailers) => Poll::Ready(Some(Ok(trailers))),
            },
            ended => Poll::Ready(ended),
        }
    }

    /// A long answer does not end with its last piece, but when the client has room for more. Until
    /// then, its memory is in use.
    fn is_end_stream(&self) -> bool {
        self.sent < PIECE_BYTES && self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, hint) = (self.rest.len() as u64, self.body.size_hint());
        let mut sum = SizeHint::new();
        sum.set_lower(hint.lower() + rest);
        if let Some(upper) = hint.upper() {
            sum.set_upper(upper + rest);
        }
        sum
    }
}

/// Serves a connection until it ends, has no requests for a while, or is to close. `crashes`
/// counts requests that end by a bug.
pub(crate) async fn serve<S, E>(
    crashes: Counter,
    service: S,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    Place { activity, mut closing }: Place,
) -> hyper::Result<()>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = E>,
    S::Future: Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
{
    let requests = Requests { crashes, activity: activity.clone() };
    let of_bodies = activity.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let response = service.call(request.map(|body| drained(body, of_bodies.clone())));
        async { response.await.map(Pieces::of) }
    });
    let round = Round::default();
    let stream = Paced { stream, round: round.clone() };
    let mut connection = pin!(
        http2::Builder::new(requests)
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_TIME)
            .keep_alive_timeout(PING_TIME)
            .max_concurrent_streams(REQUESTS_MAX)
            .max_pending_accept_reset_streams(CANCELLED_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .max_send_buf_size(PIECE_BYTES)
            .serve_connection(TokioIo::new(stream), service)
    );
    loop {
        tokio::select! {
            ended = poll_fn(|cx| round.poll(connection.as_mut(), cx)) => return ended,
            _ = closing.changed() => break,
            () = sleep(HEAD_TIME) => {
                if activity.is_idle_for(HEAD_TIME) {
                    break;
                }
            }
        }
    }
    connection.as_mut().graceful_shutdown();
    loop {
        match timeout(CLOSE_PERIOD, poll_fn(|cx| round.poll(connection.as_mut(), cx))).await {
            Ok(ended) => return ended,
            // The client does not confirm the end.
            Err(_) if activity.idle_since().is_some() => return Ok(()),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::client::conn::http2 as client;
    use hyper_util::rt::TokioExecutor;
    use proptest::prelude::*;
    use proptest::{collection, sample};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::runtime;
    use tokio::sync::watch;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::limits::{BODY_TIME, Budget, read_body};

    const ANSWER_BYTES: usize = 1 << 20;
    const WINDOW_BYTES: u32 = 100_000;

    /// Serves one connection. Reads the body of each request, and answers with a megabyte.
    fn start(budget: &Budget) -> (DuplexStream, JoinHandle<()>, watch::Sender<()>) {
        let (client, server) = duplex(1 << 16);
        let (stopping, closing) = watch::channel(());
        let place = Place { activity: Activity::new(), closing };
        let budget = budget.clone();
        let service = service_fn(move |request: Request<Body>| {
            let budget = budget.clone();
            async move {
                let (head, body) = request.into_parts();
                drop(read_body(&budget, &head.headers, body, 1 << 10, "").await);
                let part = budget.reserve(ANSWER_BYTES).await.unwrap();
                let mut response = Response::new(Body::from(vec![7; ANSWER_BYTES]));
                response.extensions_mut().insert(Part::from(part));
                Ok::<_, Infallible>(response)
            }
        });
        let serve = async { drop(serve(Counter::default(), service, server, place).await) };
        (client, tokio::spawn(serve), stopping)
    }

    #[tokio::test(start_paused = true)]
    async fn unread_answer_ends_and_others_go_on() {
        let budget = Budget::new(8 << 20);
        let (stream, _served, _stopping) = start(&budget);
        let mut builder = client::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(WINDOW_BYTES);
        let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let request = || Request::new(Body::empty());
        let unread = sender.send_request(request()).await.unwrap();
        assert_eq!(budget.used(), ANSWER_BYTES);
        sleep(STALL_TIME / 2).await;

        // Takes as long as it may for each window: slowly, but in time.
        let mut slow = sender.send_request(request()).await.unwrap().into_body();
        let mut read = 0;
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut slow).poll_frame(cx)).await {
            let length = frame.unwrap().into_data().unwrap().len();
            sleep(STALL_TIME * length as u32 / WINDOW_BYTES).await;
            read += length;
        }
        assert_eq!((read, budget.used()), (ANSWER_BYTES, 0));
        drop(unread);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_without_requests_end() {
        let budget = Budget::new(1 << 20);
        // A client that says nothing at all, and one that has no requests.
        let (silent, served, _stopping) = start(&budget);
        timeout(3 * HEAD_TIME, served).await.unwrap().unwrap();
        drop(silent);
        let (stream, served, _stopping) = start(&budget);
        let (_sender, connection) =
            client::handshake::<_, _, Body>(TokioExecutor::new(), TokioIo::new(stream))
                .await
                .unwrap();
        tokio::spawn(connection);
        timeout(3 * HEAD_TIME, served).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn early_answer_resets_only_a_body_that_does_not_end() {
        const HEADERS: u8 = 1;
        const RST_STREAM: u8 = 3;
        for (last_frame, is_reset) in [(&b"\0\0\x01\0\x01\0\0\0\x01v"[..], false), (b"", true)] {
            let (mut client, server) = duplex(1 << 16);
            let (_stopping, closing) = watch::channel(());
            let place = Place { activity: Activity::new(), closing };
            let refuse = service_fn(|_| async { Ok::<_, Infallible>(Response::default()) });
            tokio::spawn(serve(Counter::default(), refuse, server, place));
            // Settings, and the head of a POST.
            let head = b"\0\0\0\x04\0\0\0\0\0\0\0\x06\x01\x04\0\0\0\x01\x83\x86\x84\x41\x01a";
            client.write_all(&[PREFACE, head].concat()).await.unwrap();
            sleep(Duration::from_millis(100)).await;
            client.write_all(last_frame).await.unwrap();
            let (mut bytes, mut kinds) = (Vec::new(), Vec::new());
            timeout(Duration::from_secs(5), client.read_to_end(&mut bytes)).await.unwrap_err();
            while let [_, high, low, kind, ..] = bytes[..] {
                kinds.push(kind);
                bytes.drain(..9 + usize::from(u16::from_be_bytes([high, low])));
            }
            assert_eq!((kinds.contains(&HEADERS), kinds.contains(&RST_STREAM)), (true, is_reset));
        }
    }

    /// The beginning of a connection, with frames that fit or do not fit together.
    fn beginnings() -> impl Strategy<Value = Vec<u8>> {
        // Indexed headers: POST, http, / and an authority.
        let payload = prop_oneof![
            Just(b"\x83\x86\x84\x41\x09localhost".to_vec()),
            collection::vec(any::<u8>(), 0..20),
        ];
        // Types beyond 9 do not exist.
        let frame = (0..11u8, any::<u8>(), sample::select(vec![0_u32, 1, 3, 5]), payload);
        collection::vec(frame, 0..8).prop_map(|frames| {
            let mut bytes = [PREFACE, b"\0\0\0\x04\0\0\0\0\0"].concat();
            for (kind, flags, stream, payload) in frames {
                bytes.extend([0, 0, payload.len() as u8, kind, flags]);
                bytes.extend(stream.to_be_bytes());
                bytes.extend(payload);
            }
            bytes
        })
    }

    proptest! {
        /// The client reads all answers, but does not finish what it has begun.
        #[test]
        fn silent_connections_end(bytes in beginnings()) {
            let mut runtime = runtime::Builder::new_current_thread();
            runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
                let budget = Budget::new(8 << 20);
                let (mut client, served, _stopping) = start(&budget);
                client.write_all(&bytes).await.unwrap();
                let mut answers = Vec::new();
                let read = timeout(BODY_TIME + 2 * HEAD_TIME, client.read_to_end(&mut answers));
                read.await.expect("the connection ends").unwrap();
                served.await.expect("no panic");
                sleep(BODY_TIME).await;
                assert_eq!(budget.used(), 0);
            });
        }
    }
}
