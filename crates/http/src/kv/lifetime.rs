//! Reads `ttl` and `expires_ms`.

use dynkv_client::proto::Lifetime;

use crate::address::parse_duration;
use crate::json::millis;
use crate::problem::Problem;

/// The lifetime that a put asks for.
pub(crate) fn parse(ttl: Option<&str>, expires_ms: Option<u64>) -> Result<Lifetime, Problem> {
    match (ttl, expires_ms) {
        (None, None) => Ok(Lifetime::OfBucket),
        (Some(ttl), None) => Ok(parse_ttl(ttl)?.map_or(Lifetime::Unlimited, Lifetime::ForMs)),
        (None, Some(ms)) => checked(Lifetime::UntilMs(ms)),
        (Some(_), Some(_)) => Err(Problem::invalid("give either ttl or expires_ms")),
    }
}

pub(crate) fn checked(lifetime: Lifetime) -> Result<Lifetime, Problem> {
    lifetime.check().map(|()| lifetime).map_err(|error| Problem::invalid(error.to_string()))
}

/// Reads `30m` or plain seconds as milliseconds, and `none` as `None`.
pub(crate) fn parse_ttl(text: &str) -> Result<Option<u64>, Problem> {
    if text == "none" {
        return Ok(None);
    }
    // To the library `30M` is months, and to people minutes.
    match parse_duration(text).filter(|_| !text.contains('M')).map(millis) {
        Some(ms) if Lifetime::ForMs(ms).check().is_ok() => Ok(Some(ms)),
        _ => Err(Problem::invalid(format!(
            "ttl is {text:?}: write a time from 1ms to 100 years, for example 30m or 7d, or none"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_have_limits() {
        assert_eq!(parse(Some("30m"), None), Ok(Lifetime::ForMs(1_800_000)));
        assert_eq!(parse(Some("2"), None), Ok(Lifetime::ForMs(2000)));
        assert_eq!(parse(Some("none"), None), Ok(Lifetime::Unlimited));
        assert_eq!(parse(None, Some(1 << 40)), Ok(Lifetime::UntilMs(1 << 40)));
        assert!(parse(None, Some(1_800_000_000)).is_err(), "seconds");
        let overflow = "18446744073709551615s 999999999ns 1ns";
        for ttl in ["", "0", "-1", "1us", "30M", "101y", "soon", "18446744073709551615", overflow] {
            assert!(parse(Some(ttl), None).is_err(), "{ttl}");
        }
        assert!(parse(None, Some(u64::MAX)).is_err() && parse(Some("1s"), Some(7)).is_err());
    }
}
