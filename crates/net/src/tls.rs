//! The TLS configurations of both sides.

use std::sync::{Arc, OnceLock};

use dynkv_proto::ALPN;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;

use crate::identity::Identity;
use crate::verify::{CertificateError, Expect, NodeVerifier, PeerVerifier};

/// The configuration of the server side.
///
/// Neither side resumes sessions: a resumed handshake skips the certificate, so an expired one
/// would still be accepted. Resumption would save little, because connections live long.
pub(crate) fn server_config(identity: &Identity) -> Result<QuicServerConfig, rustls::Error> {
    let provider = identity.provider().clone();
    let chain =
        WebPkiClientVerifier::builder_with_provider(identity.roots().clone(), provider.clone())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
    let verifier = PeerVerifier { cluster: identity.name().cluster().to_owned(), chain };
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key().clone())));
    config.alpn_protocols = crate::versions::handshake_protocols();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    QuicServerConfig::try_from(config).map_err(|error| rustls::Error::General(error.to_string()))
}

/// The configuration of one attempt to connect. If the node's certificate is refused, `verdict`
/// receives the reason.
pub(crate) fn client_config(
    identity: &Identity,
    expect: Expect,
    verdict: Arc<OnceLock<CertificateError>>,
) -> Result<QuicClientConfig, rustls::Error> {
    let provider = identity.provider().clone();
    let verifier = NodeVerifier {
        cluster: identity.name().cluster().to_owned(),
        expect,
        roots: identity.roots().clone(),
        provider: provider.clone(),
        verdict,
    };
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key().clone())));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    QuicClientConfig::try_from(config).map_err(|error| rustls::Error::General(error.to_string()))
}
