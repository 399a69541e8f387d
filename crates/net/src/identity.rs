//! An identity: a certificate, its private key, and the CA that peers must have.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use ring::hmac;
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use thiserror::Error;

use crate::credential::Credential;
use crate::name::PeerName;
use crate::verify::{CertificateError, certificate_error, expiry, read_name, tidy_pem};

/// A certificate with its private key, and the certificate of the cluster's CA.
///
/// An endpoint needs it to prove its own name and to verify its peers. Clones share the data.
/// `Debug` does not show the key.
///
/// ```
/// use dynkv_net::certs::{CertificateAuthority, Validity};
/// use dynkv_net::{Identity, PeerName, Role};
///
/// let ca = CertificateAuthority::create("shop")?;
/// let issued = ca.issue(&PeerName::client("shop", "alice", Role::Writer)?, Validity::default())?;
/// let identity = Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)?;
/// assert_eq!(identity.name().to_string(), "dynkv://shop/client/alice?role=writer");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Identity(Arc<Inner>);

struct Inner {
    credential: Credential,
    ca_not_after: SystemTime,
    key: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    /// Derived from the private key: as secret, and the same after a restart.
    secret: hmac::Key,
}

impl Identity {
    /// Reads and checks an identity from three PEM texts.
    ///
    /// - `ca_pem`: the certificate of the cluster's CA. While a CA is being replaced, the
    ///   certificates of the old and the new one.
    /// - `cert_pem`: the certificate of this node or client, with its chain if it has one.
    /// - `key_pem`: the private key of that certificate.
    ///
    /// # Errors
    /// [`IdentityError`] if a text cannot be read, if the certificate is expired or not issued by
    /// the CA, or if the key does not fit.
    pub fn from_pem(
        ca_pem: &str,
        cert_pem: &str,
        key_pem: &str,
    ) -> Result<Identity, IdentityError> {
        let chain = certificates("certificate", cert_pem)?;
        let key =
            PrivateKeyDer::from_pem_slice(tidy_pem(key_pem).as_bytes()).map_err(unreadable_key)?;
        Identity::new(ca_pem, chain, key)
    }

    /// Reads the identities of several nodes that run in one process: their certificates in one
    /// text, and their private keys in the same order in the other. With a single key, this is
    /// [`from_pem`](Identity::from_pem).
    ///
    /// # Errors
    /// [`IdentityError`], also if there are more certificates than keys or fewer.
    pub fn all_from_pem(
        ca_pem: &str,
        cert_pem: &str,
        key_pem: &str,
    ) -> Result<Vec<Identity>, IdentityError> {
        let keys = PrivateKeyDer::pem_slice_iter(tidy_pem(key_pem).as_bytes())
            .collect::<Result<Vec<_>, _>>();
        let keys = keys.map_err(unreadable_key)?;
        if keys.len() < 2 {
            return Ok(vec![Identity::from_pem(ca_pem, cert_pem, key_pem)?]);
        }
        let leaves = certificates("certificate", cert_pem)?;
        if leaves.len() != keys.len() {
            let reason = format!("it has {} certificates for {} keys", leaves.len(), keys.len());
            return Err(IdentityError::Read { what: "certificate", reason });
        }
        let each = leaves.into_iter().zip(keys);
        each.map(|(leaf, key)| Identity::new(ca_pem, vec![leaf], key)).collect()
    }

    fn new(
        ca_pem: &str,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Identity, IdentityError> {
        let provider = Arc::new(provider());
        let authorities = certificates("CA certificate", ca_pem)?;
        let roots = trust(&authorities)?;
        let secret = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
        let credential = check(&chain, &roots, &provider)?;
        let name = &**credential.name();
        let mut ca_not_after = SystemTime::UNIX_EPOCH;
        for authority in &authorities {
            // While the CA is being replaced, only one of the two has issued the certificate.
            let alone = trust(std::slice::from_ref(authority))?;
            if check(&chain, &alone, &provider).is_ok() {
                ca_not_after = ca_not_after.max(expiry(authority)?);
            }
        }
        let key = CertifiedKey::from_der(chain, key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => IdentityError::KeyMismatch { name: name.clone() },
            other => IdentityError::Read { what: "private key", reason: other.to_string() },
        })?;
        let key = Arc::new(key);
        Ok(Identity(Arc::new(Inner { credential, ca_not_after, key, roots, provider, secret })))
    }

