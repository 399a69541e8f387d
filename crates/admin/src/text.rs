//! How messages show names, lists, sizes and times.

use std::fmt::{Display, Write};
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;

/// The last millisecond of the year 9999: RFC 3339 has no later time.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// `1 key`, `2 keys`.
pub fn count(number: u64, noun: &str) -> String {
    let s = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{s}")
}

/// Items separated by commas: `n1, n2`.
pub fn join<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// A number of bytes: `1.5 MiB`.
pub fn bytes(count: u64) -> String {
    ByteSize(count).to_string()
}

/// Reads `256MiB`, `1.5 GB` or a whole number of bytes.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let text = text.trim();
    if !text.ends_with(char::is_alphabetic) {
        // The library would take `1.5` for one byte.
        return text.parse().ok();
    }
    // The library saturates.
    text.parse().ok().map(|ByteSize(bytes)| bytes).filter(|bytes| *bytes < u64::MAX)
}

/// Like [`parse_bytes`], with advice for a wrong text.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let advice = || "write a size, for example 256MiB, 1.5GB or 4096".into();
    parse_bytes(text).ok_or_else(advice)
}

/// A time in milliseconds since 1970: `2026-01-31T12:00:00Z`.
pub fn utc(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// A duration without the parts that are too small to matter: `3h 5m`.
pub fn duration(ms: u64) -> String {
    let precision_ms = match ms {
        0..1000 => 1,
        1000..3_600_000 => 1000,
        3_600_000..86_400_000 => 60_000,
        _ => 3_600_000,
    };
    humantime::format_duration(Duration::from_millis(ms - ms % precision_ms)).to_string()
}

/// The exact lifetime of a bucket's values, as `dyn bucket set` takes it: `90m`, `none`.
pub fn ttl(ms: Option<u64>) -> String {
    let Some(ms) = ms else { return "none".into() };
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms % size == 0).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

/// The exact quota of a bucket, as `dyn bucket set` takes it: `10GiB`, `500MB`, `none`.
pub fn quota(bytes: Option<u64>) -> String {
    let Some(bytes) = bytes else { return "none".into() };
    let binary = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let decimal = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB")];
    let units = binary.into_iter().chain(decimal).filter(|(size, _)| bytes % size == 0);
    let (size, unit) = units.max().unwrap_or((1, "B"));
    format!("{}{unit}", bytes / size)
}

/// `a, b and c`
pub fn list<T: std::fmt::Display>(items: &[T]) -> String {
    match items {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", join(first)),
        _ => join(items),
    }
}

/// The first eight items, and the number of the others.
pub fn some<T: std::fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    match (join(items.by_ref().take(8)), items.count()) {
        (first, 0) => first,
        (first, more) => format!("{first} and {more} more"),
    }
}

/// `text` on one line, with control characters escaped: text from files, keys and nodes must not
/// break the line or control the terminal.
pub fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace().map(printable)).join(" ")
}

/// `text` with control characters escaped.
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if controls_terminal(c) {
            // Writing to a string cannot fail.
            let _ = write!(out, "{}", c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// `word` as one argument in a shell, so that the shell executes no part of a user's text.
pub fn quoted(word: &str) -> String {
    // shlex would also quote `n1=db1,zone=süd`. zsh expands an `=` that begins a word.
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:=,@+".contains(letter);
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.into();
    }
    shlex::try_quote(&printable(word)).expect("printable text has no NUL").into_owned()
}

/// Whether `c` is a control character, or reorders the text around it.
pub fn controls_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_lists() {
        assert_eq!((count(1, "key"), count(0, "key")), ("1 key".into(), "0 keys".into()));
        assert_eq!(join(["n1", "n2"]), "n1, n2");
        assert_eq!(join([0; 0]), "");
        let shown = [0, 1023, 1536, 1 << 20, 5 << 30].map(bytes);
        assert_eq!(shown, ["0 B", "1023 B", "1.5 KiB", "1.0 MiB", "5.0 GiB"]);
    }

    #[test]
    fn times_and_durations() {
        assert_eq!(utc(951_782_399_999), "2000-02-28T23:59:59Z");
        assert_eq!(utc(u64::MAX), "9999-12-31T23:59:59Z");
        let shown = [0, 999, 59_999, 61_000, 7_265_000, 90_000_000].map(duration);
        assert_eq!(shown, ["0s", "999ms", "59s", "1m 1s", "2h 1m", "1day 1h"]);
        let shown = [None, Some(1500), Some(5_400_000), Some(31 * 86_400_000)].map(ttl);
        assert_eq!(shown, ["none", "1500ms", "90m", "31d"]);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(one_line(" a\n  b\tc\r\n"), "a b c");
        assert_eq!(one_line("key \u{1b}[2Jx"), "key \\u{1b}[2Jx");
        assert_eq!(printable("a\u{202e}b"), "a\\u{202e}b");
        assert_eq!(printable("a b\0é"), "a b\\u{0}é");
    }

    #[test]
    fn sizes_have_units_or_none() {
        for (text, bytes) in [("0", 0), ("4096", 4096), ("256Mi", 256 << 20), (" 1.5 kB", 1500)] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5", "1,5GB", "99999999EiB", "1h"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn quoted_words_are_one_argument() {
        for (word, shown) in [
            ("n1=db1:7401,zone=süd", "n1=db1:7401,zone=süd"),
            ("", "''"),
            ("=ls", "'=ls'"),
            ("[::1]:7401", "'[::1]:7401'"),
            ("a $(b) !c", "'a $(b) !c'"),
            ("it's", r#""it's""#),
            ("it's $5", r#""it's "'$5'"#),
        ] {
            assert_eq!(quoted(word), shown);
        }
        assert_eq!(shlex::split(&quoted("a\0")).unwrap(), [r"a\u{0}"]);
    }
}
