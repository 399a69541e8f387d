//! The certificate authority (CA) of a cluster, and the certificates that it issues.
//!
//! Each cluster has its own CA. A certificate contains the name of its node or client as a
//! `dynkv://` URI, and for clients also the role. Nodes and clients do not look at host names and
//! addresses, so nodes can move. Browsers do: a certificate for an HTTPS listener contains them as
//! well ([`CertificateAuthority::issue_for`]).
//!
//! A token ([`CertificateAuthority::token`]) is a certificate whose private key was thrown away, as
//! text. It is signed, expires and is verified like any other, but is itself the secret.
//!
//! ```
//! use dynkv_net::certs::{CertificateAuthority, Validity};
//! use dynkv_net::{PeerName, Role};
//!
//! let ca = CertificateAuthority::create("shop")?;
//! let name = PeerName::client("shop", "alice", Role::Reader)?;
//! let issued = ca.issue(&name, Validity::days(30))?;
//! assert!(issued.cert_pem.starts_with("-----BEGIN CERTIFICATE-----"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use data_encoding::BASE64URL_NOPAD;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SanType, SerialNumber,
    SignatureAlgorithm,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use thiserror::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::name::{NameError, PeerName, SCHEME, label};
use crate::verify::{dynkv_uri, tidy_pem};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How long before its creation a certificate becomes valid. So machines whose clocks are behind
/// accept it at once.
pub(crate) const BACKDATED: Duration = Duration::from_secs(60 * 60);

/// The period in which a certificate is valid, in whole seconds. Default: two years (730 days) from
/// now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    not_before: SystemTime,
    not_after: SystemTime,
}

impl Validity {
    /// From one hour ago until `days` days from now. The hour is for machines whose clocks are
    /// behind.
    ///
    /// # Panics
    /// If the system's clock cannot express the end.
    pub fn days(days: u32) -> Validity {
        Validity::lasting(DAY * days)
    }

    /// Like [`days`](Validity::days), for any length of time.
    ///
    /// # Panics
    /// If the system's clock cannot express the end.
    pub fn lasting(time: Duration) -> Validity {
        let now = SystemTime::now();
        Validity { not_before: now - BACKDATED, not_after: now + time }
    }

    /// From `not_before` to `not_after`. Both may be in the past or in the future.
    pub fn between(not_before: SystemTime, not_after: SystemTime) -> Validity {
        Validity { not_before, not_after }
    }

    /// The first moment at which the certificate is valid.
    pub fn not_before(&self) -> SystemTime {
        self.not_before
    }

    /// The last moment at which the certificate is valid.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }
}

impl Default for Validity {
    fn default() -> Validity {
        Validity::days(2 * 365)
    }
}

/// An issued certificate and its private key, both in PEM. `Debug` does not show the key.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    /// The certificate.
    pub cert_pem: String,
    /// The private key (PKCS #8). Keep it secret: it gives access to the cluster under this name.
    pub key_pem: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// The CA of one cluster, which issues its certificates. `Debug` does not show the key.
pub struct CertificateAuthority {
    cluster: String,
    cert_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates a CA for `cluster` that is valid for ten years (3650 days).
    ///
    /// # Errors
    /// [`CertsError::Name`] unless `cluster` has 1 to 32 characters of `[a-z0-9._-]`, the first one
    /// a letter or digit. [`CertsError::Create`] if the system provides no random numbers.
    pub fn create(cluster: &str) -> Result<CertificateAuthority, CertsError> {
        CertificateAuthority::create_with(cluster, Validity::days(10 * 365))
    }

    /// Creates a CA for `cluster` with another validity than the default.
    ///
    /// # Errors
    /// Like [`create`](CertificateAuthority::create), and [`CertsError::Validity`] if a certificate
    /// cannot express the validity.
    pub fn create_with(
        cluster: &str,
        validity: Validity,
    ) -> Result<CertificateAuthority, CertsError> {
        CertificateAuthority::create_as(cluster, validity, &PKCS_ECDSA_P256_SHA256)
    }