    /// The name in the certificate.
    pub fn name(&self) -> &PeerName {
        self.0.credential.name()
    }

    /// The public facts of the certificate.
    pub fn credential(&self) -> &Credential {
        &self.0.credential
    }

    /// When the certificate expires. After that, connections from and to its holder end.
    pub fn not_after(&self) -> SystemTime {
        self.0.credential.not_after()
    }

    /// When the certificate of the CA that issued the certificate expires. Peers do not check this:
    /// it is a reminder to replace the CA.
    pub fn ca_not_after(&self) -> SystemTime {
        self.0.ca_not_after
    }

    /// Whether both trust at least one same CA, as in each round of the replacement of a CA.
    pub fn shares_ca_with(&self, other: &Identity) -> bool {
        self.0.roots.roots.iter().any(|root| other.0.roots.roots.contains(root))
    }

    pub(crate) fn has_all_cas_of(&self, other: &Identity) -> bool {
        other.0.roots.roots.iter().all(|root| self.0.roots.roots.contains(root))
    }

    /// Verifies that one of its CAs has issued the chain of a peer.
    pub(crate) fn verify(&self, chain: &[CertificateDer<'static>]) -> Result<(), CertificateError> {
        verify(chain, self.roots(), self.provider())
    }

    /// The names and addresses for which HTTPS clients accept the certificate.
    pub fn hosts(&self) -> Vec<String> {
        self.key().cert.first().and_then(|der| crate::certs::hosts_in(der).ok()).unwrap_or_default()
    }

    pub(crate) fn key(&self) -> &Arc<CertifiedKey> {
        &self.0.key
    }

    /// A secret for `purpose`, which a later process with the same private key derives again.
    pub(crate) fn derive_secret(&self, purpose: &str) -> hmac::Tag {
        hmac::sign(&self.0.secret, purpose.as_bytes())
    }

    pub(crate) fn roots(&self) -> &Arc<RootCertStore> {
        &self.0.roots
    }

    pub(crate) fn provider(&self) -> &Arc<CryptoProvider> {
        &self.0.provider
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("name", self.name())
            .field("not_after", &self.not_after())
            .finish_non_exhaustive()
    }
}

/// Why an identity cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A text is not the expected PEM.
    #[error(
        "the {what} cannot be read ({reason}): use the PEM file that was written when it was issued"
    )]
    Read {
        /// `CA certificate`, `certificate` or `private key`.
        what: &'static str,
        /// The error of the parser.
        reason: String,
    },
    /// All peers would refuse the certificate.
    #[error("this endpoint's own certificate cannot be used: {0}")]
    Certificate(#[source] CertificateError),
    /// The certificate contains another name than the one that it is to replace.
    #[error(
        "the certificate belongs to {found}, not to {expected}: use one that was issued for it"
    )]
    OtherName {
        /// The name of this endpoint.
        expected: String,
        /// The name in the certificate.
        found: String,
    },
    /// The identity cannot be used for TLS.
    #[error("cannot set up TLS ({reason}): issue a new certificate")]
    Tls {
        /// The error of the TLS library.
        reason: String,
    },
    /// The key does not belong to the certificate.
    #[error(
        "the private key does not belong to the certificate of {name}: use the certificate and the key that were issued together"
    )]
    KeyMismatch {
        /// The name in the certificate.
        name: PeerName,
    },
    /// It trusts none of the CAs of the identity that it is to replace.
    #[error(
        "the CA file has none of the CAs that were trusted so far, so peers would refuse the \
         certificate: issue it with the cluster's CA, or replace the CA in rounds with \
         --also-trust; if all other nodes have the new CA already, restart this one"
    )]
    OtherCa,
}

