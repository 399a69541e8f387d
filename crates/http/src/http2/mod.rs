//! Serves HTTP/2 connections.
//!
//! h2 limits only how much clients send. [`Socket`](crate::listener::socket::Socket) cannot tell whether one
//! of many requests makes progress, so there are further time limits: here for silent clients and
//! for connections without requests, and in [`reply`] for answers that the client does not read.

mod drain;
mod inbox;
mod paced;
mod reply;

use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong};
use hyper::service::Service;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{
    http2::{
        drain::drained,
        inbox::{Inboxes, WINDOW_BYTES},
        paced::{CANCELLED_MAX, Paced, Round},
        reply::{PIECE_BYTES, reply},
    },
    limits::{HEAD_BYTES_MAX, HEAD_TIME},
    listener::{
        activity::{Activity, InUse},
        places::Place,
    },
};

/// The first bytes of a connection.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The requests of a connection that run at the same time: as many as a node accepts from one
/// connection. The client of Java 17 sends all requests on one, and fails those beyond this limit.
const REQUESTS_MAX: u32 = 1024;

/// How often the client must show that it still exists, and how long it may take.
const PING_TIME: Duration = Duration::from_secs(20);

/// How often a connection that is closed looks whether its last requests have ended.
const CLOSE_PERIOD: Duration = Duration::from_secs(5);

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

/// Runs the requests of a connection, each in a task of its own.
struct Requests<T, S> {
    connection: Connection<Paced<T>, Bytes>,
    round: Round,
    inboxes: Inboxes,
    service: S,
    crashes: Counter,
    activity: Activity,
}

impl<T, S> Requests<T, S>
where
    T: AsyncRead + AsyncWrite + Unpin,
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    /// Serves until the connection ends, has no requests for a while, or is to close.
    async fn run(&mut self, mut closing: watch::Receiver<()>) -> Result<(), h2::Error> {
        loop {
            tokio::select! {
                ended = poll_fn(|cx| self.poll_round(cx)) => return ended,
                _ = closing.changed() => break,
                () = sleep(HEAD_TIME) => {
                    if self.activity.is_idle_for(HEAD_TIME) {
                        break;
                    }
                }
            }
        }
        self.connection.graceful_shutdown();
        loop {
            match timeout(CLOSE_PERIOD, poll_fn(|cx| self.poll_round(cx))).await {
                Ok(ended) => return ended,
                // The client does not confirm the end.
                Err(_) if self.activity.idle_since().is_some() => return Ok(()),
                Err(_) => {}
            }
        }
    }

    /// Reads a limited number of bytes, and takes all their requests and frames from h2.
    fn poll_round(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        self.round.begin();
        let ended = self.poll_accept_all(cx);
        self.inboxes.collect();
        ended
    }

    fn poll_accept_all(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        while let Some(accepted) = ready!(self.connection.poll_accept(cx)) {
            let (request, respond) = accepted?;
            let running = Running { crashes: self.crashes.clone(), _in_use: self.activity.begin() };
            let request = self.inboxes.open(request);
            let request = request.map(|body| drained(body, self.activity.clone()));
            let answer = self.service.call(request).map(|Ok(response)| response);
            tokio::spawn(async move {
                let _running = running;
                if let Err(error) = reply(respond, answer).await {
                    tracing::debug!(%error, "an HTTP/2 request ended early");
                }
            });
        }
        Poll::Ready(Ok(()))
    }
}

/// Resolves when the client has sent nothing for a while, and then does not answer a ping.
async fn until_silent(mut pings: PingPong, round: Round) {
    loop {
        let due = round.read_at() + PING_TIME;
        if Instant::now() < due {
            sleep_until(due).await;
            continue;
        }
        let Ok(Ok(_)) = timeout(PING_TIME, pings.ping(Ping::opaque())).await else { return };
    }
}

