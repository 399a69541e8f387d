//! A second port of a [`Listener`](crate::Listener), on which `dynkv-redis` speaks its protocol.
//!
//! It shares the listener's TLS, credentials, threads, metrics, and limits of connections and
//! memory.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use dynkv_client::Client;
use dynkv_client::net::{Credential, PeerName, Right, https};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub use crate::metrics::Answer;
use crate::{
    access::{Caller, refused},
    gateway::Gateway,
    limits::BODY_TIME,
    listener::activity::InUse,
};
use crate::{
    listener::{
        places::Place,
        socket::Socket,
        tls::{Certificates, HANDSHAKE_TIME, TLS_HANDSHAKE},
    },
    metrics::Operation,
    probes::not_serving,
};

/// The most bytes that a connection receives at a time.
const PIECE_BYTES: usize = 16 * 1024;

/// The most pieces that are received while the client does not read its answers: 16 MiB.
const EARLY_PIECES_MAX: usize = 1024;

/// A connection receives such pieces only if its client has read nothing for this long.
const EARLY_TIME: Duration = Duration::from_millis(20);

/// With all those pieces, the client must read within this time.
const FULL_TIME: Duration = Duration::from_secs(2);

/// After this silence, TCP asks whether the client is still there. Firewalls then keep the path.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// Answers the connections of the port.
pub trait Protocol: Send + Sync + 'static {
    /// Serves a connection until it ends.
    fn serve(self: Arc<Self>, connection: Connection, guest: Guest) -> BoxFuture<'static, ()>;

    /// The answer to a client without TLS.
    fn needs_tls(&self) -> &'static str;

    /// The answer to a client beyond the limit of connections.
    fn is_full(&self) -> &'static str;

    /// The answer to another user, at a [private](crate::Listener::private) listener.
    fn is_private(&self) -> &'static str;
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The bytes of one client.
pub struct Connection {
    stream: Box<dyn Stream>,
    place: Place,
    /// Keeps the place, and says when the client's request must be complete.
    in_use: Option<(InUse, Instant)>,
    /// What has arrived while an answer was sent.
    early: VecDeque<(BytesMut, Memory)>,
}

impl Connection {
    /// Waits for further bytes. A connection that `is_idle` may wait for ever, but gives way to a
    /// new one at the limit. Others have 30 s since their latest answer or pause.
    ///
    /// # Errors
    /// The connection must end, also because the listener stops or a credential is revoked.
    pub async fn receive(
        &mut self,
        into: &mut BytesMut,
        is_idle: bool,
        of: &Guest,
    ) -> io::Result<()> {
        if let Some((piece, _memory)) = self.early.pop_front() {
            into.extend_from_slice(&piece);
            return Ok(());
        }
        self.in_use.take_if(|_| is_idle);
        let due = self.in_use.as_ref().map(|(_, due)| *due);
        into.reserve(PIECE_BYTES / 4);
        let mut piece = into.limit(PIECE_BYTES);
        // A copy, so that a further call also sees that the listener stops.
        let mut closing = self.place.closing.clone();
        let received = tokio::select! {
            biased;
            received = self.stream.read_buf(&mut piece) => received?,
            _ = closing.changed() => 0,
            () = of.ended(&of.certificate) => 0,
            () = of.ended(&of.token) => 0,
            () = wait_until(due) => 0,
        };
        self.in_use
            .get_or_insert_with(|| (self.place.activity.begin(), Instant::now() + BODY_TIME));
        if received > 0 { Ok(()) } else { Err(io::ErrorKind::ConnectionAborted.into()) }
    }

