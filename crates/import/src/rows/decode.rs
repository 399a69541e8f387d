//! The text of a file as UTF-8, whatever its encoding.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::known::{START_BYTES, other_format};
use super::row::{Place, invalid};

/// The bytes at the start of the text in which its format and its header are searched.
const HEAD_BYTES: u64 = 1024 * 1024;
const BUFFER_BYTES: usize = 64 * 1024;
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
    rest: Decoded,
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
        let encoding = match (marked.or(named), &start[..]) {
            (Some(encoding), _) => encoding,
            (None, [1..=255, 0, 1..=255, 0, ..]) => UTF_16LE,
            (None, [0, 1..=255, 0, 1..=255, ..]) => UTF_16BE,
            (None, _) if is_binary(&start) => {
                return Err(invalid(
                    "it is not text: import CSV, TSV or JSON, name its encoding with --encoding, or store it as one value with `dyn put BUCKET/KEY --file FILE`",
                ));
            }
            (None, _) => UTF_8,
        };
        let mut rest = Decoded {
            file: BufReader::with_capacity(BUFFER_BYTES, Box::new(Cursor::new(start).chain(file))),
            decoder: encoding.new_decoder_with_bom_removal(),
            is_marked: marked.is_some(),
            as_utf8: (encoding != UTF_8 && encoding.is_ascii_compatible())
                .then(|| UTF_8.new_decoder_without_bom_handling()),
            is_ascii: true,
            has_utf8: false,
            text: Cursor::default(),
            lines: LineCount::default(),
            has_ended: false,
        };
        let mut head = Vec::new();
        rest.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        Ok(Text { head, rest })
    }

    pub(super) fn into_reader(self) -> Reader {
        Box::new(Cursor::new(self.head).chain(self.rest))
    }
}

/// Whether a file begins like no text. UTF-8 may have zeros, with which some programs fill cells.
fn is_binary(start: &[u8]) -> bool {
    let is_invalid = str::from_utf8(start).is_err_and(|error| error.error_len().is_some());
    start.starts_with(&[0]) || is_invalid && start.contains(&0)
}

struct Decoded {
    file: BufReader<Reader>,
    decoder: Decoder,
    is_marked: bool,
    /// Present while the bytes are also valid UTF-8. Other encodings accept much of UTF-8, and
    /// would turn `é` into `Ã©` or `茅`.
    as_utf8: Option<Decoder>,
    is_ascii: bool,
    /// Whether a part of a file in windows-1252 was UTF-8.
    has_utf8: bool,
    /// Decoded, and partly read.
    text: Cursor<Vec<u8>>,
    lines: LineCount,
    has_ended: bool,
}

impl Decoded {
    fn decode_more(&mut self) -> io::Result<()> {
        let bytes = self.file.fill_buf()?;
        self.has_ended = bytes.is_empty();
        self.text.set_position(0);
        let text = self.text.get_mut();
        text.resize(BUFFER_BYTES, 0);
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(bytes, text, self.has_ended);
        text.truncate(written);
        if let Some(utf8) = &mut self.as_utf8 {
            let (bytes, mut unused) = (&bytes[..read], vec![0; 2 * BUFFER_BYTES]);
            let (checked, ..) =
                utf8.decode_to_utf8_without_replacement(bytes, &mut unused, self.has_ended);
            self.is_ascii &= bytes.is_ascii();
            if checked != DecoderResult::InputEmpty {
                self.as_utf8 = None;
            } else if self.has_ended && !self.is_ascii {
                return Err(invalid(
                    "the text is UTF-8: leave out --encoding, or if it only looks so, convert it with `iconv -t UTF-8`",
                ));
            }
        }
        let is_utf8 =
            |text: &str| text.chars().filter(|it| !it.is_ascii()).count() >= UTF_8_LETTERS;
        self.has_utf8 |= self.decoder.encoding() == WINDOWS_1252
            && bytes[..read].utf8_chunks().any(|chunk| is_utf8(chunk.valid()));
        if self.has_utf8 && self.as_utf8.is_none() {
            return Err(invalid(
                "a part of the text is UTF-8: if files were joined, import each by itself; otherwise convert it with `iconv -f windows-1252 -t UTF-8`",
            ));
        }
        self.file.consume(read);
        self.lines.add(text);
        if !matches!(result, DecoderResult::Malformed(..)) {
            return Ok(());
        }
        let fix = match self.is_marked {
            true => "the file is damaged or mixes encodings, so save it again as UTF-8",
            false => {
                "save the file as UTF-8, or name its encoding, for example --encoding windows-1252 for a file from Excel in Western Europe or the Americas"
            }
        };
        let encoding = self.decoder.encoding().name();
        Err(self.lines.place().error(format_args!("the text is not {encoding}: {fix}")))
    }
}

impl Read for Decoded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty() && !self.has_ended {
            self.decode_more()?;
        }
        self.text.read(buffer)
    }
}
