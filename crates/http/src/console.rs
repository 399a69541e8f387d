//! The console: the page at `/`, and its files. They contain no data, so they need no credentials;
//! the requests of the page do.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, IF_NONE_MATCH,
    REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::IntoResponse;

use crate::problem::{Answer, Problem};

/// The files are loaded from here.
pub(crate) const FOLDER: &str = "/console/";

macro_rules! files {
    ($($name:literal)+) => { &[$(($name, include_str!(concat!("../console/", $name)))),+] };
}

const FILES: &[(&str, &str)] = files!(
    "address.js" "api.js" "buckets.js" "changes.js" "circle.js" "cluster.js" "dom.js" "draft.js"
    "edit.js" "editor.js" "expiry.js" "field.js" "format.js" "graph.js" "health.js" "icon.svg"
    "index.html" "key.js" "keys.js" "listing.js" "main.js" "map.js" "maplife.js" "nodes.js"
    "outcome.js" "parts.js" "playground.js" "properties.js" "ring.js" "siblings.js" "signin.js"
    "style.css" "unsaved.js" "value.js" "versions.js" "views.css"
);

/// The page loads nothing from other sites, runs no inline script, and cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'";

/// Whether a request for `/` comes from a browser that shows pages. Programs get JSON.
pub(crate) fn is_wanted(request: &HeaderMap) -> bool {
    let accepted = request.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.into_iter().any(|value| value.contains("text/html"))
}

/// The page itself.
pub(crate) fn page(request: &HeaderMap) -> Answer {
    file("index.html", request)
}

/// `GET /console/NAME`
pub(crate) async fn get(Path(name): Path<String>, request: HeaderMap) -> Answer {
    file(&name, &request)
}

/// A file, or only status 304 if the browser has it already.
fn file(name: &str, request: &HeaderMap) -> Answer {
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        let detail = format!("the console has no file {name:?}");
        return Err(Problem::new(StatusCode::NOT_FOUND, "no_path", detail, "Open the page `/`."));
    };
    let content_type = match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let etag = format!("\"{:016x}\"", hasher.finish());
    let is_known =
        request.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == etag.as_bytes());
    let status = if is_known { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
    let body = if is_known { Body::empty() } else { Body::from(*text) };
    let headers = [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "same-origin"),
        // Asked for each time, so that an upgraded node never gets files of two versions mixed.
        (CACHE_CONTROL, "no-cache"),
        (VARY, "accept"),
        (ETAG, &etag),
    ];
    Ok((status, headers, body).into_response())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn all_files_of_the_console_are_served() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
        let names = std::fs::read_dir(folder).unwrap();
        let names: BTreeSet<_> =
            names.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        let known: BTreeSet<_> = FILES.iter().map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(names, known);
        let bytes: usize = FILES.iter().map(|(_, text)| text.len()).sum();
        assert!(bytes < 200_000, "the console has {bytes} bytes");
    }

    #[test]
    fn files_load_nothing_from_elsewhere_and_parse_no_html() {
        for (name, text) in FILES {
            // The name of the XML dialect is no address to load from.
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for forbidden in [
                "http:",
                "https:",
                "innerHTML",
                "insertAdjacent",
                "eval(",
                "\"/v1",
                "`/v1",
                "\"/console",
                "style=",
            ] {
                assert!(!text.contains(forbidden), "{name} contains {forbidden}");
            }
        }
    }

    #[test]
    fn known_files_are_not_sent_again() {
        let mut request = HeaderMap::new();
        let first = file("main.js", &request).unwrap();
        assert_eq!(first.headers()[CONTENT_TYPE], "text/javascript; charset=utf-8");
        request.insert(IF_NONE_MATCH, first.headers()[ETAG].clone());
        assert_eq!(file("main.js", &request).unwrap().status(), StatusCode::NOT_MODIFIED);
        assert_eq!(file("style.css", &request).unwrap().status(), StatusCode::OK);
        assert_eq!(file("../Cargo.toml", &request).unwrap_err().status, StatusCode::NOT_FOUND);
    }

    #[test]
    fn browsers_get_the_page_and_programs_json() {
        let wanted =
            |accept: &str| is_wanted(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]));
        assert!(wanted("text/html,application/xhtml+xml,*/*;q=0.8"));
        assert!(!wanted("*/*") && !wanted("application/json") && !is_wanted(&HeaderMap::new()));
    }
}
