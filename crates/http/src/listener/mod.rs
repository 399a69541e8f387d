//! Accepts connections, and serves each of them.

pub(crate) mod activity;
mod owner;
pub(crate) mod places;
pub(crate) mod socket;
pub(crate) mod spare;
mod threads;
pub(crate) mod tls;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode};
use dynkv_client::net::https::{self, TokenVerifier};
use futures_util::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::ServerConfig;

use crate::{
    access::{Access, Caller, Tokens},
    gateway::Gateway,
    http2, lapse,
    limits::{CONNECTIONS_DEFAULT, HEAD_BYTES_MAX, HEAD_TIME, connections_possible},
    listener::{
        activity::TrackedStream,
        places::{Place, Places},
        socket::Socket,
        spare::{Spare, Spares},
        threads::Threads,
        tls::{Certificates, HANDSHAKE_TIME, TLS_HANDSHAKE},
    },
    port::{self, Protocol},
    problem::Problem,
    router::Routes,
};

/// How long a listener that stops waits for requests in progress.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The pause after an error of the system, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A TCP socket that accepts HTTP connections.
pub struct Listener {
    tcp: TcpListener,
    port: Option<Port>,
    tls: Option<Certificates>,
    access: Access,
    is_private: bool,
    threads: usize,
    connections_max: usize,
}

type Port = (TcpListener, Arc<dyn Protocol>);

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listener")
            .field("tcp", &self.tcp)
            .field("has_tls", &self.tls.is_some())
            .finish()
    }
}

impl Listener {
    /// Listens for HTTPS. Clients need a certificate or a token of the cluster.
    ///
    /// [`dynkv_client::net::https`] makes the TLS configuration and the verifier.
    ///
    /// # Errors
    /// Those of the system, for example if the port is in use.
    pub async fn bind(
        address: SocketAddr,
        tls: Arc<ServerConfig>,
        tokens: TokenVerifier,
    ) -> io::Result<Listener> {
        let tcp = TcpListener::bind(address).await?;
        let tokens = Arc::new(RwLock::new(Tokens::new(tokens)));
        let access = Access { tokens: Some(tokens.clone()), origins: Vec::new() };
        let tls = Certificates { tls: Arc::new(RwLock::new(tls)), tokens };
        Ok(Listener::new(tcp, Some(tls), access))
    }

    /// A handle with which the certificates can be replaced while the listener serves. `None` for a
    /// [local](Listener::bind_local) listener.
    pub fn certificates(&self) -> Option<Certificates> {
        self.tls.clone()
    }

    /// Listens for plain HTTP from programs on this machine, for development. They need no
    /// credentials and may do everything. Web pages of other sites are refused.
    ///
    /// # Errors
    /// Those of the system, and an error if `address` can be reached from other machines.
    pub async fn bind_local(address: SocketAddr) -> io::Result<Listener> {
        check_loopback(address)?;
        Ok(Listener::new(TcpListener::bind(address).await?, None, Access::default()))
    }

    fn new(tcp: TcpListener, tls: Option<Certificates>, access: Access) -> Listener {
        Listener {
            tcp,
            tls,
            access,
            is_private: false,
            port: None,
            threads: 1,
            connections_max: CONNECTIONS_DEFAULT,
        }
    }

    /// Also listens for another protocol, with the same TLS, credentials and limits. It replaces an
    /// earlier such port. Returns its address.
    ///
    /// # Errors
    /// Those of [`bind`](Listener::bind) or [`bind_local`](Listener::bind_local).
    pub async fn bind_port(
        &mut self,
        address: SocketAddr,
        protocol: impl Protocol,
    ) -> io::Result<SocketAddr> {
        if self.tls.is_none() {
            check_loopback(address)?;
        }
        let tcp = TcpListener::bind(address).await?;
        self.port.insert((tcp, Arc::new(protocol))).0.local_addr()
    }

    /// Lets a [local](Listener::bind_local) listener accept the hosts and pages of these proxies,
    /// such as `http://dev.test:8080`. All their clients may do everything.
    #[must_use]
    pub fn allow_origins(mut self, origins: Vec<String>) -> Listener {
        self.access.origins = origins;
        self
    }

