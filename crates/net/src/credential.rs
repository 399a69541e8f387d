//! Certificates and tokens as their receiver sees them, and the list of revoked ones.
//!
//! TLS checks a certificate only in the handshake. So every connection and stream also waits for
//! [`RevocationList::ended`], which costs its requests nothing.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use dynkv_proto::Revocations;
use dynkv_ring::History;
use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::certs::{BACKDATED, name_of_token};
use crate::expiring::ExpiringList;
use crate::identity::Identity;
use crate::name::PeerName;
use crate::verify::{CertificateError, dynkv_uri, not_after, tidy_pem};

/// How long requests in progress may take after their credential has ended.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// The longest wait between two looks at the clock, which may be set or stand still meanwhile.
const CLOCK_CHECK: Duration = Duration::from_secs(10);

/// The public facts of a certificate or token. `Display` names it for logs, and shows no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    name: Arc<PeerName>,
    serial: String,
    is_token: bool,
    pub(crate) issued_s: u64,
    not_after: SystemTime,
    chain: Chain,
}

/// A certificate and its intermediate ones. `Debug` hides them, because a token is a secret.
#[derive(Clone, PartialEq, Eq)]
struct Chain(Arc<[CertificateDer<'static>]>);

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Chain").finish_non_exhaustive()
    }
}

impl Credential {
    /// Reads a token, or all certificates in a PEM text. Does not verify them.
    ///
    /// # Errors
    /// [`CertificateError`] if the text is neither, or if a certificate names no node or client.
    pub fn read_all(text: &str) -> Result<Vec<Credential>, CertificateError> {
        let unreadable = |reason: String| CertificateError::Unreadable { reason };
        let all = CertificateDer::pem_slice_iter(tidy_pem(text).as_bytes())
            .collect::<Result<Vec<_>, _>>();
        let mut all = all.map_err(|error| unreadable(error.to_string()))?;
        if all.is_empty() {
            let token = BASE64URL_NOPAD.decode(text.trim().as_bytes());
            let neither = |_| unreadable("it is neither a certificate nor a token".into());
            all.push(token.map_err(neither)?.into());
        }
        all.chunks(1).map(Credential::read).collect()
    }

    /// Reads the first certificate of a chain.
    pub(crate) fn read(chain: &[CertificateDer<'static>]) -> Result<Credential, CertificateError> {
        let certificate = chain.first().ok_or(CertificateError::NoName)?;
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|error| CertificateError::Unreadable { reason: error.to_string() })?;
        let uri = dynkv_uri(&parsed)?;
        let (name, is_token) = match name_of_token(&uri) {
            Some(name) => (name, true),
            None => (uri.parse()?, false),
        };
        let not_before_s = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0);
        Ok(Credential {
            name: Arc::new(name),
            // Not a hash of the certificate: one ECDSA signature has two valid spellings.
            serial: HEXLOWER.encode(parsed.raw_serial()).trim_start_matches('0').to_owned(),
            is_token,
            issued_s: not_before_s + BACKDATED.as_secs(),
            not_after: not_after(&parsed),
            chain: Chain(chain.into()),
        })
    }

    /// The name of its holder.
    pub fn name(&self) -> &Arc<PeerName> {
        &self.name
    }

    /// Its serial number, in lowercase hex without leading zeros.
    pub fn serial(&self) -> &str {
        &self.serial
    }

    /// Whether it is a token and not a certificate.
    pub fn is_token(&self) -> bool {
        self.is_token
    }

    /// The last second in which it is valid.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }

    /// Whether `revocations` withdraw it.
    pub fn is_revoked_by(&self, revocations: &Revocations) -> bool {
        let until_s = match &*self.name {
            PeerName::Node { id, .. } => revocations.node_until_s(id),
            PeerName::Client { name, .. } => revocations.client_until_s(name),
        };
        until_s.is_some_and(|until_s| self.issued_s <= until_s)
            || revocations.has_serial(&self.serial)
    }

    /// The time until it expires. As in the handshake, all of its last second counts.
    fn time_left(&self) -> Option<Duration> {
        let end = self.not_after.duration_since(UNIX_EPOCH).ok()? + Duration::from_secs(1);
        end.checked_sub(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_token { "token" } else { "certificate" };
        write!(f, "{kind} {} of {}", self.serial, self.name)
    }
}

/// The revocations that an [`Endpoint`](crate::Endpoint) knows. It never forgets one.
#[derive(Debug, Default)]
pub struct RevocationList {
    revocations: RwLock<Revocations>,
    /// The endpoint's identity, from the moment at which it has dropped a CA.
    trusted: RwLock<Option<Identity>>,
    is_stale: AtomicBool,
    expiring: ExpiringList,
    /// Not a `watch`, which would make simulations nondeterministic.
    changed: Notify,
}

