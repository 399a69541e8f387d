//! Authenticates the senders of requests, and checks their rights.

use std::collections::HashMap;
use std::sync::Arc;

use axum::http::header::{AUTHORIZATION, HOST, HeaderMap, ORIGIN, WWW_AUTHENTICATE};
use axum::http::uri::{Authority, Uri};
use axum::http::{Method, StatusCode};
use dynkv_client::net::https::TokenVerifier;
use dynkv_client::net::{CertificateError, Credential, Right};
use parking_lot::{Mutex, RwLock};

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
}

/// The answer to the holder of a credential that has expired or is revoked.
pub(crate) fn refused(credential: &Credential, reason: &CertificateError) -> Problem {
    let kind = if credential.is_token() { "token" } else { "certificate" };
    unauthenticated(format!("the {kind} is refused: {reason}"))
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

/// Refuses requests that a web page of another site has caused a browser on this machine to send.
///
/// `Origin` names the page's site. `Host` is wrong if that site has let its own name point to this
/// machine.
pub(crate) fn check_local(
    uri: &Uri,
    request: &HeaderMap,
    origins: &[String],
) -> Result<(), Problem> {
    let refuse = |detail: String| {
        let advice = "Use http://127.0.0.1 or http://localhost, and no page of another site. For a proxy: `dyn dev --allow-origin`.";
        Err(Problem::new(StatusCode::FORBIDDEN, "foreign_site", detail, advice))
    };
    // HTTP/2 has the host in the URI.
    let authority = uri.authority().map(Authority::as_str);
    let header = headers::text(request, &HOST)?;
    let host = authority.or(header).unwrap_or_default();
    let proxies = || origins.iter().filter_map(|origin| Some(name_of(origin.split_once("://")?.1)));
    let names = || ["127.0.0.1", "localhost", "[::1]"].into_iter().chain(proxies());
    let is_local = |host| names().any(|name| name.eq_ignore_ascii_case(name_of(host)));
    if ![host, header.unwrap_or(host)].into_iter().all(is_local) {
        return refuse(format!("the request is for the host {host:?}, not for this machine"));
    }
    match headers::text(request, &ORIGIN)? {
        Some(origin) if origins.iter().any(|known| known.eq_ignore_ascii_case(origin)) => Ok(()),
        Some(origin) if !origin.eq_ignore_ascii_case(&format!("http://{host}")) => {
            refuse(format!("the request comes from a page of {origin:?}"))
        }
        _ => Ok(()),
    }
}

/// Refuses a change that a page of another site has caused. A browser presents its certificate for
/// every page, unlike a token.
pub(crate) fn check_own_site(method: &Method, request: &HeaderMap) -> Result<(), Problem> {
    let site = request.get("sec-fetch-site");
    if method.is_safe() || site.is_none_or(|site| site == "same-origin" || site == "none") {
        return Ok(());
    }
    let detail = "the request comes from a page of another site, and has only a certificate";
    let advice = "Send a token, and name the page's origin in `--cors-origin`.";
    Err(Problem::new(StatusCode::FORBIDDEN, "foreign_site", detail, advice))
}

/// A host without its port.
fn name_of(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::net::certs::{CertificateAuthority, Validity};
    use dynkv_client::net::{Identity, PeerName, Role};

    use super::*;

    #[test]
    fn certificate_does_not_write_for_other_sites() {
        let from = |site| HeaderMap::from_iter([("sec-fetch-site".parse().unwrap(), site)]);
        for (site, may_write) in
            [("same-origin", true), ("same-site", false), ("cross-site", false)]
        {
            let request = from(site.parse().unwrap());
            assert_eq!(check_own_site(&Method::POST, &request).is_ok(), may_write, "{site}");
            assert!(check_own_site(&Method::GET, &request).is_ok());
        }
        assert!(check_own_site(&Method::POST, &HeaderMap::new()).is_ok());
    }

    #[test]
    fn foreign_pages_are_refused() {
        let check = |host: Option<&str>, origin: Option<&str>| {
            let mut headers = HeaderMap::new();
            for (name, value) in [(HOST, host), (ORIGIN, origin)] {
                if let Some(value) = value {
                    headers.insert(name, value.parse().unwrap());
                }
            }
            check_local(&Uri::from_static("/"), &headers, &["https://dev.test:8443".into()]).is_ok()
        };
        for host in ["127.0.0.1:7480", "localhost:7480", "LOCALHOST", "[::1]:7480", "[::1]"] {
            assert!(check(Some(host), None), "{host}");
            assert!(check(Some(host), Some(&format!("http://{host}"))), "{host}");
            assert!(!check(Some(host), Some("http://evil.example")), "{host}");
            assert!(!check(Some(host), Some("null")), "{host}");
        }
        for host in ["evil.example", "127.0.0.1.evil.example:7480", "localhost.evil", "", ":7480"] {
            assert!(!check(Some(host), None), "{host}");
        }
        for host in ["dev.test", "dev.test:8443", "127.0.0.1:7480"] {
            assert!(check(Some(host), Some("https://dev.test:8443")), "{host}");
            assert!(!check(Some(host), Some("https://dev.test:9")), "{host}");
        }
        assert!(!check(None, None));
        assert!(!check(Some("localhost:7480"), Some("http://localhost:3000")));
        // HTTP/2 needs no header.
        for (uri, is_local) in [("http://localhost:7480/", true), ("http://evil.example/", false)] {
            let checked = check_local(&Uri::from_static(uri), &HeaderMap::new(), &[]);
            assert_eq!(checked.is_ok(), is_local, "{uri}");
        }
    }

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
