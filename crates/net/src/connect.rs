//! Why connecting failed.

use std::net::SocketAddr;

use quinn::{ConnectionError as Quic, TransportErrorCode};
use thiserror::Error;

use crate::call_stream::describe;
use crate::options::Options;
use crate::verify::CertificateError;
use crate::versions::VERSION;
use crate::wire::{StreamError, close_code};

/// A node that listens on an IPv4 address neither answers nor connects over IPv6.
const IPV6_ADVICE: &str = ". For IPv6, `listen` of each node must have [::] in place of 0.0.0.0";

/// Why an endpoint could not connect to a node. No request was sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// There is no answer from the address.
    #[error(
        "no answer from {addr} within {timeout_ms} ms: the node is down, the address is wrong, or a firewall blocks UDP{}",
        if .addr.is_ipv6() { IPV6_ADVICE } else { "" }
    )]
    Unreachable {
        /// The address of the node.
        addr: SocketAddr,
        /// The time limit, in milliseconds.
        timeout_ms: u32,
    },
    /// The node's certificate is not valid, or belongs to another node.
    #[error("the certificate of {addr} is not accepted: {problem}")]
    Certificate {
        /// The address of the node.
        addr: SocketAddr,
        /// What is wrong with the certificate.
        #[source]
        problem: CertificateError,
    },
    /// The node does not accept our certificate.
    #[error("{addr} does not accept our certificate: {refusal}")]
    Refused {
        /// The address of the node.
        addr: SocketAddr,
        /// The reason, as far as the node gave one.
        refusal: Refusal,
    },
    /// The node accepts no further connections: it is shutting down, or has reached its
    /// [`connections_max`](Options::connections_max).
    #[error(
        "{addr} accepts no connections now: it is shutting down, or has reached its connections_max; use another node, or try again later"
    )]
    Busy {
        /// The address of the node.
        addr: SocketAddr,
    },
    /// The peer speaks another protocol, or another version of it.
    #[error(
        "{addr} does not speak the protocol of dynkv {VERSION} ({reason}): check the address, or upgrade the older one of the two"
    )]
    Protocol {
        /// The address of the node.
        addr: SocketAddr,
        /// What does not fit.
        reason: String,
    },
    /// The connection was lost while it was set up.
    #[error("the connection to {addr} was lost while it was set up ({reason}): try again")]
    Lost {
        /// The address of the node.
        addr: SocketAddr,
        /// Why the connection was lost.
        reason: String,
    },
    /// The endpoint cannot send to this address.
    #[error(
        "cannot connect to {addr}: give an address with a port, of the same family (IPv4 or IPv6) as this endpoint{}",
        if .addr.is_ipv6() { IPV6_ADVICE } else { "" }
    )]
    Address {
        /// The address of the node.
        addr: SocketAddr,
    },
    /// The host name has no address.
    #[error(
        "'{address}' cannot be resolved ({reason}): write host:port, and check the name and the name server"
    )]
    Name {
        /// The name with its port.
        address: String,
        /// The error of the resolver.
        reason: String,
    },
    /// The endpoint was closed before or during the attempt.
    #[error("this endpoint is closed: open another one")]
    EndpointClosed,
    /// The identity cannot be used for TLS.
    #[error("cannot set up TLS ({reason}): issue a new certificate")]
    Tls {
        /// The error of the TLS library.
        reason: String,
    },
}

/// Why a node does not accept our certificate. TLS alerts give no more detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// It was not issued by the node's CA.
    #[error("it was not issued by that node's CA: use a certificate of its cluster")]
    Foreign,
    /// It has expired or is not valid yet, by the node's clock.
    #[error("it has expired or is not valid yet: issue a new one, and check the clocks")]
    NotInForce,
    /// An operator has withdrawn it.
    #[error("it was revoked: issue a new one")]
    Revoked,
    /// It was not issued for the connecting side.
    #[error("it was not issued for this use: issue one with the cluster's CA")]
    Purpose,
    /// It contains no name, or one of another cluster.
    #[error("it contains no name of that node's cluster: use a certificate of its cluster")]
    Name,
    /// The endpoint sent no certificate.
    #[error("none was sent: connect with a certificate")]
    Missing,
    /// The node cannot read it.
    #[error("the node cannot read it: issue a new one")]
    Unreadable,
}

