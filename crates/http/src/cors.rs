//! Lets the pages of chosen origins call the gateway from a browser (CORS).
//!
//! No answer allows credentials, so a page cannot use the browser's client certificate to read. It
//! needs a token.

use std::time::Duration;

use axum::Router;
use axum::http::Method;
use axum::http::header::ORIGIN;
use tower_http::cors::{AllowHeaders, AllowOrigin, Any, CorsLayer};

/// How long a browser may remember the answer to a preflight.
const PREFLIGHT_AGE_MAX: Duration = Duration::from_mins(10);

/// Wraps the whole router: a preflight has no credentials, and a page must see refusals.
pub(crate) fn add(router: Router, origins: &[String]) -> Router {
    if origins.is_empty() {
        return router;
    }
    let origins = origins.to_vec();
    // `AllowOrigin::list` would tell upper from lower case, unlike the checks in `sites`.
    let allowed = AllowOrigin::predicate(move |origin, _| {
        origins.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(origin.as_bytes()))
    });
    let cors = CorsLayer::new()
        .allow_origin(allowed)
        .allow_methods([Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE])
        // `*` would not include `Authorization`.
        .allow_headers(AllowHeaders::mirror_request())
        // No list could name all `Dynkv-Meta-` headers.
        .expose_headers(Any)
        .max_age(PREFLIGHT_AGE_MAX)
        .vary([ORIGIN]);
    router.layer(cors)
}
