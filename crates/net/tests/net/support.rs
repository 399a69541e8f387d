//! Helpers for tests: certificates, nodes that run until they are dropped, and plain quinn peers.

#![expect(deprecated, reason = "the builders of rustls select ring, like the product")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::certs::{CertificateAuthority, Issued, Validity};
use dynkv_net::{
    Connection, Endpoint, Expect, Handler, Identity, Options, PeerName, Responder, Role,
};
use dynkv_proto::{Failure, Frame, Metrics};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

pub(crate) const CLUSTER: &str = "c1";
/// A timeout that expires only if there is a bug.
pub(crate) const LONG: Duration = Duration::from_secs(20);

pub(crate) fn node_name(id: &str) -> PeerName {
    PeerName::node(CLUSTER, id.parse().unwrap()).unwrap()
}

pub(crate) fn client_name(role: Role) -> PeerName {
    PeerName::client(CLUSTER, "tester", role).unwrap()
}

pub(crate) struct Cluster {
    pub(crate) ca: CertificateAuthority,
}

impl Cluster {
    /// A cluster for real sockets. It advances the paused clock of the test.
    pub(crate) fn new() -> Cluster {
        tokio::spawn(tick());
        Cluster::without_ticks()
    }

    /// A cluster for the real clock, or for a simulated network, where the clock may jump.
    pub(crate) fn without_ticks() -> Cluster {
        Cluster { ca: CertificateAuthority::create(CLUSTER).unwrap() }
    }

    /// A cluster whose handshakes have the same lengths in each run.
    pub(crate) fn with_ed25519() -> Cluster {
        Cluster { ca: CertificateAuthority::create_ed25519(CLUSTER).unwrap() }
    }

    pub(crate) fn issue(&self, name: &PeerName) -> Issued {
        self.ca.issue(name, Validity::default()).unwrap()
    }

    pub(crate) fn identity(&self, name: &PeerName) -> Identity {
        self.identity_of(&self.issue(name))
    }

    pub(crate) fn identity_of(&self, issued: &Issued) -> Identity {
        Identity::from_pem(self.ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap()
    }

    /// Issues a certificate that [`CertificateAuthority::issue`] would refuse.
    pub(crate) fn forge(&self, uris: &[&str], purposes: &[ExtendedKeyUsagePurpose]) -> Issued {
        let issuer = Issuer::from_ca_cert_pem(
            self.ca.cert_pem(),
            KeyPair::from_pem(&self.ca.key_pem()).unwrap(),
        )
        .unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names =
            uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())).collect();
        params.extended_key_usages = purposes.to_vec();
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &issuer).unwrap();
        Issued { cert_pem: cert.pem(), key_pem: key.serialize_pem() }
    }

    pub(crate) fn node(&self, id: &str, options: Options, handler: impl Handler) -> Node {
        let endpoint = Endpoint::bind(
            SocketAddr::from(([127, 0, 0, 1], 0)),
            self.identity(&node_name(id)),
            options,
        )
        .unwrap();
        Node::serving(endpoint, handler)
    }

    pub(crate) fn client(&self, options: Options) -> Endpoint {
        Endpoint::client(self.identity(&client_name(Role::Writer)), options).unwrap()
    }

    /// Starts a node with this handler and connects a client to it, both with default options.
    pub(crate) async fn pair(&self, handler: impl Handler) -> (Node, Endpoint, Connection) {
        let node = self.node("n1", Options::default(), handler);
        let client = self.client(Options::default());
        let connection =
            client.connect(node.addr(), Expect::Node("n1".parse().unwrap())).await.unwrap();
        (node, client, connection)
    }
}

/// Advances the paused clock of a test by a millisecond at a time, between the turns of its tasks.
///
/// A long computation or a wait for a processor then counts as one millisecond, and the clock never
/// runs ahead of the real one. Without this task, tokio would jump to the next timer while a
/// datagram is on its way. It does not do so while a blocking task runs.
async fn tick() {
    const TICK: Duration = Duration::from_millis(1);
    while tokio::task::spawn_blocking(|| std::thread::sleep(TICK)).await.is_ok() {
        tokio::time::advance(TICK).await;
    }
}

/// A serving endpoint.
pub(crate) struct Node {
    pub(crate) endpoint: Endpoint,
    pub(crate) serving: tokio::task::JoinHandle<()>,
}

impl Node {
    pub(crate) fn serving(endpoint: Endpoint, handler: impl Handler) -> Node {
        let serving = tokio::spawn({
            let endpoint = endpoint.clone();
            async move { endpoint.serve(Arc::new(handler)).await }
        });
        Node { endpoint, serving }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

pub(crate) fn echo(_peer: &Arc<PeerName>, frame: Frame, responder: Responder) {
    responder.send(frame);
}

pub(crate) fn request(body: impl Into<Bytes>) -> Frame {
    Frame::new(&Metrics { reserved: 0 }, body.into())
}

pub(crate) fn failure(frame: &Frame) -> Failure {
    frame.message().unwrap()
}

/// A handler that passes all requests to the test.
pub(crate) fn to_test() -> (impl Handler, tokio::sync::mpsc::UnboundedReceiver<(Frame, Responder)>)
{
    let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |_: &Arc<PeerName>, frame: Frame, responder: Responder| {
        // Fails if the test has dropped the receiver.
        let _ = sender.send((frame, responder));
    };
    (handler, receiver)
}

/// A verifier that accepts any node.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        rustls::ClientConfig::builder()
            .crypto_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn pem(issued: &Issued) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let chain = vec![CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap()];
    (chain, PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap())
}

/// Connects with plain quinn, with this certificate or none. Accepts any node.
pub(crate) async fn raw_connect(
    addr: SocketAddr,
    issued: Option<&Issued>,
    alpn: &[u8],
) -> Result<(quinn::Endpoint, quinn::Connection), quinn::ConnectionError> {
    let builder = rustls::ClientConfig::builder()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer));
    let mut config = match issued {
        Some(issued) => {
            let (chain, key) = pem(issued);
            builder.with_client_auth_cert(chain, key).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()));
    let endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let connection = endpoint.connect_with(config, addr, "any").unwrap().await?;
    Ok((endpoint, connection))
}

/// Starts a plain quinn server with this certificate. It requests no certificate from its clients.
pub(crate) fn raw_server(issued: &Issued, alpn: &[u8]) -> quinn::Endpoint {
    let (chain, key) = pem(issued);
    let mut config =
        rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![alpn.to_vec()];
    let config =
        quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(config).unwrap()));
    quinn::Endpoint::server(config, SocketAddr::from(([127, 0, 0, 1], 0))).unwrap()
}
