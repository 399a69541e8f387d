//! Refuses the requests that a web page of another site makes a browser send.
//!
//! Such a request has the rights of the browser: its certificate, or its place on the machine of a
//! listener for development. A token needs no such check, because a browser never adds one itself.

use axum::http::header::{HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{Request, StatusCode};

use crate::address::touches;
use crate::headers;
use crate::problem::Problem;

/// Checks a request at a listener for development. The pages of the origins in `proxies` and
/// `cors_origins` may do everything.
///
/// `Origin` names the page's site. `Host` is wrong if that site has let its own name point to this
/// machine.
pub(crate) fn check_local<B>(
    request: &Request<B>,
    proxies: &[String],
    cors_origins: &[String],
) -> Result<(), Problem> {
    let refuse = |detail: String| {
        let advice = "Use http://127.0.0.1 or http://localhost, and no page of another site. For a proxy: `dyn dev --allow-origin`.";
        Err(Problem::new(StatusCode::FORBIDDEN, "foreign_site", detail, advice))
    };
    let host = host_of(request)?;
    let header = headers::text(request.headers(), &HOST)?;
    let proxy_names = || proxies.iter().filter_map(|it| Some(name_of(it.split_once("://")?.1)));
    let names = || ["127.0.0.1", "localhost", "[::1]"].into_iter().chain(proxy_names());
    let is_local = |host| names().any(|name| name.eq_ignore_ascii_case(name_of(host)));
    if ![host, header.unwrap_or(host)].into_iter().all(is_local) {
        return refuse(format!("the request is for the host {host:?}, not for this machine"));
    }
    let mut allowed = proxies.iter().chain(cors_origins);
    match headers::text(request.headers(), &ORIGIN)? {
        Some(origin) if allowed.any(|known| known.eq_ignore_ascii_case(origin)) => Ok(()),
        Some(origin) if !origin.eq_ignore_ascii_case(&format!("http://{host}")) => {
            refuse(format!("the request comes from a page of {origin:?}"))
        }
        _ if is_foreign_change(request)? => {
            refuse("the request would change data, and comes from a page of another site".into())
        }
        _ => Ok(()),
    }
}

/// Checks a request whose only credential is a certificate.
pub(crate) fn check_own_site<B>(request: &Request<B>) -> Result<(), Problem> {
    if !is_foreign_change(request)? {
        return Ok(());
    }
    let detail = "the request comes from a page of another site, and has only a certificate";
    let advice = "Send a token, and name the page's origin in `--cors-origin`.";
    Err(Problem::new(StatusCode::FORBIDDEN, "foreign_site", detail, advice))
}

/// Whether a browser asks for a change, and not for a page of the gateway itself.
fn is_foreign_change<B>(request: &Request<B>) -> Result<bool, Problem> {
    if request.method().is_safe() && !touches(request.uri()) {
        return Ok(false);
    }
    // An image or a link has no `Origin`. `none` is foreign, too: a link in a mail program has it.
    if let Some(site) = request.headers().get("sec-fetch-site") {
        return Ok(site != "same-origin");
    }
    // Older browsers send only this header, and programs send neither.
    let Some(origin) = headers::text(request.headers(), &ORIGIN)? else { return Ok(false) };
    let host = host_of(request)?;
    Ok(origin.split_once("://").is_none_or(|(_, page)| !page.eq_ignore_ascii_case(host)))
}

/// The host and the port that a request is for. HTTP/2 has them in the URI.
fn host_of<B>(request: &Request<B>) -> Result<&str, Problem> {
    let header = headers::text(request.headers(), &HOST)?;
    Ok(request.uri().authority().map(Authority::as_str).or(header).unwrap_or_default())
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
    use super::*;

    fn request(method: &str, uri: &str, headers: &[(&str, Option<&str>)]) -> Request<()> {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            if let Some(value) = value {
                request = request.header(*name, *value);
            }
        }
        request.body(()).unwrap()
    }

    #[test]
    fn other_sites_change_nothing() {
        for (site, origin, may_change) in [
            (None, None, true),
            (Some("same-origin"), None, true),
            (None, Some("http://localhost:7480"), true),
            (Some("same-site"), None, false),
            (Some("cross-site"), None, false),
            (Some("none"), None, false),
            (None, Some("http://localhost:3000"), false),
            (None, Some("null"), false),
        ] {
            let headers =
                [("host", Some("localhost:7480")), ("sec-fetch-site", site), ("origin", origin)];
            for (method, uri) in [("POST", "/k"), ("GET", "/k?touch=1d"), ("HEAD", "/k?touch")] {
                let change = request(method, uri, &headers);
                assert_eq!(check_own_site(&change).is_ok(), may_change, "{change:?}");
                assert_eq!(check_local(&change, &[], &[]).is_ok(), may_change, "{change:?}");
            }
            assert!(check_own_site(&request("GET", "/k", &headers)).is_ok());
        }
    }

    #[test]
    fn allowed_page_changes_only_a_local_listener() {
        let page = "http://localhost:3000";
        let headers = [
            ("host", Some("localhost:7480")),
            ("sec-fetch-site", Some("same-site")),
            ("origin", Some(page)),
        ];
        let change = request("PUT", "/k", &headers);
        assert!(check_local(&change, &[], &[page.into()]).is_ok());
        assert!(check_own_site(&change).is_err());
    }

    #[test]
    fn foreign_pages_are_refused() {
        let check = |host: Option<&str>, origin: Option<&str>| {
            let request = request("GET", "/", &[("host", host), ("origin", origin)]);
            check_local(&request, &["https://dev.test:8443".into()], &[]).is_ok()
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
            let checked = check_local(&request("GET", uri, &[]), &[], &[]);
            assert_eq!(checked.is_ok(), is_local, "{uri}");
        }
    }
}
