//! Verification of peers' certificates: first the chain, by rustls, then the name in it.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use dynkv_ring::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, PeerIncompatible, RootCertStore, SignatureScheme,
};
use thiserror::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::name::{NameError, PeerName, SCHEME};

/// The node to which a connection must lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expect {
    /// Any node of the cluster. Use it for a seed, of which only the address is known.
    AnyNode,
    /// This node. Connecting fails if another node has taken over the address.
    Node(NodeId),
}

/// Why a certificate is not accepted, either our own or a peer's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateError {
    /// It was not issued by the cluster's CA.
    #[error("it was not issued by this cluster's CA: use a certificate from that CA")]
    Foreign,
    /// It has expired.
    #[error("it expired on {}: issue a new one", date(.not_after))]
    Expired {
        /// When it expired.
        not_after: SystemTime,
    },
    /// An operator has withdrawn it.
    #[error("it was revoked: issue a new one")]
    Revoked,
    /// It is not valid yet.
    #[error("it is not valid before {}: check the clocks of both machines", date(.not_before))]
    NotYetValid {
        /// When it becomes valid.
        not_before: SystemTime,
    },
    /// It was issued for another use. For example, a client's certificate cannot be used by a node.
    #[error("it was not issued for this use: a node needs a certificate issued for a node")]
    Purpose,
    /// It contains no `dynkv://` URI.
    #[error("it contains no dynkv:// name: issue a new one with the cluster's CA")]
    NoName,
    /// It contains more than one `dynkv://` URI.
    #[error("it contains more than one dynkv:// name: issue one certificate for each name")]
    SeveralNames,
    /// The name in it is invalid.
    #[error("the name in it is invalid: {0}")]
    Name(#[from] NameError),
    /// It was not issued as a token.
    #[error("it is no token: create one with `dyn cert token`")]
    NotAToken,
    /// It belongs to another cluster.
    #[error(
        "it belongs to cluster {found:?}, not to {expected:?}: use the certificate and the address of one cluster"
    )]
    OtherCluster {
        /// The cluster that was expected.
        expected: String,
        /// The cluster in the certificate.
        found: String,
    },
    /// It belongs to a client, where a node was expected.
    #[error("it belongs to {name}, but a node was expected: correct the address")]
    NotANode {
        /// The name in the certificate.
        name: PeerName,
    },
    /// It belongs to another node than expected.
    #[error(
        "it belongs to node {found}, but node {expected} was expected: the address is now that of another node, refresh the membership"
    )]
    WrongNode {
        /// The node that was expected.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// It is damaged or has an unknown format.
    #[error("it cannot be read ({reason}): issue a new one")]
    Unreadable {
        /// The error of the verifier.
        reason: String,
    },
}

fn date(time: &SystemTime) -> String {
    let seconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs();
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    ASN1Time::from_timestamp(seconds)
        .map_or_else(|_| "an unknown date".to_owned(), |time| time.to_string())
}

/// A PEM text without what editors and pasting add: byte order marks, also those of joined files,
/// indentation, and empty lines.
pub(crate) fn tidy_pem(text: &str) -> String {
    let lines = text.split(['\n', '\r', '\u{feff}']).map(str::trim);
    lines.filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

/// Translates a rustls error about a certificate.
pub(crate) fn certificate_error(error: &rustls::Error) -> CertificateError {
    use rustls::CertificateError as Tls;
    let time = |time: &UnixTime| SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs());
    match error {
        rustls::Error::InvalidCertificate(Tls::ExpiredContext { not_after, .. }) => {
            CertificateError::Expired { not_after: time(not_after) }
        }
        rustls::Error::InvalidCertificate(Tls::NotValidYetContext { not_before, .. }) => {
            CertificateError::NotYetValid { not_before: time(not_before) }
        }
        // `BadSignature` if a foreign CA has the same subject as ours.
        rustls::Error::InvalidCertificate(Tls::UnknownIssuer | Tls::BadSignature) => {
            CertificateError::Foreign
        }
        rustls::Error::InvalidCertificate(
            Tls::InvalidPurpose | Tls::InvalidPurposeContext { .. },
        ) => CertificateError::Purpose,
        other => CertificateError::Unreadable { reason: other.to_string() },
    }
}

/// The `dynkv://` URI of a certificate. There must be exactly one.
pub(crate) fn dynkv_uri(certificate: &X509Certificate<'_>) -> Result<String, CertificateError> {
    let unreadable =
        |e: x509_parser::error::X509Error| CertificateError::Unreadable { reason: e.to_string() };
    let names = certificate
        .subject_alternative_name()
        .map_err(unreadable)?
        .ok_or(CertificateError::NoName)?;
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some(*uri),
        _ => None,
    });
    let uri = uris.next().ok_or(CertificateError::NoName)?;
    if uris.next().is_some() {
        return Err(CertificateError::SeveralNames);
    }
    Ok(uri.to_owned())
}

/// The name in a certificate and its time of expiry.
pub(crate) fn read_name(
    certificate: &CertificateDer<'_>,
) -> Result<(PeerName, SystemTime), CertificateError> {
    let (uri, not_after) = read_uri(certificate)?;
    Ok((uri.parse()?, not_after))
}

