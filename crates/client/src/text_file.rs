//! Reads text files as editors and shells save them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Limit for a file with settings or certificates. Parsing takes many times its length.
const BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark, as Windows PowerShell writes it.
///
/// # Errors
/// Those of the system, and [`io::ErrorKind::InvalidData`] with the line that is not such text, or
/// for a file of more than 16 MiB.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Like [`read`], for an open file or a pipe.
///
/// # Errors
/// Like [`read`].
pub fn read_from(file: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if file.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        let reason = "it has more than 16 MiB, the limit for settings and certificates";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    decode(&bytes)
}

/// Like [`read`], for the bytes of a file.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`].
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let invalid = |what: String| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{what}; save it as UTF-8 text"))
    };
    let mut decoded = Vec::new();
    DecodeReaderBytesBuilder::new().strip_bom(true).build(bytes).read_to_end(&mut decoded)?;
    // Malformed bytes become U+FFFD. Only a file in valid UTF-8 can be known to mean that letter.
    let text = String::from_utf8_lossy(&decoded);
    if let Some(at) = text.find('\u{fffd}')
        && str::from_utf8(bytes).is_err()
    {
        let line = text[..at].split('\n').count();
        return Err(invalid(format!("line {line} is not UTF-8, or is damaged")));
    }
    if text.contains('\0') {
        return Err(invalid("it is binary, UTF-32, or UTF-16 without a byte order mark".into()));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// The number of the line with a syntax error at byte `at`, and the parser's `message`. Adds what
/// the line has that looks right and is not, as in text pasted from a document.
pub fn explain(text: &str, at: usize, message: &str) -> (usize, String) {
    let before = text.bytes().take(at).filter(|byte| *byte == b'\n').count();
    let line = text.lines().nth(before).unwrap_or_default();
    let cause = line.chars().find_map(|letter| match letter {
        '\u{a0}' | '\u{200b}' | '\u{202f}' => Some("; the line has a no-break or invisible space"),
        '\u{2018}'..='\u{201e}' => Some("; the line has typographic quotes"),
        _ => None,
    });
    (before + 1, format!("{message}{}", cause.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_characters_are_named() {
        let text = "a = 1\nb\u{a0}= 2";
        assert_eq!(explain(text, 0, "wrong"), (1, "wrong".into()));
        assert!(matches!(explain(text, 7, ""), (2, cause) if cause.contains("no-break")));
    }

    #[test]
    fn endless_file_is_refused() {
        assert!(read_from(io::repeat(b'a')).unwrap_err().to_string().contains("16 MiB"));
    }

    #[test]
    fn encodings_are_read_or_named() {
        for bytes in [
            &b"a\xc3\xa9"[..],
            b"\xef\xbb\xbfa\xc3\xa9",
            b"\xff\xfea\0\xe9\0",
            b"\xfe\xff\0a\0\xe9",
        ] {
            assert_eq!(decode(bytes).unwrap(), "aé");
        }
        assert_eq!(decode("a\u{fffd}".as_bytes()).unwrap(), "a\u{fffd}");
        assert_eq!(decode(b"\xff\xfe").unwrap(), "");
        for (bytes, cause) in [
            (&b"a\n\xe9"[..], "line 2"),
            (b"\xef\xbb\xbfa\n\xe9", "line 2"),
            (b"\xff\xfe\n\0\0\xd8", "line 2"),
            (b"\xff\xfea", "damaged"),
            (b"a\0", "UTF-16"),
        ] {
            assert!(decode(bytes).unwrap_err().to_string().contains(cause), "{cause}");
        }
    }
}
