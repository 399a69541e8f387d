//! Reads `ttl` and `expires_ms`.

use dynkv_client::proto::Lifetime;
use dynkv_client::typed::parse_lifetime;

use crate::problem::Problem;

/// The lifetime that a put or a bucket asks for.
pub(crate) fn parse(
    ttl: Option<&str>,
    ttl_ms: Option<&str>,
    expires_ms: Option<&str>,
) -> Result<Lifetime, Problem> {
    parse_lifetime(ttl, ttl_ms, expires_ms).map_err(|error| Problem::invalid(error.to_string()))
}

pub(crate) fn checked(lifetime: Lifetime) -> Result<Lifetime, Problem> {
    lifetime.check().map(|()| lifetime).map_err(|error| Problem::invalid(error.to_string()))
}
