//! Dates in the spellings that have one meaning: the year first, or the month as a word.

use std::time::{Duration, UNIX_EPOCH};

const MONTHS: &str =
    "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

/// Reads a date, perhaps with a time and a zone. Returns its milliseconds since 1970, and whether
/// it lacks a zone.
pub(super) fn date(text: &str) -> Option<(u64, bool)> {
    let (day, rest) = day(text)?;
    let rest = if rest.is_empty() { "00:00" } else { rest.strip_prefix(['T', ' '])? };
    let is_zone = |letter: char| !letter.is_ascii_digit() && !matches!(letter, ':' | '.');
    let (time, zone) = rest.split_at(rest.find(is_zone).unwrap_or(rest.len()));
    let zero = if time.find(':') == Some(1) { "0" } else { "" };
    let seconds = if time.matches(':').count() == 1 { ":00" } else { "" };
    let local = humantime::parse_rfc3339(&format!("{day}T{zero}{time}{seconds}Z")).ok()?;
    let utc = match zone.trim_start().split_at_checked(1) {
        None | Some(("Z", "") | ("U", "TC") | ("G", "MT")) => local,
        Some(("+", digits)) => local.checked_sub(offset(digits)?)?,
        Some(("-", digits)) => local.checked_add(offset(digits)?)?,
        Some(_) => return None,
    };
    Some((utc.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64, zone.is_empty()))
}

/// Whether `text` begins like `04/03/2031`, which is in March or in April.
pub(super) fn has_year_last(text: &str) -> bool {
    let is_number = |word: &str| word.parse::<u16>().is_ok();
    three_words(text)
        .is_some_and(|(words, _)| words[0].len() <= 2 && words.into_iter().all(is_number))
}

/// The day at the start of `text` as `2031-03-04`, and the rest.
fn day(text: &str) -> Option<(String, &str)> {
    let (first, rest) = word(text)?;
    let text = if position(WEEKDAYS, first).is_some() { after_separator(rest)? } else { text };
    let ([first, second, third], rest) = three_words(text)?;
    let (year, month, day) = if first.len() == 4 && first.parse::<u16>().is_ok() {
        (first, position(MONTHS, second).or(second.parse().ok())?, third)
    } else if let Some(month) = position(MONTHS, first) {
        (third, month, second)
    } else {
        (third, position(MONTHS, second)?, first)
    };
    // A shorter year could also be a day.
    (year.len() == 4).then(|| (format!("{year}-{month:02}-{day:0>2}"), rest))
}

fn three_words(text: &str) -> Option<([&str; 3], &str)> {
    let (first, rest) = word(text)?;
    let (second, rest) = word(after_separator(rest)?)?;
    let (third, rest) = word(after_separator(rest)?)?;
    Some(([first, second, third], rest))
}

/// The letters or the digits at the start of `text`, and the rest.
fn word(text: &str) -> Option<(&str, &str)> {
    let is_number = text.starts_with(|it: char| it.is_ascii_digit());
    let belongs = if is_number { u8::is_ascii_digit } else { u8::is_ascii_alphabetic };
    let length = text.bytes().take_while(belongs).count();
    (length > 0).then(|| text.split_at(length))
}

fn after_separator(text: &str) -> Option<&str> {
    Some(text.strip_prefix(['-', '/', '.', ',', ' '])?.trim_start_matches([',', ' ']))
}

/// The place of the name that `word` is or abbreviates, from 1 on.
fn position(names: &str, word: &str) -> Option<usize> {
    let word = word.to_ascii_lowercase();
    let index = names.split(' ').position(|name| word.len() >= 3 && name.starts_with(&word))?;
    Some(index + 1)
}

/// Reads the distance of a time zone from UTC: `01`, `0130` or `01:30`.
fn offset(digits: &str) -> Option<Duration> {
    let (hours, minutes) = match digits.len() {
        ..=2 => (digits, "00"),
        length => digits.split_once(':').or(digits.split_at_checked(length - 2))?,
    };
    let hours: u64 = hours.parse().ok()?;
    let minutes: u64 = minutes.parse().ok()?;
    (hours < 24 && minutes < 60).then(|| Duration::from_secs((hours * 60 + minutes) * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARCH_4_MS: u64 = 1_930_348_800_000;

    #[test]
    fn spellings_with_one_meaning_are_read() {
        for text in [
            "2031-03-04",
            "2031/03/04",
            "2031.3.4",
            "2031-Mar-04",
            "4 Mar 2031",
            "04-MAR-2031",
            "4. March 2031",
            "Mar. 4, 2031",
            "Tuesday, March 4, 2031",
        ] {
            assert_eq!(date(text), Some((MARCH_4_MS, true)), "{text}");
        }
        for text in ["Tue, 04 Mar 2031 09:30:00 GMT", "2031/3/4 9:30Z", "2031-03-04T10:30+01"] {
            assert_eq!(date(text), Some((MARCH_4_MS + 34_200_000, false)), "{text}");
        }
    }

    #[test]
    fn other_spellings_are_refused() {
        for text in ["04/03/2031", "4.3.2031", "31/03/04", "25-03-2031 12:00"] {
            assert!(date(text).is_none() && has_year_last(text), "{text}");
        }
        for text in [
            "4 Mar 31",
            "4 Ma 2031",
            "Mar 2031",
            "2031/13/04",
            "2031/02/30",
            "2031-03-004",
            "4 Mar 2031 9:30 PM",
            "4 Mar 2031 9:30 EST",
            "4 März 2031",
            "",
        ] {
            assert!(date(text).is_none() && !has_year_last(text), "{text}");
        }
    }
}
