//! TLS for HTTPS listeners, with the certificates of the cluster.
//!
//! Unlike nodes, the clients of such a listener need no certificate: they may have a token instead.
//! A certificate that they do present must be one of the cluster.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use data_encoding::BASE64URL_NOPAD;
use rustls::ServerConnection;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;

pub use rustls::ServerConfig;

use crate::credential::Credential;
use crate::identity::{Identity, IdentityError, certificates};
use crate::name::PeerName;
use crate::verify::{CertificateError, PeerVerifier, certificate_error, tidy_pem};

/// The longest token. Those for sixteen buckets with long names have half of it.
const TOKEN_BYTES_MAX: usize = 8 * 1024;

/// The TLS configuration of a listener of the cluster that `identity` belongs to.
///
/// The listener presents the certificate of `identity`, or another one: `certificate` and its
/// private key, both in PEM.
///
/// # Errors
/// [`IdentityError`] if the other certificate or its key cannot be used.
pub fn server_config(
    identity: &Identity,
    certificate: Option<(&str, &str)>,
) -> Result<Arc<ServerConfig>, IdentityError> {
    let provider = identity.provider().clone();
    let unusable = |what| move |error: String| IdentityError::Read { what, reason: error };
    let key = match certificate {
        None => identity.key().clone(),
        Some((cert_pem, key_pem)) => {
            let chain = certificates("HTTPS certificate", cert_pem)?;
            let key = PrivateKeyDer::from_pem_slice(tidy_pem(key_pem).as_bytes())
                .map_err(|error| unusable("key of the HTTPS certificate")(error.to_string()))?;
            let key = CertifiedKey::from_der(chain, key, &provider)
                .map_err(|error| unusable("key of the HTTPS certificate")(error.to_string()))?;
            Arc::new(key)
        }
    };
    let chain = chain_verifier(identity)?;
    let verifier = PeerVerifier { cluster: identity.name().cluster().to_owned(), chain };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable("certificate")(error.to_string()))?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would skip the certificate, so that an expired one would still be accepted.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn chain_verifier(identity: &Identity) -> Result<Arc<dyn ClientCertVerifier>, IdentityError> {
    let (roots, provider) = (identity.roots().clone(), identity.provider().clone());
    WebPkiClientVerifier::builder_with_provider(roots, provider)
        .allow_unauthenticated()
        .build()
        .map_err(|error| IdentityError::Read { what: "CA certificate", reason: error.to_string() })
}

/// Verifies tokens of one cluster, without asking any node. See
/// [`CertificateAuthority::token`](crate::certs::CertificateAuthority::token).
pub struct TokenVerifier {
    cluster: String,
    chain: Arc<dyn ClientCertVerifier>,
}

impl fmt::Debug for TokenVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenVerifier").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl TokenVerifier {
    /// Creates a verifier for the cluster that `identity` belongs to.
    ///
    /// # Errors
    /// [`IdentityError`] if the certificate of the CA cannot be used.
    pub fn new(identity: &Identity) -> Result<TokenVerifier, IdentityError> {
        let cluster = identity.name().cluster().to_owned();
        Ok(TokenVerifier { cluster, chain: chain_verifier(identity)? })
    }

    /// Verifies a token. Returns the name of the client, and when the token expires.
    ///
    /// # Errors
    /// [`CertificateError`] if it is expired, damaged, of another cluster, or no token.
    pub fn verify(&self, token: &str) -> Result<(PeerName, SystemTime), CertificateError> {
        let token = self.credential(token)?;
        Ok((PeerName::clone(token.name()), token.not_after()))
    }

    /// Like [`verify`](TokenVerifier::verify), but returns all that a
    /// [`RevocationList`](crate::RevocationList) needs.
    ///
    /// # Errors
    /// Like [`verify`](TokenVerifier::verify).
    pub fn credential(&self, token: &str) -> Result<Credential, CertificateError> {
        let unreadable = |reason: &str| CertificateError::Unreadable { reason: reason.to_owned() };
        if token.len() > TOKEN_BYTES_MAX {
            return Err(unreadable("it is too long for a token"));
        }
        let altered = || unreadable("it is not the text that `dyn cert token` printed");
        let der = BASE64URL_NOPAD.decode(token.trim().as_bytes()).map_err(|_| altered())?;
        let certificate = CertificateDer::from(der);
        let chain = self.chain.verify_client_cert(&certificate, &[], UnixTime::now());
        chain.map_err(|error| match certificate_error(&error) {
            CertificateError::Unreadable { .. } => altered(),
            other => other,
        })?;
        let token = Credential::read(&[certificate])?;
        if !token.is_token() {
            return Err(CertificateError::NotAToken);
        }
        let name = token.name();
        if name.cluster() != self.cluster {
            let (expected, found) = (self.cluster.clone(), name.cluster().to_owned());
            return Err(CertificateError::OtherCluster { expected, found });
        }
        Ok(token)
    }
}

