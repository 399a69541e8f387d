//! Keys with their buckets, as people type and read them.

use std::fmt;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use dynkv_client::proto::{BucketError, DEFAULT_BUCKET, check_bucket_name};
use thiserror::Error;

use crate::text::printable;

/// A key and its bucket, written as `BUCKET/KEY`.
///
/// The first slash separates the two; a key may contain further slashes. Without a slash the bucket
/// is `default`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The name of the bucket.
    pub bucket: String,
    /// The key within the bucket.
    pub key: Vec<u8>,
}

/// Why an argument is not a key.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AddressError {
    /// Nothing follows the bucket.
    #[error("'{}' has an empty key: write BUCKET/KEY, or KEY alone for the bucket '{DEFAULT_BUCKET}'", printable(.text))]
    EmptyKey {
        /// The whole argument.
        text: String,
    },
    /// The key should be in hexadecimal, and is not.
    #[error("'{}' is not a key in hexadecimal: give an even number of the digits 0-9 and a-f", printable(.text))]
    Hex {
        /// The key as it was typed.
        text: String,
    },
    #[error(
        "'{key}' may be BUCKET/KEY, as `dyn ls` prints it, or a key that begins with '{bucket}/': {advice}"
    )]
    /// A key without its bucket begins with the name of that bucket.
    Ambiguous {
        /// The name of the bucket.
        bucket: String,
        /// The key as messages show it.
        key: String,
        /// What to type instead.
        advice: &'static str,
    },
    /// No bucket can have this name.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

impl Address {
    /// Reads `BUCKET/KEY`; with `hex`, the key is written in hexadecimal.
    pub fn parse(text: &str, hex: bool) -> Result<Address, AddressError> {
        Address::from_bytes(text.as_bytes(), hex)
    }

    /// Like [`parse`](Address::parse), for a key that need not be UTF-8.
    pub fn from_bytes(text: &[u8], hex: bool) -> Result<Address, AddressError> {
        let lossy = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let (bucket, key) = match text.iter().position(|byte| *byte == b'/') {
            Some(at) => (lossy(&text[..at]), &text[at + 1..]),
            None => (DEFAULT_BUCKET.into(), text),
        };
        check_bucket_name(&bucket)?;
        if key.is_empty() {
            return Err(AddressError::EmptyKey { text: lossy(text) });
        }
        let key = match hex {
            true => HEXLOWER_PERMISSIVE
                .decode(key)
                .map_err(|_| AddressError::Hex { text: lossy(key) })?,
            false => key.to_vec(),
        };
        Ok(Address { bucket, key })
    }
}

/// The key in `text`, if that is an address in `bucket`.
pub fn key_in<'a>(bucket: &str, text: &'a [u8]) -> Option<&'a [u8]> {
    text.strip_prefix(bucket.as_bytes())?.strip_prefix(b"/")
}

/// Refuses a bare key of `bucket` that looks like a whole address.
pub fn check_bare(bucket: &str, key: &[u8], advice: &'static str) -> Result<(), AddressError> {
    if key_in(bucket, key).is_some() {
        return Err(AddressError::Ambiguous { bucket: bucket.into(), key: show_key(key), advice });
    }
    Ok(())
}

/// `BUCKET/KEY` for messages, in quotes if it has a blank that would not show otherwise.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = with_visible_blanks(&show_key(&self.key));
        let has_blank = [&self.bucket, &key].iter().any(|part| part.trim() != **part);
        let quote = if has_blank { "'" } else { "" };
        write!(f, "{quote}{}/{key}{quote}", self.bucket)
    }
}

/// A key for messages, shortened: its text, or hexadecimal if it is not UTF-8.
pub fn show_key(key: &[u8]) -> String {
    const CHARS_MAX: usize = 80;
    let Ok(text) = str::from_utf8(key) else {
        let shown = HEXLOWER.encode(&key[..key.len().min(CHARS_MAX / 2)]);
        let more = if shown.len() < key.len() * 2 { "..." } else { "" };
        return format!("{shown}{more} (hex)");
    };
    let mut shown: String = text.chars().take(CHARS_MAX).collect();
    if shown.len() < text.len() {
        shown.push_str("...");
    }
    printable(&shown)
}