    /// Creates a CA that signs with Ed25519, and issues such keys. Browsers refuse them.
    ///
    /// All signatures have the same length, unlike those of ECDSA. So a simulated handshake has
    /// datagrams of the same lengths in each run.
    ///
    /// # Errors
    /// Like [`create`](CertificateAuthority::create).
    pub fn create_ed25519(cluster: &str) -> Result<CertificateAuthority, CertsError> {
        CertificateAuthority::create_as(cluster, Validity::days(10 * 365), &PKCS_ED25519)
    }

    fn create_as(
        cluster: &str,
        validity: Validity,
        algorithm: &'static SignatureAlgorithm,
    ) -> Result<CertificateAuthority, CertsError> {
        let cluster = label("cluster", cluster)?;
        let key = KeyPair::generate_for(algorithm).map_err(create_error)?;
        let mut params =
            parameters(&key, &format!("dynkv {cluster} CA"), &ca_uri(&cluster), validity)?;
        // The CA cannot authorise other CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert_pem = params.self_signed(&key).map_err(create_error)?.pem();
        Ok(CertificateAuthority { cluster, cert_pem, issuer: Issuer::new(params, key) })
    }

    /// Restores a CA from its [certificate](CertificateAuthority::cert_pem) and its
    /// [key](CertificateAuthority::key_pem).
    ///
    /// # Errors
    /// [`CertsError::Read`] if a text is not a certificate or key, [`CertsError::NotAnAuthority`]
    /// if the certificate is not that of a cluster's CA, [`CertsError::KeyMismatch`] if the key
    /// does not belong to it.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<CertificateAuthority, CertsError> {
        let der = certificate(cert_pem)?;
        let parsed = parse(&der)?;
        let cluster = authority_of(&parsed)?;
        let key = KeyPair::from_pem(&tidy_pem(key_pem)).map_err(read_error("private key"))?;
        if parsed.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
            return Err(CertsError::KeyMismatch { cluster });
        }
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(read_error("certificate"))?;
        Ok(CertificateAuthority { cluster, cert_pem: tidy_pem(cert_pem), issuer })
    }

    /// The CA's own certificate in PEM. Every node and client needs it to verify its peers.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The CA's private key in PEM (PKCS #8). Keep it secret and off the nodes: it can issue
    /// certificates for any name in the cluster.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Issues a certificate for `name`, with a new key.
    ///
    /// # Errors
    /// [`CertsError::OtherCluster`] if `name` belongs to another cluster, [`CertsError::Name`] if a
    /// part of it is invalid, [`CertsError::Validity`] if a certificate cannot express the
    /// validity, [`CertsError::Create`] if the system provides no random numbers.
    pub fn issue(&self, name: &PeerName, validity: Validity) -> Result<Issued, CertsError> {
        self.issue_for(name, &[], validity)
    }

    /// Issues a certificate for `name` that an HTTPS listener can present, too. `hosts` are the
    /// names and addresses at which browsers and other clients reach the listener.
    ///
    /// # Errors
    /// Like [`issue`](CertificateAuthority::issue), and [`CertsError::Host`] if one of `hosts` is
    /// neither a host name nor an address.
    pub fn issue_for(
        &self,
        name: &PeerName,
        hosts: &[String],
        validity: Validity,
    ) -> Result<Issued, CertsError> {
        self.check(name)?;
        let (common_name, mut purposes) = match name {
            PeerName::Node { id, .. } => (
                // Without "node": a common name has at most 64 characters, as many as an id.
                id.to_string(),
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            ),
            PeerName::Client { name, .. } => {
                (format!("client {name}"), vec![ExtendedKeyUsagePurpose::ClientAuth])
            }
        };
        if !hosts.is_empty() && !name.is_node() {
            purposes.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = self.new_key()?;
        let mut params = parameters(&key, &common_name, &name.to_string(), validity)?;
        for host in hosts {
            params.subject_alt_names.push(host_name(host)?);
        }
        let cert = self.sign(params, &key, purposes)?;
        Ok(Issued { cert_pem: cert.pem(), key_pem: key.serialize_pem() })
    }

    /// Creates a token: a text with which HTTP clients show their name and role. Keep it secret:
    /// it gives access to the cluster until it expires.
    ///
    /// # Errors
    /// Like [`issue`](CertificateAuthority::issue), and [`CertsError::Token`] for the name of a
    /// node.
    pub fn token(&self, name: &PeerName, validity: Validity) -> Result<String, CertsError> {
        self.check(name)?;
        let PeerName::Client { name: client, .. } = name else { return Err(CertsError::Token) };
        let uri = token_uri(&name.to_string());
        // The token ends with a signature over this random key, so it cannot be guessed.
        let key = self.new_key()?;
        let params = parameters(&key, &format!("token {client}"), &uri, validity)?;
        let cert = self.sign(params, &key, vec![ExtendedKeyUsagePurpose::ClientAuth])?;
        Ok(BASE64URL_NOPAD.encode(cert.der()))
    }

    /// Checks that the CA may issue something for `name`.
    fn check(&self, name: &PeerName) -> Result<(), CertsError> {
        let uri = name.to_string();
        // The fields of a name are public, so check them. Otherwise a client's name could contain a
        // role, for example.
        uri.parse::<PeerName>()?;
        if name.cluster() != self.cluster {
            return Err(CertsError::OtherCluster { name: uri, cluster: self.cluster.clone() });
        }
        Ok(())
    }

    /// Creates a key of the same kind as the CA's own: a client that verifies one can verify both.
    fn new_key(&self) -> Result<KeyPair, CertsError> {
        KeyPair::generate_for(self.issuer.key().algorithm()).map_err(create_error)
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        key: &KeyPair,
        purposes: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<rcgen::Certificate, CertsError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes;
        params.use_authority_key_identifier_extension = true;
        params.signed_by(key, &self.issuer).map_err(create_error)
    }
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

/// The name of the cluster to which the certificate of a CA belongs.
///
/// # Errors
/// [`CertsError::Read`] or [`CertsError::NotAnAuthority`].
pub fn cluster_of_ca(cert_pem: &str) -> Result<String, CertsError> {
    authority_of(&parse(&certificate(cert_pem)?)?)
}

/// The host names and addresses of a certificate, as [`CertificateAuthority::issue_for`] takes
/// them.
///
/// # Errors
/// [`CertsError::Read`].
pub fn hosts_of(cert_pem: &str) -> Result<Vec<String>, CertsError> {
    hosts_in(&certificate(cert_pem)?)
}

pub(crate) fn hosts_in(der: &CertificateDer<'_>) -> Result<Vec<String>, CertsError> {
    let parsed = parse(der)?;
    let names = parsed.subject_alternative_name().map_err(read_error("certificate"))?;
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    };
    Ok(names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect())
}