    /// Lets a [local](Listener::bind_local) listener serve only the user that runs this process, on
    /// both of its ports. Only Linux tells the user of a connection: elsewhere all are refused.
    #[must_use]
    pub fn private(mut self, is_private: bool) -> Listener {
        self.is_private = is_private;
        self
    }

    /// Divides the connections among this many threads. One of them is the runtime that calls
    /// [`serve`](Listener::serve), which starts and ends the others. Default: 1.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Listener {
        self.threads = threads;
        self
    }

    /// Serves this many connections at once, but no more than a quarter of the files that the
    /// process may open. At the limit, a new connection replaces the longest idle one.
    /// Default: 1,024.
    #[must_use]
    pub fn connections_max(mut self, connections: usize) -> Listener {
        let possible = connections_possible();
        if connections > possible {
            tracing::warn!(
                "HTTP serves {possible} connections, not {connections}: raise the limit of open files"
            );
        }
        self.connections_max = connections.max(1);
        self
    }

    /// The address on which it listens.
    ///
    /// # Errors
    /// Those of the system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Answers requests until `stop` ends, and then those in progress, for some seconds.
    pub async fn serve(self, gateway: Gateway, stop: impl Future<Output = ()>) {
        let routes = Arc::new(Routes::new(gateway.0.clone(), self.access));
        let limit = self.connections_max.min(connections_possible());
        gateway.0.metrics.connections_max.set(limit as i64);
        gateway.0.watchers.fit(limit);
        let threads = Threads::start(self.threads);
        let (mut connections, mut spares) = (Places::new(limit), Spares::new(limit));
        let mut stop = pin!(stop);
        // Boxed, so that it can be dropped: it may hold the client's turn to refresh.
        let mut follow = Box::pin(lapse::follow_credentials(gateway.client()));
        let mut follow_time = Box::pin(crate::late::follow_time(gateway.client()));
        loop {
            let can_accept = !connections.is_full() || !spares.is_full();
            tokio::select! {
                () = &mut stop => break,
                () = &mut follow, if self.tls.is_some() => {}
                () = &mut follow_time => {}
                Some(ended) = connections.join_next() => gateway.connection_ended(ended),
                Some(ended) = spares.join_next() => gateway.connection_ended(ended),
                (accepted, protocol) = accept(&self.tcp, &self.port), if can_accept => {
                    let tcp = match accepted {
                        Ok((tcp, _)) => tcp,
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept an HTTP connection");
                            sleep(ACCEPT_PAUSE).await;
                            continue;
                        }
                    };
                    gateway.0.metrics.connections.inc();
                    let (own, routes, tls) = (gateway.clone(), routes.clone(), self.tls.clone());
                    let is_private = self.is_private;
                    let serve = async move |tcp, spare: Option<Spare>, place| {
                        if is_private && !owner::is_own(&tcp).await {
                            return refuse_other_user(tcp, protocol, place).await;
                        }
                        match protocol {
                            Some(it) => {
                                port::serve(it, own, (tcp, tls), spare.is_some(), place).await;
                            }
                            None => serve_connection(own, routes, tcp, tls, spare, place).await,
                        }
                    };
                    if connections.is_full() && connections.close_idle() {
                        gateway.0.metrics.connections_displaced.inc();
                    }
                    if !connections.is_full() {
                        connections.take(|tasks, place| {
                            threads.spawn(tasks, tcp, |tcp| serve(tcp, None, place))
                        });
                    } else {
                        gateway.0.metrics.connections_over_limit.inc();
                        let (spare, place) = Spare::new(limit);
                        spares.spawn(serve(tcp, Some(spare), place));
                    }
                }
            }
        }
        drop((self.tcp, self.port, follow, follow_time, spares));
        connections.close_all();
        gateway.0.events.end();
        gateway.0.watchers.end();
        let drained = async {
            while let Some(ended) = connections.join_next().await {
                gateway.connection_ended(ended);
            }
        };
        if timeout(DRAIN_TIME, drained).await.is_err() {
            tracing::warn!("the HTTP listener stopped before all requests were complete");
        }
    }
}