/// Serves a connection until it ends, has no requests for a while, or is to close. `crashes`
/// counts requests that end by a bug.
pub(crate) async fn serve<S>(
    crashes: Counter,
    service: S,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    Place { activity, mut closing }: Place,
) -> Result<(), h2::Error>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    let round = Round::new();
    let handshake = Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        // h2 holds the frames of only one round. Any budget would run out, because h2 also charges
        // it for the frames of ended requests, which it discards.
        .data_frame_budget(usize::MAX)
        .max_concurrent_streams(REQUESTS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .max_send_buffer_size(PIECE_BYTES)
        .handshake(Paced { stream, round: round.clone() });
    let mut connection = tokio::select! {
        biased;
        connection = handshake => connection?,
        _ = closing.changed() => return Ok(()),
        () = sleep(HEAD_TIME) => return Ok(()),
    };
    let pings = connection.ping_pong().expect("the first call returns the pings");
    let silent = until_silent(pings, round.clone());
    let inboxes = Inboxes::default();
    let mut requests = Requests { connection, round, inboxes, service, crashes, activity };
    tokio::select! {
        // After a pause of this process, the answer to a ping may wait in the socket.
        biased;
        ended = requests.run(closing) => ended,
        () = silent => {
            tracing::debug!("an HTTP/2 client does not answer a ping");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use axum::body::{HttpBody, to_bytes};
    use axum::http::header::{CONTENT_LENGTH, DATE};
    use h2::SendStream;
    use h2::client::{ResponseFuture, SendRequest};
    use hyper::client::conn::http2 as client;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use proptest::prelude::*;
    use proptest::{collection, sample};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::runtime;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::limits::{BODY_TIME, Budget, Part, STALL_TIME, read_body};

    const ANSWER_BYTES: usize = 1 << 20;
    const CLIENT_WINDOW_BYTES: u32 = 100_000;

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
        builder.initial_stream_window_size(CLIENT_WINDOW_BYTES);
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
            sleep(STALL_TIME * length as u32 / CLIENT_WINDOW_BYTES).await;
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

    /// How long the requests of [`connect_to_late_reader`] leave their bodies unread.
    const UNREAD_TIME: Duration = Duration::from_secs(10);

    /// Serves one connection. Each request waits, and then answers with its body.
    async fn connect_to_late_reader() -> (SendRequest<Bytes>, watch::Sender<()>) {
        let (client, server) = duplex(1 << 16);
        let (stopping, closing) = watch::channel(());
        let place = Place { activity: Activity::new(), closing };
        let service = service_fn(|request: Request<Body>| async {
            sleep(UNREAD_TIME).await;
            let body = to_bytes(request.into_body(), usize::MAX).await.unwrap_or_default();
            Ok::<_, Infallible>(Response::new(Body::from(body)))
        });
        tokio::spawn(serve(Counter::default(), service, server, place));
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(8 << 20);
        let (sender, connection) = builder.handshake(client).await.unwrap();
        tokio::spawn(connection);
        (sender, stopping)
    }

    async fn post(sender: &SendRequest<Bytes>) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post("http://gateway/").body(()).unwrap();
        sender.clone().ready().await.unwrap().send_request(request, false).unwrap()
    }

    async fn body_of(response: ResponseFuture) -> Vec<u8> {
        let (head, mut stream) = response.await.unwrap().into_parts();
        let mut body = Vec::new();
        while let Some(data) = stream.data().await {
            let data = data.unwrap();
            stream.flow_control().release_capacity(data.len()).unwrap();
            body.extend(data);
        }
        assert_eq!(head.headers[CONTENT_LENGTH], body.len().to_string());
        assert!(head.headers.contains_key(DATE));
        body
    }

    #[tokio::test(start_paused = true)]
    async fn small_frames_wait_for_a_late_reader() {
        // Frames of one byte, and parallel requests that together exceed the window.
        for (requests, frames, frame_bytes) in [(1, 10_000, 1), (4, 3_000, 100)] {
            let (sender, _stopping) = connect_to_late_reader().await;
            let mut posted = Vec::new();
            for request in 0..requests {
                let (response, mut stream) = post(&sender).await;
                let body: Vec<u8> = (request..251).cycle().take(frames * frame_bytes).collect();
                for frame in body.chunks(frame_bytes) {
                    stream.send_data(Bytes::copy_from_slice(frame), false).unwrap();
                }
                stream.send_data(Bytes::new(), true).unwrap();
                posted.push((response, body));
            }
            for (response, body) in posted {
                assert!(body_of(response).await == body, "frames of {frame_bytes} bytes");
            }
        }
    }

    /// Sends frames until the gateway allows no more. Returns the number of their bytes.
    async fn fill_window(stream: &mut SendStream<Bytes>) -> usize {
        let mut sent = 0;
        loop {
            stream.reserve_capacity(200);
            let room = poll_fn(|cx| stream.poll_capacity(cx));
            if timeout(Duration::from_secs(1), room).await.is_err() {
                return sent;
            }
            let length = stream.capacity();
            stream.send_data(vec![7; length].into(), false).unwrap();
            sent += length;
            assert!(sent <= WINDOW_BYTES as usize);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unread_bodies_share_one_window() {
        let (sender, _stopping) = connect_to_late_reader().await;
        let (_response, mut first) = post(&sender).await;
        assert_eq!(fill_window(&mut first).await, WINDOW_BYTES as usize);
        let (response, mut second) = post(&sender).await;
        assert_eq!(fill_window(&mut second).await, 0);

        // A cancelled request returns its part of the window.
        first.send_reset(h2::Reason::CANCEL);
        let sent = fill_window(&mut second).await;
        assert!(sent > WINDOW_BYTES as usize / 2, "{sent}");
        second.send_data(Bytes::new(), true).unwrap();
        assert_eq!(body_of(response).await.len(), sent);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_answers_pings_may_wait() {
        let (sender, _stopping) = connect_to_late_reader().await;
        let (response, mut stream) = post(&sender).await;
        sleep(10 * PING_TIME).await;
        stream.send_data("v".into(), true).unwrap();
        assert_eq!(body_of(response).await, b"v");

        let (mut client, served, _stopping) = start(&Budget::new(1 << 20));
        let begun = Instant::now();
        client.write_all(&[PREFACE, b"\0\0\0\x04\0\0\0\0\0"].concat()).await.unwrap();
        served.await.unwrap();
        assert_eq!(begun.elapsed().as_secs(), 2 * PING_TIME.as_secs());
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