impl From<CertificateError> for IdentityError {
    fn from(error: CertificateError) -> IdentityError {
        IdentityError::Certificate(error)
    }
}

/// The cryptography of the `ring` crate, with the cheapest cipher first: AES with 128-bit keys,
/// which the QUIC handshake needs anyway.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but needs only a C compiler")]
fn provider() -> CryptoProvider {
    use rustls::crypto::ring::cipher_suite::{
        TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
    };
    let cipher_suites =
        vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() }
}

fn unreadable_key(error: rustls::pki_types::pem::Error) -> IdentityError {
    IdentityError::Read { what: "private key", reason: error.to_string() }
}

pub(crate) fn certificates(
    what: &'static str,
    pem: &str,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let read = |reason: String| IdentityError::Read { what, reason };
    let found =
        CertificateDer::pem_slice_iter(tidy_pem(pem).as_bytes()).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|error| read(error.to_string()))?;
    if found.is_empty() { Err(read("it contains no certificate".to_owned())) } else { Ok(found) }
}

/// A store of these CA certificates.
fn trust(authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, IdentityError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone()).map_err(|error| IdentityError::Read {
            what: "CA certificate",
            reason: error.to_string(),
        })?;
    }
    Ok(Arc::new(roots))
}

fn verify(
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<(), CertificateError> {
    let unreadable = |reason: String| CertificateError::Unreadable { reason };
    let (leaf, intermediates) =
        chain.split_first().ok_or_else(|| unreadable("it is empty".to_owned()))?;
    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(|error| unreadable(error.to_string()))?
        .verify_client_cert(leaf, intermediates, UnixTime::now())
        .map(drop)
        .map_err(|error| certificate_error(&error))
}

/// Checks our own certificate as the peers will. Here the error can name the file.
fn check(
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<Credential, CertificateError> {
    verify(chain, roots, provider)?;
    let leaf = &chain[0];
    let (name, _) = read_name(leaf)?;
    if name.is_node() {
        let algorithms = provider.signature_verification_algorithms.all;
        ParsedCertificate::try_from(leaf)
            .and_then(|leaf| {
                verify_server_cert_signed_by_trust_anchor(
                    &leaf,
                    roots,
                    &chain[1..],
                    UnixTime::now(),
                    algorithms,
                )
            })
            .map_err(|error| certificate_error(&error))?;
    }
    Credential::read(chain)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::certs::{CertificateAuthority, Issued, Validity};

    fn issue(ca: &CertificateAuthority, validity: Validity) -> Issued {
        ca.issue(&PeerName::node(ca.cluster(), "n1".parse().unwrap()).unwrap(), validity).unwrap()
    }

    #[test]
    fn one_file_holds_the_identities_of_several_nodes() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let issue = |node: &str| {
            let name = PeerName::node("c1", node.parse().unwrap()).unwrap();
            ca.issue(&name, Validity::default()).unwrap()
        };
        let (first, second) = (issue("big-1"), issue("big-2"));
        let certificates = [&*first.cert_pem, &second.cert_pem].concat();
        let keys = [&*first.key_pem, &second.key_pem].concat();
        let all = Identity::all_from_pem(ca.cert_pem(), &certificates, &keys).unwrap();
        let names: Vec<String> = all.iter().map(|identity| identity.name().to_string()).collect();
        assert_eq!(names, ["dynkv://c1/node/big-1", "dynkv://c1/node/big-2"]);
        for (certificates, keys) in [
            (&*first.cert_pem, &*keys),
            (&*certificates, &*[&*second.key_pem, &first.key_pem].concat()),
        ] {
            assert!(Identity::all_from_pem(ca.cert_pem(), certificates, keys).is_err());
        }
    }

    #[test]
    fn pem_survives_editors() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let issued = issue(&ca, Validity::default());
        let saved = |pem: &str| format!("\u{feff}{}", pem.replace('\n', " \r\n\t"));
        let (cert, key) = (saved(&issued.cert_pem), saved(&issued.key_pem));
        let joined =
            saved(CertificateAuthority::create("c1").unwrap().cert_pem()) + &saved(ca.cert_pem());
        assert_eq!(Identity::all_from_pem(&joined, &cert, &key).unwrap().len(), 1);
        let again = CertificateAuthority::from_pem(&saved(ca.cert_pem()), &saved(&ca.key_pem()));
        assert_eq!(again.unwrap().cert_pem(), ca.cert_pem());
    }

    #[test]
    fn errors_name_the_problem() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let good = issue(&ca, Validity::default());
        let error =
            |ca: &str, cert: &str, key: &str| Identity::from_pem(ca, cert, key).unwrap_err();
        let certificate = |result| match result {
            IdentityError::Certificate(error) => error,
            other => panic!("not about the certificate: {other}"),
        };

        // A CA with the same subject but another key, and one with another subject.
        for cluster in ["c1", "c2"] {
            let other = CertificateAuthority::create(cluster).unwrap();
            let refused = error(other.cert_pem(), &good.cert_pem, &good.key_pem);
            assert_eq!(certificate(refused), CertificateError::Foreign);
        }
        let now = SystemTime::now();
        let hour = Duration::from_secs(3600);
        let expired = issue(&ca, Validity::between(now - 2 * hour, now - hour));
        let refused = certificate(error(ca.cert_pem(), &expired.cert_pem, &expired.key_pem));
        assert!(matches!(refused, CertificateError::Expired { .. }));
        assert!(refused.to_string().contains("20"), "the message has no date: {refused}");
        let early = issue(&ca, Validity::between(now + hour, now + 2 * hour));
        let refused = certificate(error(ca.cert_pem(), &early.cert_pem, &early.key_pem));
        assert!(matches!(refused, CertificateError::NotYetValid { .. }));

        let second = issue(&ca, Validity::default());
        assert!(matches!(
            error(ca.cert_pem(), &good.cert_pem, &second.key_pem),
            IdentityError::KeyMismatch { .. }
        ));
        for (ca, cert, key, at_fault) in [
            ("", good.cert_pem.as_str(), good.key_pem.as_str(), "CA certificate"),
            (ca.cert_pem(), "nothing", &good.key_pem, "certificate"),
            (ca.cert_pem(), &good.cert_pem, &good.cert_pem, "private key"),
        ] {
            assert!(
                matches!(error(ca, cert, key), IdentityError::Read { what, .. } if what == at_fault)
            );
        }
    }

    #[test]
    fn two_cas_are_accepted_during_a_replacement() {
        let (old, new) = (
            CertificateAuthority::create("c1").unwrap(),
            CertificateAuthority::create("c1").unwrap(),
        );
        let both = format!("{}{}", old.cert_pem(), new.cert_pem());
        for ca in [&old, &new] {
            let issued = issue(ca, Validity::default());
            assert!(Identity::from_pem(&both, &issued.cert_pem, &issued.key_pem).is_ok());
        }
    }

    #[test]
    fn expiry_is_that_of_the_ca_that_issued_the_certificate() {
        let now = SystemTime::now();
        let day = Duration::from_secs(24 * 60 * 60);
        let ca = |days| {
            CertificateAuthority::create_with("c1", Validity::between(now - day, now + day * days))
        };
        let (old, new) = (ca(3).unwrap(), ca(300).unwrap());
        let both = format!("{}{}", old.cert_pem(), new.cert_pem());
        for (ca, days) in [(&old, 3), (&new, 300)] {
            let issued = issue(ca, Validity::days(30));
            let identity = Identity::from_pem(&both, &issued.cert_pem, &issued.key_pem).unwrap();
            let left = identity.ca_not_after().duration_since(now).unwrap();
            assert_eq!((left.as_secs() + 1) / day.as_secs(), days);
        }
    }
}