/// The name in the certificate that a client has presented. `None` if it has presented none.
pub fn client_name(connection: &ServerConnection) -> Option<PeerName> {
    client_credential(connection).map(|certificate| PeerName::clone(certificate.name()))
}

/// The certificate that a client has presented. `None` if it has presented none.
pub fn client_credential(connection: &ServerConnection) -> Option<Credential> {
    // The handshake has verified the certificate and its name.
    Credential::read(connection.peer_certificates()?).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::certs::{CertificateAuthority, Validity};
    use crate::name::Role;

    #[test]
    fn only_valid_tokens_are_accepted() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let name = PeerName::client("c1", "till", Role::Writer).unwrap();
        let name = name.limited_to(["carts"]).unwrap();
        let issued = ca.issue(&name, Validity::default()).unwrap();
        let identity =
            Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
        let verifier = TokenVerifier::new(&identity).unwrap();

        let token = ca.token(&name, Validity::days(1)).unwrap();
        assert_eq!(verifier.verify(&token).unwrap().0, name);
        assert!(token.len() < 1000, "{}", token.len());

        // A certificate is shown to every peer, so it must not be a token.
        let certificate = CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap();
        let shown = BASE64URL_NOPAD.encode(&certificate);
        assert_eq!(verifier.verify(&shown), Err(CertificateError::NotAToken));

        let now = SystemTime::now();
        let past = Validity::between(now - Duration::from_secs(60), now - Duration::from_secs(9));
        let expired = verifier.verify(&ca.token(&name, past).unwrap());
        assert!(matches!(expired, Err(CertificateError::Expired { .. })), "{expired:?}");
        let foreign = CertificateAuthority::create("c1").unwrap();
        let foreign = verifier.verify(&foreign.token(&name, Validity::default()).unwrap());
        assert_eq!(foreign, Err(CertificateError::Foreign));

        for at in (0..token.len()).step_by(7) {
            let mut altered = token.clone().into_bytes();
            altered[at] = if altered[at] == b'A' { b'B' } else { b'A' };
            let altered = String::from_utf8(altered).unwrap();
            assert!(verifier.verify(&altered).is_err(), "character {at} does not matter");
        }
        for text in ["", "A", "é", &"A".repeat(9000)] {
            assert!(verifier.verify(text).is_err(), "{text}");
        }
        let node = PeerName::node("c1", "n1".parse().unwrap()).unwrap();
        assert!(ca.token(&node, Validity::default()).is_err());
    }

    #[test]
    fn certificates_name_hosts() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let name = PeerName::client("c1", "gateway", Role::Writer).unwrap();
        let hosts = ["db-1.example.com", "10.0.0.1", "::1"].map(str::to_owned);
        let issued = ca.issue_for(&name, &hosts, Validity::default()).unwrap();
        let identity =
            Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
        assert!(server_config(&identity, None).is_ok());
        for host in ["", "a b", "http://x", "x:1"] {
            let refused = ca.issue_for(&name, &[host.to_owned()], Validity::default());
            assert!(refused.is_err(), "{host}");
        }
    }
}