fn certificate(cert_pem: &str) -> Result<CertificateDer<'static>, CertsError> {
    CertificateDer::from_pem_slice(tidy_pem(cert_pem).as_bytes()).map_err(read_error("certificate"))
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertsError> {
    let parsed = x509_parser::parse_x509_certificate(der);
    parsed.map(|(_, parsed)| parsed).map_err(read_error("certificate"))
}

fn authority_of(certificate: &X509Certificate<'_>) -> Result<String, CertsError> {
    let uri = dynkv_uri(certificate).ok().filter(|_| certificate.is_ca());
    let cluster = uri.as_deref().and_then(|uri| uri.strip_prefix(SCHEME)?.strip_suffix("/ca"));
    cluster.and_then(|cluster| label("cluster", cluster).ok()).ok_or(CertsError::NotAnAuthority)
}

/// For `map_err`: the part of a CA that could not be read.
fn read_error<E: fmt::Display>(what: &'static str) -> impl FnOnce(E) -> CertsError {
    move |error| CertsError::Read { what, reason: error.to_string() }
}

/// Why a CA could not be created, read or used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertsError {
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The name belongs to another cluster than the CA.
    #[error("{name} does not belong to cluster {cluster:?}: use the CA of its own cluster")]
    OtherCluster {
        /// The name.
        name: String,
        /// The cluster of the CA.
        cluster: String,
    },
    /// The text is no host.
    #[error(
        "{host:?} is neither a host name nor an IP address: write for example db-1.example.com"
    )]
    Host {
        /// The text.
        host: String,
    },
    /// Only clients have tokens.
    #[error("a node cannot use a token: issue a certificate for it")]
    Token,
    /// A PEM text could not be read.
    #[error(
        "the CA's {what} cannot be read ({reason}): use the PEM file that was written when the CA was created"
    )]
    Read {
        /// `certificate` or `private key`.
        what: &'static str,
        /// The error of the parser.
        reason: String,
    },
    /// The certificate does not belong to the CA of a cluster.
    #[error(
        "the certificate does not belong to a cluster's CA: use the CA's certificate, not that of a node or client"
    )]
    NotAnAuthority,
    /// The key does not belong to the certificate.
    #[error(
        "the private key does not belong to the CA of cluster {cluster:?}: use the certificate and the key that were created together"
    )]
    KeyMismatch {
        /// The cluster in the certificate.
        cluster: String,
    },
    /// A certificate cannot express the validity.
    #[error(
        "a certificate cannot have this validity: choose a start before the end, both between the years 1970 and 9999"
    )]
    Validity,
    /// The key or the signature could not be created.
    #[error(
        "cannot create a certificate ({reason}): check that the system provides random numbers"
    )]
    Create {
        /// The error of the library.
        reason: String,
    },
}

