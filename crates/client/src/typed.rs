//! Times, lifetimes and tags as people type them.
//!
//! The command line, the gateway and imports all read them here, so they accept the same texts.
//!
//! ```
//! use dynkv_client::proto::Lifetime;
//! use dynkv_client::typed::parse_ttl;
//!
//! assert_eq!(parse_ttl("30m"), Ok(Lifetime::ForMs(1_800_000)));
//! assert!(parse_ttl("30M").is_err());
//! ```

use std::time::Duration;

use dynkv_proto::{Digest, Lifetime};
use thiserror::Error;

/// A text was refused. The message says what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct TypedError(String);

/// Reads `90s`, `1h 30m` or `7d`. A whole number without a unit counts in `plain`.
pub fn parse_time(text: &str, plain: Duration) -> Option<Duration> {
    let text = text.trim();
    // Programs that compute with floating-point numbers write 600 as 600.0.
    match text.strip_suffix(".0").unwrap_or(text).parse() {
        Ok(number) => plain.checked_mul(number),
        // To the library these are months, and to people minutes or millions.
        Err(_) if text.contains('M') => None,
        // It panics if the parts add up to exactly 2^64 seconds, which takes more digits.
        Err(_) if text.bytes().filter(u8::is_ascii_digit).count() > 18 => None,
        Err(_) => humantime::parse_duration(text).ok(),
    }
}

/// Reads a number of milliseconds, such as `1500` or `1500.25`, and rounds it.
pub fn parse_ms(text: &str) -> Option<u64> {
    /// Above this, a floating-point number has lost digits.
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let text = text.trim();
    text.parse().ok().or_else(|| {
        let ms: f64 = text.parse().ok()?;
        (0.0..EXACT_MAX).contains(&ms).then(|| ms.round() as u64)
    })
}

/// Reads a ttl: `30m`, `7d`, plain seconds, or `none`.
///
/// # Errors
/// [`TypedError`] unless it is `none`, or from 1 ms to 100 years.
pub fn parse_ttl(text: &str) -> Result<Lifetime, TypedError> {
    if text.trim() == "none" {
        return Ok(Lifetime::Unlimited);
    }
    let time = parse_time(text, Duration::from_secs(1));
    let lifetime = time.and_then(|time| time.as_millis().try_into().ok()).map(Lifetime::ForMs);
    checked(lifetime, "write a time from 1ms to 100 years (100y), for example 30m or 7d, or none")
}

/// Reads the lifetime of a value from the members or parameters of these names.
///
/// # Errors
/// [`TypedError`] if one of them is invalid, or if several are given. The message names them.
pub fn parse_lifetime(
    ttl: Option<&str>,
    ttl_ms: Option<&str>,
    expires_ms: Option<&str>,
) -> Result<Lifetime, TypedError> {
    let (name, text, lifetime) = match (ttl, ttl_ms, expires_ms) {
        (None, None, None) => return Ok(Lifetime::OfBucket),
        (Some(text), None, None) => ("ttl", text, parse_ttl(text)),
        (None, Some(text), None) => {
            let advice = "write milliseconds, from 1ms to 100 years";
            ("ttl_ms", text, checked(parse_ms(text).map(Lifetime::ForMs), advice))
        }
        (None, None, Some(text)) => {
            let advice =
                "write a time from 1973 to 9999 in milliseconds since 1970, not in seconds";
            ("expires_ms", text, checked(parse_ms(text).map(Lifetime::UntilMs), advice))
        }
        (Some(_), Some(_), _) => return Err(TypedError("give either ttl or ttl_ms".into())),
        (Some(_), None, _) => return Err(TypedError("give either ttl or expires_ms".into())),
        (None, Some(_), _) => return Err(TypedError("give either ttl_ms or expires_ms".into())),
    };
    lifetime.map_err(|advice| TypedError(format!("{name} is {text:?}: {advice}")))
}

fn checked(lifetime: Option<Lifetime>, advice: &str) -> Result<Lifetime, TypedError> {
    lifetime.filter(|lifetime| lifetime.check().is_ok()).ok_or_else(|| TypedError(advice.into()))
}

/// Reads the [tag](crate::Fetched::tag) of a key. It may have quotes, and the hyphens of a UUID.
///
/// # Errors
/// [`TypedError`] unless it has 32 hexadecimal digits.
pub fn parse_tag(text: &str) -> Result<Digest, TypedError> {
    let digits = text.trim_matches('"').replace('-', "");
    let is_tag = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let tag = u128::from_str_radix(&digits, 16).ok().filter(|_| is_tag);
    let advice =
        "write the 32 hexadecimal digits of \"tag\" in a read, or 32 zeros for an absent key";
    tag.map(Digest).ok_or_else(|| TypedError(advice.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units_or_none() {
        let seconds = |text| parse_time(text, Duration::from_secs(60)).map(|time| time.as_secs());
        let texts = ["2", "2.0", "90s", "1h 30m", "1.5h"];
        assert_eq!(texts.map(seconds), [120, 120, 90, 5400, 5400].map(Some));
        assert_eq!(["", "5M", "-1", "1.5", "1MiB"].map(seconds), [None; 5]);
    }

    #[test]
    fn bad_and_overflowing_ttls_are_refused() {
        for (text, ms) in [("30m", 1_800_000), ("5", 5000), ("1ms", 1), ("1h30m", 5_400_000)] {
            assert_eq!(parse_ttl(text), Ok(Lifetime::ForMs(ms)), "{text}");
        }
        assert_eq!(parse_ttl("none"), Ok(Lifetime::Unlimited));
        assert!(parse_ttl("100y").is_ok());
        let huge = [
            "101y",
            "18446744073709551615",
            "18446744073709551615s1000ms",
            "18446744073709551615s 999999999ns 1ns",
            "99999999999999d",
        ];
        for text in ["", "0", "0s", "5us", "-1", "30M", "never", "é"].into_iter().chain(huge) {
            assert!(parse_ttl(text).is_err(), "{text}");
        }
    }

    #[test]
    fn lifetime_is_given_once_and_in_milliseconds() {
        let until = |text| parse_lifetime(None, None, Some(text));
        for text in ["4102444800000", "4102444800000.0", "4102444799999.7", "4.1024448e12"] {
            assert_eq!(until(text), Ok(Lifetime::UntilMs(4_102_444_800_000)), "{text}");
        }
        for text in ["", "1800000000", "-1", "NaN", "inf", "1e30", "18446744073709551615"] {
            assert!(until(text).is_err(), "{text}");
        }
        assert_eq!(parse_lifetime(None, None, None), Ok(Lifetime::OfBucket));
        assert_eq!(parse_lifetime(None, Some("5"), None), Ok(Lifetime::ForMs(5)));
        assert!(parse_lifetime(None, Some("0"), None).is_err());
        assert!(parse_lifetime(Some("1s"), None, Some("4102444800000")).is_err());
    }

    #[test]
    fn printed_tags_are_read() {
        for tag in [Digest(0), Digest(7), Digest(u128::MAX)] {
            assert_eq!(parse_tag(&tag.to_string()), Ok(tag));
        }
        assert!(parse_tag("7").is_err() && parse_tag(&format!("+{:031}", 0)).is_err());
    }
}
