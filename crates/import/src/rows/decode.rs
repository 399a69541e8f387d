//! The text of a file as UTF-8, whatever its encoding.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::known::{START_BYTES, other_format};
use super::row::{Place, invalid};

/// The bytes at the start of the text in which its format and its header are searched.
const HEAD_BYTES: u64 = 1024 * 1024;
const BLOCK_BYTES: u64 = 64 * 1024;
/// Text in windows-1252 does not have this many letters in a row that are also valid UTF-8. In
/// other encodings that happens by chance.
const UTF_8_LETTERS: usize = 4;

pub(super) type Reader = Box<dyn Read + Send>;

/// Counts lines, which end with LF, CRLF or CR.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LineCount {
    ended: u64,
    is_after_cr: bool,
}

impl LineCount {
    pub(super) fn add(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.ended += u64::from(byte == b'\r' || byte == b'\n' && !self.is_after_cr);
            self.is_after_cr = byte == b'\r';
        }
    }

    /// The line of the next byte.
    pub(super) fn place(self) -> Place {
        Place::line(self.ended + 1)
    }
}

/// Valid UTF-8 without a byte order mark.
pub(super) struct Text {
    pub(super) head: Vec<u8>,
    rest: Reader,
}

impl Text {
    /// A byte order mark takes precedence over `named`.
    pub(super) fn open(mut file: Reader, named: Option<&'static Encoding>) -> io::Result<Text> {
        let mut start = Vec::new();
        file.by_ref().take(START_BYTES as u64).read_to_end(&mut start)?;
        if let Some(problem) = other_format(&start) {
            return Err(invalid(problem));
        }
        let marked = Encoding::for_bom(&start).map(|(encoding, _)| encoding);
        if marked.or(named).is_none() && is_binary(&start) {
            return Err(Place::line(1).error(
                "it is binary, or UTF-16 without a byte order mark: name its encoding, for example --encoding utf-16le or utf-16be, or store it as one value with `dyn put BUCKET/KEY --file FILE`",
            ));
        }
        let encoding = marked.or(named).unwrap_or(UTF_8);
        let mut bytes: Reader = Box::new(Cursor::new(start).chain(file));
        if encoding != UTF_8 && encoding.is_ascii_compatible() {
            bytes = checked(bytes, refuse_utf8(encoding));
        }
        // UTF-8 passes unchanged, so that a U+FFFD in it is not taken for a replaced byte.
        let decoded = DecodeReaderBytesBuilder::new()
            .encoding((encoding != UTF_8).then_some(encoding))
            .utf8_passthru(true)
            .strip_bom(true)
            .build(bytes);
        let mut rest = checked(Box::new(decoded), refuse_malformed(encoding, marked.is_some()));
        let mut head = Vec::new();
        rest.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        Ok(Text { head, rest })
    }

    pub(super) fn into_reader(self) -> Reader {
        Box::new(Cursor::new(self.head).chain(self.rest))
    }
}

/// Whether a file begins like no UTF-8. That may have zeros, with which some programs fill cells.
fn is_binary(start: &[u8]) -> bool {
    let is_invalid = str::from_utf8(start).is_err_and(|error| error.error_len().is_some());
    matches!(start, [0, ..] | [_, 0, _, 0, ..]) || is_invalid && start.contains(&0)
}

/// Checks decoded text, in which the decoder has silently replaced malformed bytes by U+FFFD.
fn refuse_malformed(
    encoding: &'static Encoding,
    is_marked: bool,
) -> impl FnMut(&[u8]) -> io::Result<()> {
    let mut lines = LineCount::default();
    move |block| {
        let mut valid = block.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        if encoding != UTF_8 {
            valid = valid.split_once('\u{fffd}').map_or(valid, |(before, _)| before);
        }
        lines.add(valid.as_bytes());
        if valid.len() == block.len() {
            return Ok(());
        }
        let or_replaced = if encoding == UTF_8 { "" } else { ", or has the character U+FFFD" };
        let fix = if is_marked {
            "the file is damaged or mixes encodings, so save it again as UTF-8"
        } else {
            "save the file as UTF-8, or name its encoding, for example --encoding windows-1252 for a file from Excel in Western Europe or the Americas"
        };
        let name = encoding.name();
        Err(lines.place().error(format_args!("the text is not {name}{or_replaced}: {fix}")))
    }
}

