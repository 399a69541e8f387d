//! An endpoint: a UDP socket with an identity, which connects to nodes and serves connections.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dynkv_ring::FoundingId;
use parking_lot::Mutex;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{AsyncUdpSocket, Incoming, Runtime, TokioRuntime};
use rustls::pki_types::CertificateDer;
use socket2::{Domain, Protocol, Socket, Type};
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::budget::ByteBudget;
use crate::call_stream::CallStream;
use crate::closable_socket::ClosableSocket;
use crate::connect::{AttemptError, ConnectError};
use crate::connection::{Connection, canonical, close_for};
use crate::credential::{Credential, RevocationList};
use crate::direct::Offer;
use crate::gate::Gate;
use crate::identity::{Identity, IdentityError};
use crate::name::PeerName;
use crate::names::Names;
use crate::options::{Options, STREAM_WINDOW_BYTES};
use crate::serve::{Handler, Service, serve_connection};
use crate::tls;
use crate::verify::{CertificateError, Expect};
use crate::versions;
use crate::wide;
use crate::wire::{FrameReader, Lane, close_code};

/// The size of the kernel's send and receive buffers, in bytes. Large enough for a burst from many
/// peers, whose datagrams would be lost otherwise. The system may grant less.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Makes the socket of an endpoint from the opened one: see [`Endpoint::bind_wrapped`].
pub type WrapSocket = Box<dyn FnOnce(Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> + Send>;

/// A UDP socket with an identity. It connects to nodes and, with a node's identity, serves
/// connections.
///
/// Clones share the socket. An endpoint needs a tokio runtime with I/O and time enabled. On a
/// current-thread runtime a call needs half the CPU time.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::{sync::Arc, time::Duration};
///
/// use dynkv_net::certs::{CertificateAuthority, Validity};
/// use dynkv_net::{Class, Endpoint, Expect, Identity, Options, PeerName, Responder, Role};
/// # dynkv_net::slack::set_slack(Duration::from_secs(30));
/// use dynkv_proto::{Frame, Metrics};
///
/// let ca = CertificateAuthority::create("shop")?;
/// let identity = |name: &PeerName| -> Result<Identity, Box<dyn std::error::Error>> {
///     let issued = ca.issue(name, Validity::default())?;
///     Ok(Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)?)
/// };
///
/// let node = Endpoint::bind(
///     "127.0.0.1:0".parse()?,
///     identity(&PeerName::node("shop", "n1".parse()?)?)?,
///     Options::default(),
/// )?;
/// let echo = |_peer: &Arc<PeerName>, frame: Frame, responder: Responder| responder.send(frame);
/// let serving = tokio::spawn({
///     let node = node.clone();
///     async move { node.serve(Arc::new(echo)).await }
/// });
///
/// let client = Endpoint::client(identity(&PeerName::client("shop", "alice", Role::Reader)?)?, Options::default())?;
/// let connection = client.connect(node.local_addr(), Expect::Node("n1".parse()?)).await?;
/// let request = Frame::new(&Metrics { reserved: 0 }, bytes::Bytes::from_static(b"ping"));
/// let answer = connection.call(Class::Foreground, request, Duration::from_secs(1)).await?;
/// assert_eq!(&answer.body[..], b"ping");
///
/// client.close().await;
/// node.close().await;
/// serving.await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Endpoint(Arc<Inner>);

struct Inner {
    quinn: quinn::Endpoint,
    /// For new connections: see [`Endpoint::set_identity`].
    identity: Mutex<Identity>,
    /// The configuration of the server side, if the endpoint can serve.
    server: Option<Mutex<quinn::ServerConfig>>,
    options: Arc<Options>,
    /// For new connections: see [`Endpoint::set_keep_alive`].
    keep_alive: Mutex<Duration>,
    /// For new connections: see [`Endpoint::allow_direct`].
    allows_direct: AtomicBool,
    local_addr: SocketAddr,
    socket: Arc<ClosableSocket>,
    /// Closes with the endpoint. The running `serve` futures are inside.
    gate: Arc<Gate>,
    /// Shared by all connections that the endpoint serves.
    budget: Arc<ByteBudget>,
    wide_permits: Arc<Semaphore>,
    /// The founding that new connections are told.
    founding: Foundings,
    revocations: Arc<RevocationList>,
    names: Names,
}

impl Endpoint {
    /// Opens an endpoint at `addr` that can connect and serve. Port 0 chooses a free port.
    ///
    /// # Errors
    /// [`BindError`], for example if another process uses the port.
    pub fn bind(
        addr: SocketAddr,
        identity: Identity,
        options: Options,
    ) -> Result<Endpoint, BindError> {
        Endpoint::bind_wrapped(addr, identity, options, Box::new(|socket| socket))
    }

    /// Like [`bind`](Endpoint::bind), but sends and receives through the socket that `wrap` makes
    /// of the opened one. That socket may lose or delay datagrams, to try out bad networks.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn bind_wrapped(
        addr: SocketAddr,
        identity: Identity,
        options: Options,
        wrap: WrapSocket,
    ) -> Result<Endpoint, BindError> {
        if !identity.name().is_node() {
            return Err(BindError::NotANode { name: identity.name().clone() });
        }
        let socket = udp_socket(addr).map_err(|source| BindError::from_io(addr, source))?;
        let socket = wrap(to_async(socket, addr)?);
        Endpoint::new(socket, Arc::new(TokioRuntime), identity, options, true)
    }

    /// Opens an endpoint at a free port that can connect but not serve.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn client(identity: Identity, options: Options) -> Result<Endpoint, BindError> {
        // One socket for IPv6 and IPv4, or an IPv4 socket if the system has no IPv6.
        let (v6, v4) = (
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        );
        let (socket, addr) = match udp_socket(v6) {
            Ok(socket) => (socket, v6),
            Err(_) => (udp_socket(v4).map_err(|source| BindError::from_io(v4, source))?, v4),
        };
        let socket = to_async(socket, addr)?;
        Endpoint::new(socket, Arc::new(TokioRuntime), identity, options, false)
    }

    /// Creates an endpoint over an existing socket, for example of a simulated network. It can
    /// serve if the identity is a node's.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn with_socket(
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
        identity: Identity,
        options: Options,
    ) -> Result<Endpoint, BindError> {
        let serves = identity.name().is_node();
        Endpoint::new(socket, runtime, identity, options, serves)
    }

    fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
        identity: Identity,
        options: Options,
        serves: bool,
    ) -> Result<Endpoint, BindError> {
        if let Some(problem) = options.problem() {
            return Err(BindError::Options { problem });
        }
        let server = serves
            .then(|| -> Result<quinn::ServerConfig, BindError> {
                let mut server = quinn::ServerConfig::with_crypto(server_crypto(&identity)?);
                server.transport_config(options.server_transport(STREAM_WINDOW_BYTES));
                Ok(server)
            })
            .transpose()?;
        let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let socket = Arc::new(ClosableSocket::new(socket));
        let config = options.endpoint(serves.then_some(&identity));
        let serving = server.clone();
        let quinn =
            quinn::Endpoint::new_with_abstract_socket(config, serving, socket.clone(), runtime)
                .map_err(|source| BindError::from_io(unknown, source))?;
        let local_addr =
            quinn.local_addr().map_err(|source| BindError::from_io(unknown, source))?;
        let budget = ByteBudget::new(options.request_bytes_max);
        let (options, gate) = (Arc::new(options), Arc::default());
        Ok(Endpoint(Arc::new(Inner {
            quinn,
            identity: Mutex::new(identity),
            server: server.map(Mutex::new),
            wide_permits: wide::permits(&options),
            options,
            keep_alive: Mutex::default(),
            allows_direct: AtomicBool::new(false),
            local_addr,
            socket,
            gate,
            budget,
            founding: Foundings::default(),
            revocations: Arc::default(),
            names: Names::default(),
        })))
    }

    pub(crate) fn names(&self) -> &Names {
        &self.0.names
    }

    /// The address of the socket, with its actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr
    }

    /// The identity with which the endpoint connects and serves.
    pub fn identity(&self) -> Identity {
        self.0.identity.lock().clone()
    }

    /// Replaces the certificate, the key and the CA for all connections made from now on. Open
    /// connections stay, unless only a CA that is dropped has issued the peer's certificate.
    ///
    /// # Errors
    /// [`IdentityError::OtherName`] if the certificate contains another name than the current one,
    /// [`IdentityError::Tls`] if it cannot be used. The endpoint keeps its identity then.
    pub fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        let mut current = self.0.identity.lock();
        if identity.name() != current.name() {
            let (expected, found) = (current.name().to_string(), identity.name().to_string());
            return Err(IdentityError::OtherName { expected, found });
        }
        if let Some(server) = &self.0.server {
            let mut server = server.lock();
            server.crypto = server_crypto(&identity)
                .map_err(|error| IdentityError::Tls { reason: error.to_string() })?;
            self.0.quinn.set_server_config(Some(server.clone()));
        }
        self.0.revocations.renew(&current, &identity);
        *current = identity;
        Ok(())
    }

    /// Like [`set_identity`](Endpoint::set_identity), but an endpoint that does not serve may take
    /// any other name of its cluster.
    ///
    /// # Errors
    /// Like [`set_identity`](Endpoint::set_identity).
    pub fn set_client_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        if self.0.server.is_some() || identity.name().cluster() != self.identity().name().cluster()
        {
            return self.set_identity(identity);
        }
        let mut current = self.0.identity.lock();
        self.0.revocations.renew(&current, &identity);
        *current = identity;
        Ok(())
    }

    /// The revoked certificates. The endpoint has no connections with their holders.
    pub fn revocations(&self) -> &Arc<RevocationList> {
        &self.0.revocations
    }

    /// Tells all peers that connect from now on to which founding this node's cluster belongs; see
    /// [`Connection::founding`]. It cannot be changed again.
    pub fn set_founding(&self, founding: FoundingId) {
        self.set_foundings(founding, founding);
    }

    /// Like [`set_founding`](Endpoint::set_founding), but tells nodes another id than clients.
    pub fn set_foundings(&self, for_clients: FoundingId, for_nodes: FoundingId) {
        self.0.founding.for_clients.get_or_init(|| for_clients);
        self.0.founding.for_nodes.get_or_init(|| for_nodes);
    }

    /// Lets the connections that this endpoint opens from now on ping less often than
    /// [`keep_alive_ms`](Options::keep_alive_ms), but at least every 10 s. Their idle timeout grows
    /// by the same time.
    pub fn set_keep_alive(&self, interval: Duration) {
        *self.0.keep_alive.lock() = interval;
    }

    /// Lets the connections that this endpoint opens from now on pass their requests and answers in
    /// memory, if the node is in this process. That saves encryption and system calls.
    ///
    /// Such a connection has the same handshake, rights and limits as any other, and ends for the
    /// same reasons. A [wrapped](Endpoint::bind_wrapped) socket does not see its requests.
    pub fn allow_direct(&self) {
        self.0.allows_direct.store(true, Ordering::Relaxed);
    }

    /// The number of open connections, in both directions.
    pub fn open_connections(&self) -> usize {
        self.0.quinn.open_connections()
    }

    /// The memory in use for the requests and answers that the endpoint serves.
    pub fn request_bytes(&self) -> RequestBytes {
        let Inner { budget, options, .. } = &*self.0;
        let (used, refused) = (budget.used(), budget.refused());
        RequestBytes { used, max: options.request_bytes_max, refused }
    }

    /// Connects to the node at `addr`. Returns when both sides have accepted each other's
    /// certificates.
    ///
    /// # Errors
    /// [`ConnectError`], after [`connect_timeout_ms`](Options::connect_timeout_ms) at the latest.
    pub async fn connect(
        &self,
        addr: SocketAddr,
        expect: Expect,
    ) -> Result<Connection, ConnectError> {
        self.connect_with(addr, expect, None).await
    }

    /// Like [`connect`](Endpoint::connect), from one node to a [far](crate::FAR) one: each stream
    /// has a window of 2 MiB instead of 128 KiB.
    ///
    /// An endpoint has at most one such connection, opened or accepted, for each 12 MiB of
    /// [`request_bytes_max`](Options::request_bytes_max). Returns `None` if this endpoint has
    /// reached that limit, and an error if the peer has.
    pub async fn connect_wide(
        &self,
        addr: SocketAddr,
        expect: Expect,
    ) -> Option<Result<Connection, ConnectError>> {
        let permit = self.0.wide_permits.clone().try_acquire_owned().ok()?;
        Some(self.connect_with(addr, expect, Some(permit)).await)
    }

    async fn connect_with(
        &self,
        addr: SocketAddr,
        expect: Expect,
        wide_permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Connection, ConnectError> {
        let Inner { quinn, options, keep_alive, revocations, .. } = &*self.0;
        let options = &options.with_keep_alive(*keep_alive.lock());
        let verdict = Arc::new(OnceLock::new());
        let crypto = tls::client_config(&self.identity(), expect, verdict.clone())
            .map_err(|error| ConnectError::Tls { reason: error.to_string() })?;
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        match wide_permit {
            Some(_) => config
                .transport_config(options.client_transport(wide::WINDOW_BYTES))
                .initial_dst_cid_provider(Arc::new(wide::marked_id)),
            None => config.transport_config(options.client_transport(STREAM_WINDOW_BYTES)),
        };
        let attempt = async {
            // "dynkv" is a placeholder: the host name is neither sent nor checked.
            let connection = quinn.connect_with(config, addr, "dynkv")?.await?;
            let peer = peer_credential(&connection).map_err(AttemptError::Certificate)?;
            revocations.check(&peer).map_err(AttemptError::Certificate)?;
            let remote = canonical(connection.remote_address());
            let streams = Lane::ALL.map(|_| CallStream::new(remote, options));
            let allows_direct = self.0.allows_direct.load(Ordering::Relaxed);
            let _offer = allows_direct.then(|| Offer::new(&connection, &streams));
            let mut ends = [
                open_stream(&connection, Lane::Small, options).await?,
                open_stream(&connection, Lane::Background, options).await?,
                open_stream(&connection, Lane::Large, options).await?,
            ];
            // The node repeats the lane when it accepts a stream. Only this proves that it has
            // accepted our certificate: in TLS 1.3 the client's handshake is complete before the
            // server has checked that.
            let mut founding = None;
            for ((_, reader), lane) in ends.iter_mut().zip(Lane::ALL) {
                let head = reader.node_head().await?;
                if head.lane != lane {
                    return Err(AttemptError::Protocol(format!(
                        "it answered the {lane:?} stream as {:?}",
                        head.lane
                    )));
                }
                // The cluster may have been founded between the two answers.
                founding = founding.or(head.founding);
            }
            if let Some(permit) = wide_permit {
                wide::hold(permit, connection.clone());
            }
            let revocations = revocations.clone();
            Ok(Connection::start(connection, peer, revocations, founding, options, streams, ends))
        };
        match timeout(options.connect_timeout(), attempt).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(ConnectError::new(addr, error, verdict.get(), options)),
            Err(_) => {
                Err(ConnectError::Unreachable { addr, timeout_ms: options.connect_timeout_ms })
            }
        }
    }

    /// Accepts connections and passes their requests to `handler`, until the endpoint is
    /// [closed](Endpoint::close).
    ///
    /// If you drop the future, the connections that it has accepted close. A client's endpoint
    /// accepts no connections.
    pub async fn serve(&self, handler: Arc<dyn Handler>) {
        let _serving = self.0.gate.enter();
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                // In a fixed order, so that simulations are deterministic.
                biased;
                () = self.0.gate.closed() => break,
                Some(_) = connections.join_next() => {}
                incoming = self.0.quinn.accept() => {
                    let Some(incoming) = incoming else { break };
                    if connections.len() >= self.0.options.connections_max {
                        tracing::warn!(remote = %incoming.remote_address(), "connection refused: connections_max reached");
                        incoming.refuse();
                        continue;
                    }
                    // Once half of the connections are in use, new peers must prove that their
                    // address is real. Forged addresses cannot use up the other half.
                    let is_half_full = connections.len() >= self.0.options.connections_max / 2;
                    if is_half_full && incoming.may_retry() {
                        // Cannot fail after `may_retry`.
                        let _ = incoming.retry();
                        continue;
                    }
                    connections.spawn(accept(incoming, handler.clone(), self.clone()));
                }
            }
        }
        while connections.join_next().await.is_some() {}
    }

    /// Closes the endpoint and all its connections.
    ///
    /// Accepts no further requests, but waits at most
    /// [`drain_timeout_ms`](Options::drain_timeout_ms) for the answers to earlier ones. The port
    /// is free when this returns.
    pub async fn close(&self) {
        let Inner { quinn, options, socket, gate, .. } = &*self.0;
        gate.close();
        // After the timeout, unanswered requests fail on the caller's side.
        let _ = timeout(options.drain_timeout(), gate.empty()).await;
        quinn.close(close_code::DONE, b"shutting down");
        let _ = timeout(options.drain_timeout(), quinn.wait_idle()).await;
        socket.close();
    }
}