/// Derives a serial number from the random key, so that no counter is needed.
///
/// The first byte is set so that the number is positive and always takes 16 bytes in DER.
fn serial(key: &KeyPair) -> SerialNumber {
    let mut serial: Vec<u8> = key.public_key_raw().iter().take(16).copied().collect();
    if let Some(first) = serial.first_mut() {
        *first = *first & 0x7f | 0x40;
    }
    SerialNumber::from(serial)
}

fn create_error(error: rcgen::Error) -> CertsError {
    CertsError::Create { reason: error.to_string() }
}

/// A host as an alternative name.
fn host_name(host: &str) -> Result<SanType, CertsError> {
    let invalid = || CertsError::Host { host: host.to_owned() };
    if let Ok(address) = host.parse() {
        return Ok(SanType::IpAddress(address));
    }
    ServerName::try_from(host).map_err(|_| invalid())?;
    host.try_into().map(SanType::DnsName).map_err(|_| invalid())
}

const CLIENT: &str = "/client/";
const TOKEN: &str = "/token/";

/// The URI in a token, for that in a client's certificate. They differ, so that neither can be used
/// in place of the other: a certificate is no secret.
fn token_uri(uri: &str) -> String {
    uri.replacen(CLIENT, TOKEN, 1)
}

/// The name of the client, for the URI in a token.
pub(crate) fn name_of_token(uri: &str) -> Option<PeerName> {
    // The first slash behind the scheme ends the name of the cluster.
    let path = uri.strip_prefix(SCHEME)?;
    let at = SCHEME.len() + path.find('/')?;
    let rest = uri[at..].strip_prefix(TOKEN)?;
    format!("{}{CLIENT}{rest}", &uri[..at]).parse().ok()
}

fn ca_uri(cluster: &str) -> String {
    format!("{SCHEME}{cluster}/ca")
}