fn check_loopback(address: SocketAddr) -> io::Result<()> {
    if !address.ip().is_loopback() {
        let reason = "other machines can reach this address, so it needs TLS";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    Ok(())
}

/// The next connection, with its protocol if that is not HTTP.
async fn accept(
    http: &TcpListener,
    port: &Option<Port>,
) -> (io::Result<(TcpStream, SocketAddr)>, Option<Arc<dyn Protocol>>) {
    let Some((other, protocol)) = port else { return (http.accept().await, None) };
    tokio::select! {
        accepted = http.accept() => (accepted, None),
        accepted = other.accept() => (accepted, Some(protocol.clone())),
    }
}

impl Gateway {
    fn connection_ended(&self, ended: Result<(), JoinError>) {
        self.0.metrics.connections.dec();
        if let Err(error) = ended {
            self.0.metrics.crashes.inc();
            tracing::error!(%error, "an HTTP connection has crashed");
        }
    }
}

async fn serve_connection(
    gateway: Gateway,
    routes: Arc<Routes>,
    tcp: TcpStream,
    tls: Option<Certificates>,
    spare: Option<Spare>,
    mut place: Place,
) {
    let mut socket = Socket::new(tcp);
    let (first, limit) = match tls {
        Some(_) => (&[TLS_HANDSHAKE][..], HANDSHAKE_TIME),
        None => (http2::PREFACE, HEAD_TIME),
    };
    let begins = tokio::select! {
        biased;
        begins = timeout(limit, socket.begins_with(first)) => begins,
        _ = place.closing.changed() => return,
    };
    let Some(tls) = tls else {
        let Ok(Ok(is_http2)) = begins else { return };
        let caller = Caller::Local;
        return serve_requests(gateway, routes, socket, is_http2, caller, spare, place).await;
    };
    let in_use = place.activity.begin();
    let Some(stream) = tls.accept(&gateway, socket, begins, needs_tls).await else { return };
    drop(in_use);
    let connection = stream.get_ref().1;
    let is_http2 = connection.alpn_protocol() == Some(b"h2");
    let certificate = https::client_credential(connection).map(Arc::new);
    let caller = certificate.clone().map_or(Caller::Unknown, Caller::Peer);
    let ended = async {
        match &certificate {
            Some(certificate) => {
                lapse::connection_end(gateway.client().revocations(), certificate).await;
            }
            None => std::future::pending().await,
        }
    };
    let served = serve_requests(gateway.clone(), routes, stream, is_http2, caller, spare, place);
    tokio::select! {
        () = served => {}
        () = ended => tracing::debug!("the certificate of an HTTP connection has ended"),
    }
}

/// The answer to `http://`, which would otherwise be unreadable.
fn needs_tls() -> String {
    let advice = "Write https:// instead of http://.";
    let detail = "this port speaks HTTPS only";
    last_answer(&Problem::new(StatusCode::BAD_REQUEST, "needs_tls", detail, advice))
}

/// Ends a connection to a private listener, without reading a request.
async fn refuse_other_user(tcp: TcpStream, protocol: Option<Arc<dyn Protocol>>, mut place: Place) {
    let detail = "this port serves only the user that has started it";
    let advice = if cfg!(target_os = "linux") {
        "Run the client as that user."
    } else {
        "Only Linux tells the user of a connection, so all clients are refused. Use `dyn` instead."
    };
    let answer = match protocol {
        Some(protocol) => protocol.is_private().to_owned(),
        None => last_answer(&Problem::new(StatusCode::FORBIDDEN, "forbidden", detail, advice)),
    };
    let mut socket = Socket::new(tcp);
    let send = async {
        socket.write_all(answer.as_bytes()).await?;
        socket.shutdown().await
    };
    tokio::select! {
        biased;
        _ = send => {}
        _ = place.closing.changed() => {}
    }
}

/// A refusal in HTTP/1.1, after which the connection ends.
fn last_answer(problem: &Problem) -> String {
    format!(
        "HTTP/1.1 {}\r\nconnection: close\r\ncontent-type: application/problem+json\r\n\r\n{}\n",
        problem.status,
        problem.to_json()
    )
}

async fn serve_requests(
    gateway: Gateway,
    routes: Arc<Routes>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    is_http2: bool,
    caller: Caller,
    spare: Option<Spare>,
    place: Place,
) {
    let keeps_alive = spare.is_none();
    let answer = move |mut request: Request<Body>| {
        request.extensions_mut().insert(caller.clone());
        if let Some(spare) = &spare {
            request.extensions_mut().insert(spare.clone());
        }
        let routes = routes.clone();
        // Boxed, so that an idle connection does not keep the room for a request.
        Box::pin(async move { Ok::<_, Infallible>(routes.answer(request).await) })
    };
    let crashes = gateway.0.metrics.crashes.clone();
    let ended = if is_http2 {
        http2::serve(crashes, service_fn(answer), stream, place).await.map_err(BoxError::from)
    } else {
        let service = service_fn(|request: Request<Incoming>| answer(request.map(Body::new)));
        serve_http1(service, stream, keeps_alive, place).await.map_err(BoxError::from)
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection ended early");
    }
}

async fn serve_http1<S>(
    service: S,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    keeps_alive: bool,
    Place { activity, mut closing }: Place,
) -> hyper::Result<()>
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible>,
{
    let stream = TrackedStream::new(stream, activity.clone());
    let of_answers = activity.clone();
    let service = service_fn(move |request| {
        let in_use = of_answers.begin();
        service.call(request).map_ok(|answer| answer.map(|body| in_use.during(body)))
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .keep_alive(keeps_alive)
            .header_read_timeout(HEAD_TIME)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
    );
    tokio::select! {
        // A request that has just arrived is still answered.
        biased;
        ended = connection.as_mut() => ended,
        _ = closing.changed() => {
            let is_idle = activity.idle_since().is_some();
            connection.as_mut().graceful_shutdown();
            if is_idle {
                // No answer can be lost, so do not wait for the client to close its side.
                return connection.now_or_never().unwrap_or(Ok(()));
            }
            connection.await
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::{collection, sample};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::runtime;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        limits::{BODY_TIME, Budget, read_body},
        listener::activity::Activity,
    };

    /// Parts of requests, which fit together or do not.
    fn beginnings() -> impl Strategy<Value = String> {
        let part = sample::select(vec![
            "GET / HTTP/1.1\r\n",
            "POST / HTTP/1.1\r\n",
            "host: x\r\n",
            "content-length: 5\r\n",
            "transfer-encoding: chunked\r\n",
            "expect: 100-continue\r\n",
            "\r\n",
            "5\r\nabcde\r\n",
            "0\r\n\r\n",
            "abc",
        ]);
        collection::vec(part, 0..12).prop_map(|parts| parts.concat())
    }

    proptest! {
        /// The client reads all answers, but does not finish what it has begun.
        #[test]
        fn silent_connections_end(bytes in beginnings()) {
            let mut runtime = runtime::Builder::new_current_thread();
            runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
                let budget = &Budget::new(1 << 20);
                let (mut client, server) = duplex(1 << 16);
                let (_stopping, closing) = watch::channel(());
                let place = Place { activity: Activity::new(), closing };
                let service = service_fn(async move |request: Request<Incoming>| {
                    let (head, body) = request.into_parts();
                    drop(read_body(budget, &head.headers, Body::new(body), 1 << 10, "").await);
                    Ok::<_, Infallible>(Response::new(Body::empty()))
                });
                client.write_all(bytes.as_bytes()).await.unwrap();
                let served = timeout(BODY_TIME + 2 * HEAD_TIME, async {
                    let mut answers = Vec::new();
                    tokio::join!(
                        serve_http1(service, server, true, place),
                        client.read_to_end(&mut answers),
                    )
                });
                // A request that is wrong ends the connection with an error.
                let (_, read) = served.await.expect("the connection ends");
                read.unwrap();
                assert_eq!(budget.used(), 0);
            });
        }
    }
}
