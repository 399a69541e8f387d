//! Authenticates the senders of requests, and checks their rights.

use std::collections::HashMap;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, HeaderMap, WWW_AUTHENTICATE};
use dynkv_client::net::https::TokenVerifier;
use dynkv_client::net::{CertificateError, Credential, PeerName, Right};
use parking_lot::{Mutex, RwLock};
use serde_json::{Value, json};

use crate::headers;
use crate::problem::Problem;

/// The verified tokens that are remembered, to save their signatures.
const TOKENS_MAX: usize = 1000;

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A program on this machine, at a listener for development. It may do everything.
    Local,
    /// The holder of a certificate or a token of the cluster.
    Peer(Arc<Credential>),
    /// A client without credentials.
    Unknown,
}

impl Caller {
    /// Refuses callers without the right.
    pub(crate) fn check(&self, right: Right<'_>) -> Result<(), Problem> {
        match self {
            Caller::Local => Ok(()),
            Caller::Unknown => Err(unauthenticated("the request has no credentials")),
            Caller::Peer(credential) => credential.name().check(right).map_err(|forbidden| {
                let advice = "Use credentials with a role that allows it.";
                Problem::new(StatusCode::FORBIDDEN, "forbidden", forbidden.to_string(), advice)
            }),
        }
    }

    /// The answer to `GET /v1/caller`.
    pub(crate) fn to_json(&self) -> Value {
        let Caller::Peer(credential) = self else {
            return json!({"credential": "none", "name": null, "role": null});
        };
        let (name, role) = match &**credential.name() {
            PeerName::Node { id, .. } => (id.to_string(), "node"),
            PeerName::Client { name, role, .. } => (name.clone(), role.as_str()),
        };
        json!({"credential": kind_of(credential), "name": name, "role": role})
    }
}

/// The answer to the holder of a credential that has expired or is revoked.
pub(crate) fn refused(credential: &Credential, reason: &CertificateError) -> Problem {
    unauthenticated(format!("the {} is refused: {reason}", kind_of(credential)))
}

fn kind_of(credential: &Credential) -> &'static str {
    if credential.is_token() { "token" } else { "certificate" }
}

fn unauthenticated(detail: impl Into<String>) -> Problem {
    const ADVICE: &str = "Send a token of `dyn cert token` in the header Authorization: Bearer, or \
         connect with a certificate of `dyn cert client`.";
    Problem::new(StatusCode::UNAUTHORIZED, "unauthenticated", detail, ADVICE)
        .header(WWW_AUTHENTICATE, "Bearer realm=\"dynkv\"")
}

/// The callers that a listener accepts.
#[derive(Default)]
pub(crate) struct Access {
    /// Without them, only certificates count.
    pub(crate) tokens: Option<Arc<RwLock<Tokens>>>,
    /// The proxies in front of a listener for development.
    pub(crate) origins: Vec<String>,
}

/// Verifies the tokens of requests.
pub(crate) struct Tokens {
    verifier: TokenVerifier,
    /// Tokens that the CA has signed. They may have expired or been revoked since.
    known: Mutex<HashMap<String, Arc<Credential>>>,
}

impl Tokens {
    pub(crate) fn new(verifier: TokenVerifier) -> Tokens {
        Tokens { verifier, known: Mutex::default() }
    }

    /// The holder of the token in a request; `None` if there is no token.
    pub(crate) fn caller(&self, request: &HeaderMap) -> Result<Option<Caller>, Problem> {
        let Some(header) = headers::text(request, &AUTHORIZATION)? else { return Ok(None) };
        let token = match header.split_once(' ') {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
            _ => return Err(unauthenticated("the header Authorization has no bearer token")),
        };
        Ok(Some(Caller::Peer(self.holder(token)?)))
    }

    pub(crate) fn holder(&self, token: &str) -> Result<Arc<Credential>, Problem> {
        if token.is_empty() {
            return Err(unauthenticated("the token is empty"));
        }
        let known = || self.known.lock();
        if let Some(credential) = known().get(token) {
            return Ok(credential.clone());
        }
        let verified = self.verifier.credential(token);
        let credential =
            verified.map_err(|error| unauthenticated(format!("the token is refused: {error}")))?;
        let credential = Arc::new(credential);
        let mut known = known();
        if known.len() >= TOKENS_MAX {
            known.clear();
        }
        known.insert(token.to_owned(), credential.clone());
        Ok(credential)
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::net::certs::{CertificateAuthority, Validity};
    use dynkv_client::net::{Identity, PeerName, Role};

    use super::*;

    #[test]
    fn tokens_name_their_holders() {
        let ca = CertificateAuthority::create("c").unwrap();
        let name = PeerName::client("c", "x", Role::Writer).unwrap();
        let issued = ca.issue(&name, Validity::default()).unwrap();
        let identity =
            Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
        let tokens = Tokens::new(TokenVerifier::new(&identity).unwrap());
        let caller = |header: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, header.parse().unwrap());
            tokens.caller(&headers).map_err(|problem| problem.status.as_u16())
        };
        let token = ca.token(&name, Validity::days(1)).unwrap();
        for _ in 0..2 {
            let peer =
                Some(Caller::Peer(Arc::new(Credential::read_all(&token).unwrap().remove(0))));
            assert_eq!(caller(&format!("bearer {token}")), Ok(peer));
        }
        assert_eq!(tokens.known.lock().len(), 1);
        for header in ["", "Bearer", "Bearer x", "Basic eA==", &token] {
            assert_eq!(caller(header), Err(401), "{header}");
        }
        assert_eq!(tokens.caller(&HeaderMap::new()), Ok(None));
        assert_eq!(tokens.holder("").unwrap_err().detail, "the token is empty");
    }
}