/// The use of [`Options::request_bytes_max`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestBytes {
    /// The bytes in use now.
    pub used: usize,
    /// The limit.
    pub max: usize,
    /// The number of requests and answers refused so far because of the limit.
    pub refused: u64,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("identity", &self.identity())
            .field("local_addr", &self.0.local_addr)
            .finish_non_exhaustive()
    }
}

/// Why an endpoint could not be opened.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BindError {
    /// Another process uses the port.
    #[error("UDP port {} at {} is in use by another process: stop it or choose another port", .addr.port(), .addr.ip())]
    PortInUse {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// The address does not belong to this machine.
    #[error("{} is not an address of this machine: use one of its addresses, or 0.0.0.0 for all", .addr.ip())]
    NotOurAddress {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// The process may not use the port. Ports below 1024 need a privilege.
    #[error("no permission to use UDP port {}: choose a port above 1023, or give the process the right", .addr.port())]
    Permission {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// Another error of the operating system.
    #[error("cannot open a UDP socket at {addr} ({source}): check the machine's network")]
    Io {
        /// The address asked for.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The certificate is a client's, which cannot serve.
    #[error("{name} cannot serve: use a certificate issued for a node")]
    NotANode {
        /// The name in the certificate.
        name: PeerName,
    },
    /// An option is out of range.
    #[error("{problem}: correct the options")]
    Options {
        /// The option and its range.
        problem: &'static str,
    },
    /// The identity cannot be used for TLS.
    #[error("cannot set up TLS ({reason}): issue a new certificate")]
    Tls {
        /// The error of the TLS library.
        reason: String,
    },
    /// The function was called outside a tokio runtime.
    #[error("an endpoint needs a tokio runtime: create it inside one")]
    NoRuntime,
}

impl BindError {
    fn from_io(addr: SocketAddr, source: io::Error) -> BindError {
        match source.kind() {
            io::ErrorKind::AddrInUse => BindError::PortInUse { addr },
            io::ErrorKind::AddrNotAvailable => BindError::NotOurAddress { addr },
            io::ErrorKind::PermissionDenied => BindError::Permission { addr },
            _ => BindError::Io { addr, source },
        }
    }
}

/// The TLS configuration of the server side.
fn server_crypto(identity: &Identity) -> Result<Arc<QuicServerConfig>, BindError> {
    let crypto = tls::server_config(identity);
    crypto.map(Arc::new).map_err(|error| BindError::Tls { reason: error.to_string() })
}

fn udp_socket(addr: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // The system may refuse. Smaller buffers only mean more retransmissions.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

/// Registers the socket, which is bound to `addr`, with the current runtime.
fn to_async(
    socket: std::net::UdpSocket,
    addr: SocketAddr,
) -> Result<Arc<dyn AsyncUdpSocket>, BindError> {
    if tokio::runtime::Handle::try_current().is_err() {
        return Err(BindError::NoRuntime);
    }
    TokioRuntime.wrap_udp_socket(socket).map_err(|source| BindError::from_io(addr, source))
}

fn peer_credential(connection: &quinn::Connection) -> Result<Credential, CertificateError> {
    let chain = connection
        .peer_identity()
        .and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
    Credential::read(&chain.unwrap_or_default())
}

async fn open_stream(
    connection: &quinn::Connection,
    lane: Lane,
    options: &Options,
) -> Result<(quinn::SendStream, FrameReader), AttemptError> {
    let (mut send, recv) = connection.open_bi().await?;
    send.set_priority(lane.priority())?;
    send.write_all(&[lane.byte()]).await?;
    Ok((send, FrameReader::new(recv, options.frame_bytes_max)))
}

/// The founding that new connections are told, by the kind of their peer.
#[derive(Clone, Debug, Default)]
struct Foundings {
    for_clients: Arc<OnceLock<FoundingId>>,
    for_nodes: Arc<OnceLock<FoundingId>>,
}

async fn accept(incoming: Incoming, handler: Arc<dyn Handler>, endpoint: Endpoint) {
    let Inner { options, gate, budget, founding, revocations, server, wide_permits, .. } =
        &*endpoint.0;
    let remote = canonical(incoming.remote_address());
    let is_wide = wide::is_marked(&incoming);
    let connecting = match server {
        Some(server) if is_wide => {
            let mut server = server.lock().clone();
            server.transport_config(options.server_transport(wide::WINDOW_BYTES));
            incoming.accept_with(Arc::new(server))
        }
        _ => incoming.accept(),
    };
    let accepted = timeout(options.connect_timeout(), async { connecting?.await }).await;
    let connection = match accepted {
        Ok(Ok(connection)) => connection,
        // Our refusal is worth a warning, unlike a peer that disconnects.
        Ok(Err(error @ quinn::ConnectionError::TransportError(_))) => {
            return tracing::warn!(%remote, %error, "connection refused");
        }
        Ok(Err(error)) => return tracing::debug!(%remote, %error, "the peer ended the handshake"),
        Err(_) => return tracing::debug!(%remote, "the handshake was not finished in time"),
    };
    if let Some(theirs) = versions::foreign_protocol(&connection) {
        return versions::refuse(&connection, &theirs);
    }
    let credential = match peer_credential(&connection) {
        Ok(credential) => Arc::new(credential),
        // Not reached, because the handshake has already checked the name.
        Err(error) => return connection.close(close_code::INTERNAL, error.to_string().as_bytes()),
    };
    if let Err(error) = revocations.check(&credential) {
        tracing::warn!(%remote, %credential, %error, "connection refused");
        return close_for(&connection, &error);
    }
    let peer = credential.name().clone();
    let permit = (is_wide && peer.is_node()).then(|| wide_permits.try_acquire().ok()).flatten();
    if is_wide && permit.is_none() {
        return connection.close(close_code::DONE, b"no room for a wide connection of this peer");
    }
    let founding = if peer.is_node() { &founding.for_nodes } else { &founding.for_clients };
    let service = Service {
        // A node's gateway connects with the certificate of that node.
        waits: !peer.is_node() || *peer == *endpoint.identity().name(),
        peer,
        credential,
        revocations: revocations.clone(),
        handler,
        options: options.clone(),
        budget: budget.clone(),
        founding: founding.clone(),
    };
    serve_connection(connection, service, gate.clone()).await;
}