impl RevocationList {
    /// Adds the revocations of a membership history. The connections that they concern end.
    pub fn learn(&self, history: &History) {
        if self.revocations.write().learn(history) {
            self.changed.notify_waiters();
        }
    }

    /// Follows a renewal of the endpoint. The connections that a dropped CA has allowed end.
    pub(crate) fn renew(&self, old: &Identity, new: &Identity) {
        let mut trusted = self.trusted.write();
        if trusted.is_some() || !new.has_all_cas_of(old) {
            *trusted = Some(new.clone());
            self.changed.notify_waiters();
        }
    }

    /// Says whether the list may lack revocations, as after the start of a node. Meanwhile the
    /// first requests of clients wait.
    pub fn set_stale(&self, is_stale: bool) {
        self.is_stale.store(is_stale, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Checks that a verified credential is still in force.
    ///
    /// # Errors
    /// [`CertificateError::Revoked`] or [`CertificateError::Expired`].
    pub fn check(&self, credential: &Credential) -> Result<(), CertificateError> {
        if credential.is_revoked_by(&self.revocations.read()) {
            return Err(CertificateError::Revoked);
        }
        let expired = CertificateError::Expired { not_after: credential.not_after };
        credential.time_left().map(|left| self.expiring.note(credential, left)).ok_or(expired)
    }

    /// The credentials that have passed a [check](RevocationList::check), and end soon.
    pub fn expiring(&self) -> &ExpiringList {
        &self.expiring
    }

    /// Waits until a credential is revoked, expires or loses its CA, and returns the reason.
    pub async fn ended(&self, credential: &Credential) -> CertificateError {
        loop {
            let mut changed = pin!(self.changed.notified());
            // Register before the check, so that no change is missed in between.
            changed.as_mut().enable();
            if let Err(reason) = self.check(credential) {
                return reason;
            }
            let trusted = self.trusted.read().clone();
            if let Some(Err(reason)) = trusted.map(|it| it.verify(&credential.chain.0)) {
                return reason;
            }
            let next_check = || credential.time_left().unwrap_or_default().min(CLOCK_CHECK);
            while timeout(next_check(), changed.as_mut()).await.is_err() {
                if let Err(reason) = self.check(credential) {
                    return reason;
                }
            }
        }
    }

    /// Waits until the list is not [stale](RevocationList::set_stale).
    pub(crate) async fn current(&self) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if !self.is_stale.load(Ordering::Acquire) {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use dynkv_proto::Revocation;

    use super::*;
    use crate::certs::{CertificateAuthority, Validity};
    use crate::name::Role;

    #[test]
    fn revocations_withdraw_what_they_name() {
        let ca = CertificateAuthority::create("c").unwrap();
        let at = |issued_s| {
            let issued = UNIX_EPOCH + Duration::from_secs(issued_s);
            Validity::between(issued - BACKDATED, issued + BACKDATED)
        };
        let client = |name| PeerName::client("c", name, Role::Writer).unwrap();
        let node = PeerName::node("c", "a".parse().unwrap()).unwrap();
        let all = [
            ca.issue(&client("a"), at(9000)).unwrap().cert_pem,
            ca.token(&client("a"), at(9000)).unwrap() + "\r\n",
            ca.token(&client("a"), at(9001)).unwrap(),
            ca.issue(&client("b"), at(9000)).unwrap().cert_pem,
            ca.issue(&node, at(9000)).unwrap().cert_pem,
        ]
        .map(|text| Credential::read_all(&text).unwrap().remove(0));
        for (revocation, expected) in [
            (Revocation::Client { name: "a".into(), until_s: 9000 }, [1, 1, 0, 0, 0]),
            (Revocation::Client { name: "a".into(), until_s: 8999 }, [0; 5]),
            (Revocation::Node { id: "a".parse().unwrap(), until_s: 9000 }, [0, 0, 0, 0, 1]),
            (Revocation::Serial(all[1].serial().into()), [0, 1, 0, 0, 0]),
        ] {
            let mut revocations = Revocations::default();
            let decoded = Revocation::from_change(&revocation.to_change()).unwrap();
            assert!(revocations.insert(decoded) && !revocations.insert(revocation.clone()));
            // An entry that arrives late takes nothing back.
            revocations.insert(Revocation::Client { name: "a".into(), until_s: 1 });
            let revoked = all.each_ref().map(|one| u8::from(one.is_revoked_by(&revocations)));
            assert_eq!(revoked, expected, "{revocation}");
        }
        for text in ["", "x y", "AAAA", ca.cert_pem(), &ca.key_pem()] {
            assert!(Credential::read_all(text).is_err(), "{text}");
        }
    }
}