impl Refusal {
    /// Translates a TLS alert, if it is about our certificate.
    fn from_alert(alert: u8) -> Option<Refusal> {
        match alert {
            // unknown_ca; decrypt_error if the CA has the same name but another key
            48 | 51 => Some(Refusal::Foreign),
            // certificate_expired, also if it is not valid yet
            45 => Some(Refusal::NotInForce),
            // unsupported_certificate
            43 => Some(Refusal::Purpose),
            // access_denied, which dynkv nodes send for a wrong name
            49 => Some(Refusal::Name),
            // certificate_required
            116 => Some(Refusal::Missing),
            // bad_certificate, certificate_revoked, certificate_unknown
            42 | 44 | 46 => Some(Refusal::Unreadable),
            _ => None,
        }
    }
}

/// Why an attempt to connect failed, before it is translated into a [`ConnectError`].
#[derive(Debug)]
pub(crate) enum AttemptError {
    Connect(quinn::ConnectError),
    Quic(Quic),
    Certificate(CertificateError),
    Protocol(String),
}

impl From<quinn::ConnectError> for AttemptError {
    fn from(error: quinn::ConnectError) -> AttemptError {
        AttemptError::Connect(error)
    }
}

impl From<Quic> for AttemptError {
    fn from(error: Quic) -> AttemptError {
        AttemptError::Quic(error)
    }
}

impl From<quinn::ClosedStream> for AttemptError {
    fn from(error: quinn::ClosedStream) -> AttemptError {
        AttemptError::Protocol(error.to_string())
    }
}

impl From<quinn::WriteError> for AttemptError {
    fn from(error: quinn::WriteError) -> AttemptError {
        match error {
            quinn::WriteError::ConnectionLost(error) => AttemptError::Quic(error),
            other => AttemptError::Protocol(other.to_string()),
        }
    }
}

impl From<StreamError> for AttemptError {
    fn from(error: StreamError) -> AttemptError {
        match error {
            StreamError::Read(quinn::ReadError::ConnectionLost(error)) => AttemptError::Quic(error),
            other => AttemptError::Protocol(other.to_string()),
        }
    }
}

impl ConnectError {
    pub(crate) fn new(
        addr: SocketAddr,
        error: AttemptError,
        verdict: Option<&CertificateError>,
        options: &Options,
    ) -> ConnectError {
        if let Some(problem) = verdict {
            return ConnectError::Certificate { addr, problem: problem.clone() };
        }
        let lost = match error {
            AttemptError::Certificate(problem) => {
                return ConnectError::Certificate { addr, problem };
            }
            AttemptError::Protocol(reason) => return ConnectError::Protocol { addr, reason },
            AttemptError::Connect(quinn::ConnectError::EndpointStopping) => {
                return ConnectError::EndpointClosed;
            }
            AttemptError::Connect(quinn::ConnectError::InvalidRemoteAddress(_)) => {
                return ConnectError::Address { addr };
            }
            AttemptError::Connect(error) => {
                return ConnectError::Lost { addr, reason: error.to_string() };
            }
            AttemptError::Quic(error) => error,
        };
        let reason = describe(&lost);
        match lost {
            Quic::TimedOut => {
                ConnectError::Unreachable { addr, timeout_ms: options.connect_timeout_ms }
            }
            Quic::LocallyClosed => ConnectError::EndpointClosed,
            Quic::VersionMismatch => ConnectError::Protocol { addr, reason },
            Quic::ApplicationClosed(close) if close.error_code == close_code::PROTOCOL => {
                ConnectError::Protocol { addr, reason }
            }
            Quic::ApplicationClosed(close) if close.error_code == close_code::EXPIRED => {
                ConnectError::Refused { addr, refusal: Refusal::NotInForce }
            }
            Quic::ApplicationClosed(close) if close.error_code == close_code::REVOKED => {
                ConnectError::Refused { addr, refusal: Refusal::Revoked }
            }
            Quic::ConnectionClosed(close) => {
                let alert = alert(u64::from(close.error_code));
                match alert.and_then(Refusal::from_alert) {
                    Some(refusal) => ConnectError::Refused { addr, refusal },
                    None if alert == Some(ALERT_NO_APPLICATION_PROTOCOL) => {
                        ConnectError::Protocol { addr, reason }
                    }
                    None if close.error_code == TransportErrorCode::CONNECTION_REFUSED => {
                        ConnectError::Busy { addr }
                    }
                    None => ConnectError::Lost { addr, reason },
                }
            }
            Quic::TransportError(error) if alert(u64::from(error.code)).is_some() => {
                ConnectError::Protocol { addr, reason }
            }
            _ => ConnectError::Lost { addr, reason },
        }
    }
}

const ALERT_NO_APPLICATION_PROTOCOL: u8 = 120;

/// The TLS alert in a QUIC error code (RFC 9001, section 4.8).
fn alert(code: u64) -> Option<u8> {
    u8::try_from(code.checked_sub(0x100)?).ok()
}