/// Checks the bytes for another encoding, which would turn the `é` of UTF-8 into `Ã©` or `茅`.
fn refuse_utf8(encoding: &'static Encoding) -> impl FnMut(&[u8]) -> io::Result<()> {
    let mut is_utf8 = true;
    let mut letters_max = 0;
    move |block| {
        for chunk in block.utf8_chunks() {
            is_utf8 &= chunk.invalid().is_empty();
            letters_max = letters_max.max(chunk.valid().matches(|it: char| !it.is_ascii()).count());
        }
        if is_utf8 && letters_max > 0 && block.is_empty() {
            return Err(invalid(
                "the text is UTF-8: leave out --encoding, or if it only looks so, convert it with `iconv -t UTF-8`",
            ));
        }
        if !is_utf8 && letters_max >= UTF_8_LETTERS && encoding == WINDOWS_1252 {
            return Err(invalid(
                "a part of the text is UTF-8: if files were joined, import each by itself; otherwise convert it with `iconv -f windows-1252 -t UTF-8`",
            ));
        }
        Ok(())
    }
}

/// Yields `bytes` in blocks that have passed `check`. An empty block marks the end.
fn checked(bytes: Reader, check: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static) -> Reader {
    Box::new(Checked { bytes: BufReader::new(bytes), check, block: Cursor::default() })
}

struct Checked<F> {
    bytes: BufReader<Reader>,
    check: F,
    block: Cursor<Vec<u8>>,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Read for Checked<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.fill_buf()?.is_empty() {
            let mut block = Vec::new();
            self.bytes.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)?;
            // A block must not end inside a letter of UTF-8.
            while str::from_utf8(&block).is_err_and(|error| error.error_len().is_none())
                && let Some(byte) = self.bytes.by_ref().bytes().next()
            {
                block.push(byte?);
            }
            (self.check)(&block)?;
            self.block = Cursor::new(block);
        }
        self.block.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{SHIFT_JIS, UTF_16BE, UTF_16LE};

    use super::*;

    fn read(bytes: &[u8], named: Option<&'static Encoding>) -> Result<String, String> {
        let file = Box::new(Cursor::new(bytes.to_vec()));
        let text = Text::open(file, named).and_then(|text| io::read_to_string(text.into_reader()));
        text.map_err(|error| error.to_string())
    }

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn letters_may_span_blocks() {
        for shift in 0..4 {
            let text = "a".repeat(BLOCK_BYTES as usize - shift) + "😀é";
            assert_eq!(read(text.as_bytes(), None).as_ref(), Ok(&text));
            assert_eq!(read(&utf16(&text), Some(UTF_16LE)).as_ref(), Ok(&text));
            let refusal = read(text.as_bytes(), Some(WINDOWS_1252)).unwrap_err();
            assert!(refusal.starts_with("the text is UTF-8"), "{refusal}");
        }
    }

    #[test]
    fn mark_overrules_the_named_encoding() {
        for named in [None, Some(UTF_8), Some(WINDOWS_1252), Some(UTF_16BE)] {
            assert_eq!(read("\u{feff}é\u{fffd}".as_bytes(), named).unwrap(), "é\u{fffd}");
            assert_eq!(read(&utf16("\u{feff}é"), named).unwrap(), "é");
            assert_eq!(read(&utf16("\u{feff}"), named).unwrap(), "");
        }
    }

    #[test]
    fn only_utf8_may_have_a_replacement_character() {
        assert_eq!(read("a\u{fffd}".as_bytes(), None).unwrap(), "a\u{fffd}");
        assert!(read(&utf16("\u{feff}a\u{fffd}"), None).unwrap_err().contains("U+FFFD"));
    }

    #[test]
    fn malformed_bytes_are_refused_with_their_line() {
        let late = [&b"a\n".repeat(BLOCK_BYTES as usize)[..], b"\xe9\n"].concat();
        for (bytes, named, message) in [
            (&b"a\r\n\xe9\r\n"[..], None, "line 2: the text is not UTF-8"),
            (b"a\n\xc3", None, "line 2: the text is not UTF-8"),
            (b"\xef\xbb\xbfa\r\xe9", None, "line 2: the text is not UTF-8: the file is damaged"),
            (b"\xff\xfe\n\0a", None, "line 2: the text is not UTF-16LE"),
            (b"\xff\xfe\n\0\0\xd8a\0", None, "line 2: the text is not UTF-16LE"),
            (b"a\n\x82", Some(SHIFT_JIS), "line 2: the text is not Shift_JIS"),
            (&late, None, "line 65537: the text is not UTF-8"),
        ] {
            let refusal = read(bytes, named).unwrap_err();
            assert!(refusal.starts_with(message), "{refusal}");
        }
    }
}