/// The parameters that all our certificates share.
fn parameters(
    key: &KeyPair,
    common_name: &str,
    uri: &str,
    validity: Validity,
) -> Result<CertificateParams, CertsError> {
    // 9999-12-31, the last day that X.509 can express.
    const UNIX_SECONDS_MAX: u64 = 253_402_214_400;
    let since_1970 = |time: SystemTime| {
        let seconds = time
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_err(|_| CertsError::Validity)?
            .as_secs();
        if seconds > UNIX_SECONDS_MAX {
            return Err(CertsError::Validity);
        }
        Ok(rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds))
    };
    let mut params = CertificateParams::default();
    params.serial_number = Some(serial(key));
    params.not_before = since_1970(validity.not_before)?;
    params.not_after = since_1970(validity.not_after)?;
    if params.not_after <= params.not_before {
        return Err(CertsError::Validity);
    }
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let uri = uri.try_into().map_err(create_error)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::Role;

    #[test]
    fn ca_survives_its_pem() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let again = CertificateAuthority::from_pem(ca.cert_pem(), &ca.key_pem()).unwrap();
        assert_eq!((again.cluster(), again.cert_pem()), ("c1", ca.cert_pem()));
        let name = PeerName::client("c1", "x", Role::Reader).unwrap();
        let issued = again.issue(&name, Validity::default()).unwrap();
        let identity =
            crate::Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
        assert_eq!(identity.name(), &name);
    }

    #[test]
    fn ca_with_wrong_key_or_certificate_is_refused() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let other = CertificateAuthority::create("c1").unwrap();
        let issued = ca
            .issue(&PeerName::node("c1", "n1".parse().unwrap()).unwrap(), Validity::default())
            .unwrap();
        let error = |cert: &str, key: &str| CertificateAuthority::from_pem(cert, key).unwrap_err();
        assert_eq!(
            error(ca.cert_pem(), &other.key_pem()),
            CertsError::KeyMismatch { cluster: "c1".into() }
        );
        assert_eq!(error(&issued.cert_pem, &issued.key_pem), CertsError::NotAnAuthority);
        assert!(matches!(error("", &ca.key_pem()), CertsError::Read { what: "certificate", .. }));
        assert!(matches!(error(ca.cert_pem(), "x"), CertsError::Read { what: "private key", .. }));
    }

    #[test]
    fn ca_refuses_foreign_and_invalid_names() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let issue = |name: &PeerName, validity| ca.issue(name, validity).unwrap_err();
        let foreign = PeerName::client("c2", "x", Role::Admin).unwrap();
        assert!(matches!(issue(&foreign, Validity::default()), CertsError::OtherCluster { .. }));
        let smuggled = PeerName::Client {
            cluster: "c1".into(),
            name: "x?role=admin&".into(),
            role: Role::Reader,
            buckets: Default::default(),
        };
        assert!(matches!(issue(&smuggled, Validity::default()), CertsError::Name(_)));
        let now = SystemTime::now();
        let mine = PeerName::client("c1", "x", Role::Admin).unwrap();
        assert_eq!(issue(&mine, Validity::between(now, now)), CertsError::Validity);
        assert_eq!(
            issue(&mine, Validity::between(now, now + DAY * 365 * 9000)),
            CertsError::Validity
        );
        assert!(CertificateAuthority::create("No Such").is_err());
    }

    #[test]
    fn debug_output_contains_no_key() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let name = PeerName::client("c1", "x", Role::Reader).unwrap();
        let issued = ca.issue(&name, Validity::default()).unwrap();
        let identity =
            crate::Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
        let ca_key = ca.key_pem();
        let shown = format!("{ca:?}{issued:?}{identity:?}");
        for secret in [&ca_key, &issued.key_pem] {
            let line = secret.lines().nth(1).unwrap();
            assert!(!shown.contains(line) && !shown.contains("PRIVATE"));
        }
    }
}