/// The `dynkv://` URI of a certificate and its time of expiry.
fn read_uri(certificate: &CertificateDer<'_>) -> Result<(String, SystemTime), CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|e| CertificateError::Unreadable { reason: e.to_string() })?;
    Ok((dynkv_uri(&parsed)?, not_after(&parsed)))
}

/// When a certificate expires.
pub(crate) fn expiry(certificate: &CertificateDer<'_>) -> Result<SystemTime, CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|e| CertificateError::Unreadable { reason: e.to_string() })?;
    Ok(not_after(&parsed))
}

pub(crate) fn not_after(certificate: &X509Certificate<'_>) -> SystemTime {
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn read_name_in(
    cluster: &str,
    certificate: &CertificateDer<'_>,
) -> Result<PeerName, CertificateError> {
    let (name, _) = read_name(certificate)?;
    if name.cluster() != cluster {
        let (expected, found) = (cluster.to_owned(), name.cluster().to_owned());
        return Err(CertificateError::OtherCluster { expected, found });
    }
    Ok(name)
}

/// Verifies the certificate of a node to which we connect.
///
/// There is one verifier for each connection, because it stores why the certificate was refused:
/// quinn returns only a text.
#[derive(Debug)]
pub(crate) struct NodeVerifier {
    pub(crate) cluster: String,
    pub(crate) expect: Expect,
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) verdict: Arc<OnceLock<CertificateError>>,
}

impl NodeVerifier {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        ParsedCertificate::try_from(certificate)
            .and_then(|parsed| {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    algorithms,
                )
            })
            .map_err(|error| certificate_error(&error))?;
        let name = read_name_in(&self.cluster, certificate)?;
        match (self.expect, name.node_id()) {
            (Expect::AnyNode, Some(_)) => Ok(()),
            (Expect::Node(expected), Some(found)) if expected == *found => Ok(()),
            (Expect::Node(expected), Some(found)) => {
                Err(CertificateError::WrongNode { expected, found: *found })
            }
            (_, None) => Err(CertificateError::NotANode { name }),
        }
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        // A placeholder, because the node's id is checked instead of a host name.
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, now)
            .map(|()| ServerCertVerified::assertion())
            .map_err(|error| {
                let tls = tls_error(&error);
                // Not set yet, because a handshake verifies the certificate once.
                let _ = self.verdict.set(error);
                tls
            })
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies the certificate of a peer that connects to us.
#[derive(Debug)]
pub(crate) struct PeerVerifier {
    pub(crate) cluster: String,
    pub(crate) chain: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for PeerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.chain.verify_client_cert(end_entity, intermediates, now)?;
        read_name_in(&self.cluster, end_entity).map_err(|error| tls_error(&error))?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Translates an error into the rustls error whose TLS alert tells the peer most about it.
fn tls_error(error: &CertificateError) -> rustls::Error {
    use rustls::CertificateError as Tls;
    rustls::Error::InvalidCertificate(match error {
        CertificateError::Foreign => Tls::UnknownIssuer,
        CertificateError::Expired { .. } => Tls::Expired,
        CertificateError::Revoked => Tls::Revoked,
        CertificateError::NotYetValid { .. } => Tls::NotValidYet,
        CertificateError::Purpose => Tls::InvalidPurpose,
        CertificateError::Unreadable { .. } => Tls::BadEncoding,
        CertificateError::NoName
        | CertificateError::SeveralNames
        | CertificateError::Name(_)
        | CertificateError::NotAToken
        | CertificateError::OtherCluster { .. }
        | CertificateError::NotANode { .. }
        | CertificateError::WrongNode { .. } => Tls::ApplicationVerificationFailure,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::certs::{CertificateAuthority, Validity};

    fn certificate() -> Vec<u8> {
        let ca = CertificateAuthority::create("c1").unwrap();
        let issued = ca.issue(&"dynkv://c1/node/n1".parse().unwrap(), Validity::default()).unwrap();
        CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap().to_vec()
    }

    #[test]
    fn error_contains_the_date() {
        let error = CertificateError::Expired {
            not_after: SystemTime::UNIX_EPOCH + Duration::from_secs(951_782_400),
        };
        assert!(error.to_string().contains("Feb 29 00:00:00 2000"), "{error}");
        // There is a message even for dates before 1970 and dates that are too late.
        for not_after in [
            SystemTime::UNIX_EPOCH - Duration::from_secs(1),
            SystemTime::UNIX_EPOCH + Duration::from_secs(u64::MAX >> 2),
        ] {
            assert!(!CertificateError::Expired { not_after }.to_string().is_empty());
        }
    }

    proptest! {
        #[test]
        fn any_bytes_give_a_name_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = read_name(&CertificateDer::from(bytes));
        }

        #[test]
        fn damaged_certificate_gives_a_name_or_an_error(damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6), cut in any::<prop::sample::Index>()) {
            let mut bytes = certificate();
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            let _ = read_name(&CertificateDer::from(bytes.clone()));
            bytes.truncate(cut.index(bytes.len()));
            let _ = read_name(&CertificateDer::from(bytes));
        }
    }
}
