//! Requests and answers over QUIC between the nodes and clients of a dynkv cluster.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::{sync::Arc, time::Duration};
//!
//! use dynkv_net::certs::{CertificateAuthority, Validity};
//! use dynkv_net::{Class, Endpoint, Expect, Identity, Options, PeerName, Responder, Role};
//! # dynkv_net::slack::set_slack(Duration::from_secs(30));
//! use dynkv_proto::{Frame, Metrics, MetricsReply};
//!
//! // The cluster's CA issues a certificate for each node and client. No others can connect.
//! let ca = CertificateAuthority::create("shop")?;
//! let issued = ca.issue(&PeerName::node("shop", "n1".parse()?)?, Validity::default())?;
//! let n1 = Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)?;
//! let issued = ca.issue(&PeerName::client("shop", "alice", Role::Reader)?, Validity::default())?;
//! let alice = Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)?;
//!
//! let node = Endpoint::bind("127.0.0.1:0".parse()?, n1, Options::default())?;
//! let addr = node.local_addr();
//! let handler = |peer: &Arc<PeerName>, _request: Frame, responder: Responder| {
//!     responder.send(Frame::new(&MetricsReply { text: format!("hello {peer}") }, bytes::Bytes::new()));
//! };
//! tokio::spawn(async move { node.serve(Arc::new(handler)).await });
//!
//! let client = Endpoint::client(alice, Options::default())?;
//! let connection = client.connect(addr, Expect::Node("n1".parse()?)).await?;
//! let request = Frame::new(&Metrics { reserved: 0 }, bytes::Bytes::new());
//! let answer = connection.call(Class::Foreground, request, Duration::from_secs(1)).await?;
//! assert_eq!(answer.message::<MetricsReply>()?.text, "hello dynkv://shop/client/alice?role=reader");
//! # Ok(())
//! # }
//! ```
//!
//! - [`certs`] creates the cluster's CA and issues certificates. Each contains a [`PeerName`]. An
//!   [`Identity`] is a certificate with its key.
//! - An [`Endpoint`] is a UDP socket with an identity. It [connects](Endpoint::connect) to nodes
//!   and [serves](Endpoint::serve) connections.
//! - A [`Connection`] sends [requests](Connection::call). A [`Handler`] receives them and answers
//!   with [`Responder`]s.
//!
//! # How it works
//!
//! A connection has three long-lived streams: for small foreground requests, for large ones, and
//! for background requests. So a large value never delays a small request. The requests of a stream
//! are told apart by their ids. All queued requests go out in one write, because sending
//! a datagram costs much more than sending a byte. One stream per request would need up to twice
//! the CPU time.
//!
//! Both sides present a certificate of the cluster's CA, over TLS 1.3 with the ALPN `dynkv/1`. The
//! name in the certificate counts, not the host name or address, because nodes can move. The
//! connecting side checks that it has reached the right node. The serving side passes the verified
//! [`PeerName`] to the handler, which decides what its role allows.
//!
//! Sessions are not resumed, and there is no 0-RTT data. Resumption skips the certificate, so an
//! expired one would still be accepted, and 0-RTT data can be replayed. A connection ends when the
//! peer's certificate expires, or appears in the endpoint's [`RevocationList`].
//!
//! If both ends of a connection are in one process, its requests and answers can be passed in
//! memory: see [`Endpoint::allow_direct`].
//!
//! # After an error
//!
//! [`CallError::is_not_sent`] tells whether a request was not sent, or whether the node may have
//! acted on it. A request counts as sent from the moment it is passed to QUIC.
//!
//! A silent peer is noticed after [`idle_timeout_ms`](Options::idle_timeout_ms), and with a
//! [`LivenessWatch`] much sooner. Connections to a node that has restarted end at once. Connecting
//! takes at most [`connect_timeout_ms`](Options::connect_timeout_ms). An endpoint with many idle
//! connections can ping them less often, with [`Endpoint::set_keep_alive`].
//!
//! # Limits
//!
//! The length of frames and the numbers of requests, queued bytes and connections have limits; see
//! [`Options`]. One limit holds for the bytes of all requests and answers together: a longer
//! request is refused as soon as its length is known, and its bytes are discarded. A buffer grows
//! with the bytes that arrive, not with the length that a frame declares. A node reads no further
//! requests from a peer that does not read its answers. It closes connections on which it receives
//! invalid frames.
//!
//! A received frame shares its memory with other frames that arrived with it. Copy data that you
//! keep for long.
//!
//! # What this crate does not do
//!
//! It does not interpret requests, retry them, choose between nodes, or pool connections.

mod budget;
mod call_error;
mod call_stream;
mod calls;
pub mod certs;
mod closable_socket;
mod connect;
mod connection;
mod credential;
mod direct;
mod endpoint;
mod expiring;
mod failure;
mod gate;
pub mod https;
mod identity;
mod name;
mod names;
mod options;
mod resolve;
mod right;
mod route;
mod serve;
#[doc(hidden)]
pub mod silence;
#[doc(hidden)]
pub mod slack;
mod tls;
mod verify;
mod versions;
mod watch;
mod wide;
mod wire;

pub use call_error::CallError;
pub use calls::probe;
pub use connect::{ConnectError, Refusal};
pub use connection::{Connection, FAR};
pub use credential::{Credential, RevocationList};
pub use endpoint::{BindError, Endpoint, RequestBytes};
pub use expiring::ExpiringList;
pub use identity::{Identity, IdentityError};
pub use name::{NameError, PeerName, Role};
pub use options::Options;
pub use right::{Forbidden, Right};
pub use serve::{Handler, Responder};
#[doc(inline)]
pub use silence::Liveness;
pub use verify::{CertificateError, Expect};
pub use watch::LivenessWatch;
pub use wire::Class;

/// The target of the log lines that say which credential has made an administrative change.
pub const AUDIT_TARGET: &str = "dynkv_audit";

/// The traits of quinn that a simulated network implements for [`Endpoint::with_socket`], and a
/// faulty one for [`Endpoint::bind_wrapped`].
pub mod socket {
    pub use crate::endpoint::WrapSocket;
    pub use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
    pub use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