    /// Sends an answer.
    ///
    /// # Errors
    /// The client has left, or has read nothing for 30 s.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !bytes.is_empty() {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await?;
            self.in_use.iter_mut().for_each(|(_, due)| *due = Instant::now() + BODY_TIME);
        }
        Ok(())
    }

    /// Like [`send`](Connection::send), for a client that may send all its requests before it reads
    /// an answer. The connection keeps those for [`receive`](Connection::receive).
    ///
    /// # Errors
    /// The same. Also, the client has sent 16 MiB and still does not read.
    pub async fn send_to(&mut self, guest: &Guest, mut bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() || guest.check(Right::Connect).is_err() {
            return self.send(bytes).await;
        }
        let (mut from, mut to) = tokio::io::split(&mut self.stream);
        while !bytes.is_empty() {
            let length = tokio::select! {
                biased;
                length = to.write(bytes) => length?,
                error = receive_early(&mut from, &mut self.early, guest) => return Err(error),
            };
            bytes = &bytes[NonZero::new(length).ok_or(io::ErrorKind::WriteZero)?.get()..];
        }
        tokio::select! {
            biased;
            flushed = to.flush() => flushed?,
            error = receive_early(&mut from, &mut self.early, guest) => return Err(error),
        }
        self.in_use.iter_mut().for_each(|(_, due)| *due = Instant::now() + BODY_TIME);
        Ok(())
    }

    /// Ends the connection so that the client gets the last answer, even while it still sends.
    ///
    /// # Errors
    /// Those of the system.
    pub async fn close(mut self) -> io::Result<()> {
        self.stream.shutdown().await
    }
}

/// Keeps the input while a write waits. Returns only if the connection must end.
async fn receive_early(
    from: &mut (impl AsyncRead + Unpin),
    early: &mut VecDeque<(BytesMut, Memory)>,
    guest: &Guest,
) -> io::Error {
    sleep(EARLY_TIME).await;
    loop {
        if let Some((piece, _)) = early.back_mut().filter(|(it, _)| it.len() < PIECE_BYTES) {
            match from.read_buf(piece).await {
                // `receive` reads the end of the input again.
                Ok(0) => return std::future::pending().await,
                Ok(_) => {}
                Err(error) => return error,
            }
        } else if early.len() == EARLY_PIECES_MAX {
            sleep(FULL_TIME).await;
            return io::ErrorKind::OutOfMemory.into();
        } else if let Some(_part) = guest.gateway.0.budget.reserve_spare(PIECE_BYTES) {
            early.push_back((BytesMut::with_capacity(PIECE_BYTES), Memory { _part }));
        } else {
            sleep(EARLY_TIME).await;
        }
    }
}

async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Why a client may not do something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denied {
    /// It has no credentials that are in force.
    Unauthenticated(String),
    /// Its credentials lack the right.
    Forbidden(String),
}

/// A part of the gateway's memory, until it is dropped.
#[derive(Debug)]
pub struct Memory {
    _part: OwnedSemaphorePermit,
}

/// The credentials of one client, and its use of the gateway.
#[derive(Clone)]
pub struct Guest {
    gateway: Gateway,
    /// `None` at a listener for development.
    tls: Option<Certificates>,
    certificate: Option<Arc<Credential>>,
    token: Option<Arc<Credential>>,
    peer: Peer,
}

impl Guest {
    /// The gateway's client, which may have more rights than the guest.
    pub fn client(&self) -> &Client {
        self.gateway.client()
    }

