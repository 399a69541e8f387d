//! How messages show names, numbers, sizes and times, and how arguments are written.

use std::fmt::Write;

pub(crate) use dynkv_admin::text::*;
pub(crate) use dynkv_daemon::config::parse_duration;

/// Any bytes as printable text, from which `printf %b` makes the same bytes again.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    if is_plain(bytes)
        && !bytes.contains(&b'\\')
        && let Ok(text) = str::from_utf8(bytes)
    {
        return text.into();
    }
    let mut out = String::with_capacity(bytes.len());
    let octal = |out: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let digits = [0, byte >> 6, byte >> 3 & 7, byte & 7];
            out.push('\\');
            out.extend(digits.map(|digit| char::from(b'0' + digit)));
        }
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' | '\t' | '\n' | '\r' => out.extend(c.escape_default()),
                _ if controls_terminal(c) => octal(&mut out, c.encode_utf8(&mut [0; 4]).as_bytes()),
                _ => out.push(c),
            }
        }
        octal(&mut out, chunk.invalid());
    }
    out
}

/// JSON in which the remaining characters that can control a terminal are escaped, too.
pub(crate) fn printable_json(json: &str) -> String {
    if is_plain(json.as_bytes()) {
        return json.into();
    }
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if controls_terminal(c) {
            // Writing to a string cannot fail.
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    out
}

/// Whether all bytes are printable ASCII. Without an early exit, many are checked at once.
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'))
}

/// Lines of at most `width` columns. Commands in backticks stay on one line, so that they can be
/// copied.
pub(crate) fn wrapped(text: &str, width: usize) -> Vec<String> {
    const JOINED: char = '\u{a0}';
    let mut is_command = false;
    let join = |letter: char| {
        is_command ^= letter == '`';
        if is_command && letter == ' ' { JOINED } else { letter }
    };
    let text: String = text.chars().map(join).collect();
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.into_iter().map(|line| line.replace(JOINED, " ")).collect()
}

/// Reads bytes per second: `8MiB`, `500kB` or `1000000`, each with or without `/s`.
pub(crate) fn parse_rate(text: &str) -> Result<u64, String> {
    match parse_bytes(text.strip_suffix("/s").unwrap_or(text)) {
        Some(bytes @ 1024..) => Ok(bytes),
        _ => Err("write bytes per second, at least 1KiB, for example 500kB, 8MiB or 1GiB".into()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn long_text_is_wrapped_between_words_and_commands() {
        let text = "start it: `dyn dev start n3`, or wait";
        assert_eq!(wrapped(text, 20), ["start it:", "`dyn dev start n3`,", "or wait"]);
        assert_eq!(wrapped(text, 3).len(), 5);
        assert_eq!(wrapped(text, 100), [text]);
    }

    #[test]
    fn durations_are_read() {
        for (text, ms) in [
            ("5", 5000),
            ("5s", 5000),
            ("500ms", 500),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "0", "0ms", "5us", "-1", "5S", "1441m", "99999999999999999999", "é"]
        {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rates_are_read() {
        for (text, bytes) in [
            ("1024", 1024),
            ("4KiB", 4096),
            ("500kB", 500_000),
            ("8MiB", 8 << 20),
            ("8MiB/s", 8 << 20),
            ("1GB/s", 1_000_000_000),
        ] {
            assert_eq!(parse_rate(text), Ok(bytes), "{text}");
        }
        for text in ["", "/s", "0", "1023", "-1", "none", "é"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
