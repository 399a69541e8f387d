//! The lifetime in a cell: a duration, or the moment of the expiry.

use std::time::Duration;

use dynkv_client::proto::Lifetime;
use dynkv_client::typed::{parse_ms, parse_ttl};

use super::date::{date, has_year_last};
use super::row::shown;

/// From this number on, seconds are a date (1973) rather than a duration (three years).
const DATE_SECONDS_MIN: u64 = 100_000_000;
/// The year 10000. Some applications write the second before it to mean never.
const DATE_SECONDS_END: u64 = 253_402_300_800;
/// Smaller numbers are not taken for milliseconds (2001).
const DATE_MS_MIN: u64 = 1_000_000_000_000;
/// DynamoDB does not expire an item whose time is more than five years ago.
const IGNORED_AFTER: Duration = Duration::from_secs(1826 * 24 * 60 * 60);

/// Words that name another unit than seconds in the name of a column, as in `ttl_ms`. `PTTL` and
/// `PEXPIRE` are the commands of Redis for milliseconds.
const OTHER_UNITS: &str = "ns nsec nsecs us usec usecs µs ms msec msecs m min mins h hr hrs std d \
    w wk wks mo mos y yr yrs pttl pexpire tage dias días giorni ore dagen uren";
/// Parts of such words, which also count inside a word, as in `TTLHOURS`.
const OTHER_STEMS: &str =
    "nano micro milli minut hour day week month year stunde woche monat jahr heure jour horas";

/// Reads a cell of `--ttl-column`. Also returns whether it is a number without a unit.
pub(super) fn duration(text: &str, column: &str) -> Result<(Lifetime, bool), String> {
    let lacks_unit = parse_ms(text).is_some();
    if lacks_unit && names_other_unit(column) {
        return Err(format!(
            "the lifetime {} would be seconds, but its column is named {}: add a unit to each lifetime, as in 500ms, 30m or 7d",
            shown(text),
            shown(column)
        ));
    }
    if parse_ms(text).is_some_and(|number| number >= DATE_SECONDS_MIN) {
        return Err(format!(
            "the lifetime {} can be a duration or a date: use --expires-column for times since 1970, or add a unit such as s",
            shown(text)
        ));
    }
    parse_ttl(text).map(|lifetime| (lifetime, lacks_unit)).map_err(|advice| match date(text) {
        Some(_) => format!("the lifetime {} is a date: use --expires-column", shown(text)),
        None => format!("the lifetime {} is not a duration: {advice}", shown(text)),
    })
}

fn names_other_unit(column: &str) -> bool {
    // A capital letter after a small one begins a word, as in `ttlMs`.
    let (mut words, mut is_small) = (String::new(), false);
    for letter in column.chars() {
        if is_small && letter.is_ascii_uppercase() {
            words.push(' ');
        }
        is_small = letter.is_ascii_lowercase();
        words.push(letter.to_ascii_lowercase());
    }
    let words = || words.split(|letter: char| !letter.is_alphabetic());
    let is_unit = |word: &str| OTHER_UNITS.split(' ').any(|unit| unit == word);
    let is_other = |word: &str| {
        let mut rests = ["", "ttl", "lifetime"].into_iter().filter_map(|it| word.strip_prefix(it));
        rests.any(is_unit) || OTHER_STEMS.split(' ').any(|stem| word.contains(stem))
    };
    // As in `min_ttl_seconds`, but not in `milli_seconds`.
    let is_seconds = |word| ["s", "sec", "secs", "seconds"].contains(&word);
    let is_part = |word| ["nano", "micro", "milli", "m", "u", "n"].contains(&word);
    words().any(is_other) && (!words().any(is_seconds) || words().any(is_part))
}

/// Reads a cell of `--expires-column`. Also returns whether it is a date without a time zone.
pub(super) fn expiry(text: &str) -> Result<(Lifetime, bool), String> {
    let problem = |problem: &str| Err(format!("the expiry {} {problem}", shown(text)));
    // A spreadsheet has rounded such a number to a few digits.
    if text.contains("E+") {
        return problem("is rounded: format the column as a whole number, and save the file again");
    }
    let (ms, lacks_zone) = match parse_ms(text) {
        // As numbers, 203101311200 and 20310131120000 would lie centuries ahead.
        _ if matches!(text.len(), 12 | 14) && is_compact_date(text) => (0, false),
        Some(seconds @ DATE_SECONDS_MIN..DATE_SECONDS_END) => (seconds * 1000, false),
        Some(ms @ DATE_MS_MIN..) => (ms, false),
        Some(..DATE_SECONDS_MIN) => {
            return problem(
                "can be a duration or a date: use --ttl-column for seconds from now, write a date such as 2031-01-31T12:00:00Z, or leave the cell empty",
            );
        }
        _ if let Some(date) = date(text) => date,
        _ if has_year_last(text) => {
            return problem(
                "is not a clear date, because some countries write the day first, and some the month: write 2031-01-31 or 31 Jan 2031",
            );
        }
        _ => match parse_ttl(text) {
            Ok(Lifetime::Unlimited) => return Ok((Lifetime::Unlimited, false)),
            Ok(_) => return problem("is a duration: use --ttl-column"),
            Err(_) => (0, false),
        },
    };
    match Lifetime::UntilMs(ms).check() {
        Ok(()) => Ok((Lifetime::UntilMs(ms), lacks_zone)),
        Err(_) => problem(
            "is not a clear date from 1973 to 9999, or has a wrong weekday, or an unknown word or zone: write 2031-01-31, 2031-01-31T12:00:00Z, or seconds since 1970",
        ),
    }
}

/// Reads the number in the TTL attribute of an item. `None` if DynamoDB would never expire it.
pub(super) fn of_dynamodb(number: &str, now: Duration) -> Option<Lifetime> {
    let heeded = now.saturating_sub(IGNORED_AFTER).as_secs()..DATE_SECONDS_END;
    let seconds = parse_ms(number).filter(|seconds| heeded.contains(seconds))?;
    Some(Lifetime::UntilMs(seconds * 1000))
}

fn is_compact_date(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && ["19", "20", "21"].contains(&&text[..2])
}