    /// Gives the guest the rights of a token. A listener for development ignores it.
    ///
    /// # Errors
    /// Why the token is refused. The guest keeps its rights.
    pub fn log_in(&mut self, token: &str) -> Result<(), String> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let token = tls.tokens.read().holder(token).map_err(|problem| problem.detail)?;
        self.check_in_force(&token)?;
        self.token = Some(token);
        Ok(())
    }

    /// Checks a right.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check(&self, right: Right<'_>) -> Result<(), Denied> {
        let mut caller = if self.tls.is_none() { Caller::Local } else { Caller::Unknown };
        // The token counts more than the certificate, which may be that of a proxy.
        for credential in self.certificate.iter().chain(&self.token) {
            self.check_in_force(credential).map_err(Denied::Unauthenticated)?;
            caller = Caller::Peer(credential.clone());
        }
        caller.check(right).map_err(|problem| match caller {
            Caller::Unknown => Denied::Unauthenticated(problem.detail),
            _ => Denied::Forbidden(problem.detail),
        })
    }

    /// The buckets to which the guest's credential is limited; none if it has no such limit.
    pub fn buckets(&self) -> Vec<&str> {
        match self.token.as_ref().or(self.certificate.as_ref()).map(|it| &**it.name()) {
            Some(PeerName::Client { buckets, .. }) => buckets.iter().map(String::as_str).collect(),
            _ => Vec::new(),
        }
    }

    /// Why `GET /readyz` would fail; `None` if it would succeed. Unlike that route, this does not
    /// wait for the first connections of a new process, which matter only to a rolling restart.
    pub async fn why_unready(&self) -> Option<String> {
        Some(not_serving(&self.gateway.0).await.join("; ")).filter(|why| !why.is_empty())
    }

    fn check_in_force(&self, credential: &Credential) -> Result<(), String> {
        let checked = self.client().revocations().check(credential);
        checked.map_err(|reason| refused(credential, &reason).detail)
    }

    async fn ended(&self, credential: &Option<Arc<Credential>>) {
        match credential {
            Some(credential) => drop(self.client().revocations().ended(credential).await),
            None => std::future::pending().await,
        }
    }

    /// Waits up to a second for memory.
    ///
    /// # Errors
    /// A sentence, if the gateway has too little.
    pub async fn reserve(&self, bytes: usize) -> Result<Memory, String> {
        let part = self.gateway.0.budget.reserve(bytes).await;
        part.map(|_part| Memory { _part }).map_err(|problem| problem.detail)
    }

    /// Like [`reserve`](Guest::reserve), without waiting.
    ///
    /// # Errors
    /// The same.
    pub fn reserve_now(&self, bytes: usize) -> Result<Memory, String> {
        let part = self.gateway.0.budget.reserve_now(bytes);
        part.map(|_part| Memory { _part }).map_err(|problem| problem.detail)
    }

    /// Counts a command in the gateway's metrics.
    pub fn count(&self, writes: bool, answer: Answer, took: Duration) {
        let operation = if writes { Operation::RedisWrite } else { Operation::RedisRead };
        self.gateway.0.metrics.count(operation, answer, took);
    }

    /// The guest's end of the connection, for other tasks.
    pub fn peer(&self) -> Peer {
        self.peer.clone()
    }
}

/// The client's end of a connection.
#[derive(Clone, Debug)]
pub struct Peer(Weak<Mutex<Socket>>);

impl Peer {
    /// Whether the client has closed its side, even if its last bytes are still unread.
    pub fn has_left(&self) -> bool {
        self.0.upgrade().is_none_or(|socket| socket.lock().has_left())
    }
}

/// A socket at which a [`Peer`] can look.
struct Watched(Arc<Mutex<Socket>>);

type Polled<T> = Poll<io::Result<T>>;

impl AsyncRead for Watched {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Polled<()> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, into)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Polled<usize> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, bytes)
    }

    /// TCP has nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Polled<()> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<()> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}

pub(crate) async fn serve(
    protocol: Arc<dyn Protocol>,
    gateway: Gateway,
    (tcp, tls): (TcpStream, Option<Certificates>),
    is_spare: bool,
    mut place: Place,
) {
    // A failure costs only that a dead client keeps its place until another one needs it.
    let _ = SockRef::from(&tcp).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME));
    let mut socket = Socket::new(tcp);
    let first = if tls.is_some() { &[TLS_HANDSHAKE][..] } else { &[] };
    let begins = tokio::select! {
        biased;
        begins = timeout(HANDSHAKE_TIME, socket.begins_with(first)) => begins,
        _ = place.closing.changed() => return,
    };
    let socket = Watched(Arc::new(Mutex::new(socket)));
    let peer = Peer(Arc::downgrade(&socket.0));
    let (certificate, stream): (_, Box<dyn Stream>) = match &tls {
        None => (None, Box::new(socket)),
        Some(tls) => {
            let (_in_use, refusal) = (place.activity.begin(), || protocol.needs_tls().into());
            let Some(stream) = tls.accept(&gateway, socket, begins, refusal).await else { return };
            (https::client_credential(stream.get_ref().1).map(Arc::new), Box::new(stream))
        }
    };
    let mut connection = Connection { stream, place, in_use: None, early: VecDeque::new() };
    if !is_spare {
        protocol.serve(connection, Guest { gateway, tls, certificate, token: None, peer }).await;
    } else if connection.send(protocol.is_full().as_bytes()).await.is_ok() {
        drop(connection.close().await);
    }
}
