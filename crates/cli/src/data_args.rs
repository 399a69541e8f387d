//! Lifetimes and tags on the command line.

use std::time::Duration;

use dynkv_client::proto::{Digest, Lifetime};

use crate::typed::parse_time;

/// Reads `30m`, `7d`, plain seconds, or `none`.
pub(crate) fn parse_ttl(text: &str) -> Result<Lifetime, String> {
    let time = match text {
        "none" => return Ok(Lifetime::Unlimited),
        _ => parse_time(text, Duration::from_secs(1)),
    };
    let lifetime = time.and_then(|time| time.as_millis().try_into().ok()).map(Lifetime::ForMs);
    lifetime.filter(|lifetime| lifetime.check().is_ok()).ok_or_else(|| {
        "write a time from 1ms to 100y, for example 90s, 30m, 12h or 7d, or none".into()
    })
}

/// Reads the tag of a key.
pub(crate) fn parse_tag(text: &str) -> Result<Digest, String> {
    let is_tag = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let tag = u128::from_str_radix(text, 16).ok().filter(|_| is_tag);
    tag.map(Digest).ok_or_else(|| "write the 32 digits of \"tag\" in `get --json`".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_and_overflowing_lifetimes_are_refused() {
        for (text, ms) in [("30m", 1_800_000), ("5", 5000), ("1ms", 1), ("1h30m", 5_400_000)] {
            assert_eq!(parse_ttl(text), Ok(Lifetime::ForMs(ms)), "{text}");
        }
        assert_eq!(parse_ttl("none"), Ok(Lifetime::Unlimited));
        assert!(parse_ttl("100y").is_ok());
        let huge =
            ["101y", "18446744073709551615", "18446744073709551615s1000ms", "99999999999999d"];
        for text in ["", "0", "0s", "5us", "-1", "30M", "never", "é"].into_iter().chain(huge) {
            assert!(parse_ttl(text).is_err(), "{text}");
        }
    }

    #[test]
    fn printed_tags_are_read() {
        for tag in [Digest(0), Digest(7), Digest(u128::MAX)] {
            assert_eq!(parse_tag(&tag.to_string()), Ok(tag));
        }
        assert!(parse_tag("7").is_err() && parse_tag(&format!("+{:031}", 0)).is_err());
    }
}