/// Escapes the characters that look like a single space, or like nothing. A message on one line
/// would also drop repeated spaces.
fn with_visible_blanks(text: &str) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        let is_hidden = match letter {
            ' ' => shown.ends_with(' '),
            '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}' => true,
            _ => letter.is_whitespace(),
        };
        if is_hidden {
            shown.extend(letter.escape_unicode());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// A key in full for a table cell or a terminal: its text, or hexadecimal if that is asked for.
pub fn key_cell(key: &[u8], hex: bool) -> String {
    if hex { HEXLOWER.encode(key) } else { printable(&String::from_utf8_lossy(key)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(text: &str, bucket: &str, key: &[u8]) {
        let expected = Address { bucket: bucket.into(), key: key.into() };
        assert_eq!(Address::parse(text, false), Ok(expected), "{text}");
    }

    #[test]
    fn first_slash_separates_bucket_and_key() {
        check("carts/alice", "carts", b"alice");
        check("alice", "default", b"alice");
        check("a/b/c", "a", b"b/c");
        check("a//c", "a", b"/c");
        check("a/ ", "a", b" ");
        check("düne/ü", "düne", "ü".as_bytes());
    }

    #[test]
    fn invalid_addresses_are_refused() {
        for text in ["", "carts/"] {
            let error = Address::parse(text, false).unwrap_err();
            assert_eq!(error, AddressError::EmptyKey { text: text.into() });
        }
        for text in ["/alice", "/", "a\nb/c"] {
            let error = Address::parse(text, false).unwrap_err();
            assert!(matches!(error, AddressError::Bucket(_)), "{text}: {error}");
        }
        assert!(Address::parse(&format!("{}/k", "b".repeat(65)), false).is_err());
    }

    #[test]
    fn hexadecimal_keys() {
        let parse = |text| Address::parse(text, true).map(|address| address.key);
        assert_eq!(parse("b/00fF"), Ok(vec![0, 255]));
        assert_eq!(parse("00"), Ok(vec![0]));
        for text in ["b/0", "b/0g", "b/00 ", "b/0é"] {
            assert!(matches!(parse(text), Err(AddressError::Hex { .. })), "{text}");
        }
    }

    #[test]
    fn shown_keys_are_short_and_printable() {
        assert_eq!(show_key(b"a\x1b[2J"), "a\\u{1b}[2J");
        assert_eq!(show_key(&[0xff, 1]), "ff01 (hex)");
        assert_eq!(show_key("é".repeat(81).as_bytes()), format!("{}...", "é".repeat(80)));
        assert!(show_key(&[0xff; 1024]).len() < 100);
        assert_eq!(key_cell(b"\x1b\xff", false), "\\u{1b}\u{fffd}");
        assert_eq!(key_cell(b"\x1b\xff", true), "1bff");
    }

    #[test]
    fn blanks_show_in_messages() {
        for (text, shown) in [
            ("users/anna b", "users/anna b"),
            ("users/anna ", "'users/anna '"),
            ("users/ anna", "'users/ anna'"),
            (" users/anna", "' users/anna'"),
            ("users/anna  b", r"users/anna \u{20}b"),
            ("users/anna\u{a0}", r"users/anna\u{a0}"),
            ("users/\u{200b}anna", r"users/\u{200b}anna"),
        ] {
            assert_eq!(Address::parse(text, false).unwrap().to_string(), shown);
        }
    }

    proptest! {
        #[test]
        fn valid_addresses_round_trip(text in "[^/]{0,5}/?.{0,20}") {
            if let Ok(Address { bucket, key }) = Address::parse(&text, false) {
                let key = String::from_utf8(key).unwrap();
                let whole = format!("{bucket}/{key}");
                prop_assert!(text == whole || (bucket == "default" && text == key));
            }
        }
    }
}
