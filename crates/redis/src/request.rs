//! Splits the bytes of a connection into requests: arrays of strings, or inline commands.
//!
//! Invariant: the reader keeps no more than its limit. It skips the rest of a larger request.

use bytes::{Buf, Bytes, BytesMut};

use crate::reply::WORD_BYTES;

/// The limit for an inline command, and for the line before an array or a string.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Redis accepts no greater length, either.
const LENGTH_MAX: usize = 512 * 1024 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// At least one word.
    Words(Vec<Bytes>),
    TooLarge,
    /// It was [skipped](Reader::skip) for lack of memory.
    NoMemory,
    /// Why the start of the next request cannot be found. The connection must end.
    Malformed(&'static str),
}

#[derive(Default)]
pub(crate) struct Reader {
    /// The bytes that have arrived, and are not read yet.
    pub(crate) input: BytesMut,
    words: Vec<Bytes>,
    /// The words of the array that are still to come.
    missing: usize,
    /// The unread bytes of the word whose length has arrived.
    length: Option<usize>,
    weight: usize,
    /// Whether `input` may have grown for a request whose memory is no longer counted.
    is_inflated: bool,
    /// Why the request is skipped.
    skipped: Option<Request>,
}

/// The memory of a request.
pub(crate) fn weight_of(words: &[Bytes]) -> usize {
    words.iter().map(|word| WORD_BYTES + word.len()).sum()
}

impl Reader {
    /// The next request of at most `limit` bytes; `None` if more input is needed.
    pub(crate) fn next(&mut self, limit: usize) -> Option<Request> {
        let request = self.read(limit).unwrap_or_else(|why| Some(Request::Malformed(why)));
        if std::mem::take(&mut self.is_inflated) {
            self.input = BytesMut::from(&self.input[..]);
        }
        request
    }

    /// The memory that the unfinished request needs, as far as it is announced.
    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    pub(crate) fn is_between_requests(&self) -> bool {
        self.missing == 0 && self.input.is_empty()
    }

    /// Discards the unfinished array, if there is one, and returns `why` at its end.
    pub(crate) fn skip(&mut self, why: Request) {
        if self.missing > 0 {
            self.take_words();
            self.skipped.get_or_insert(why);
        }
    }

    fn take_words(&mut self) -> Vec<Bytes> {
        self.is_inflated |= std::mem::take(&mut self.weight) > LINE_BYTES_MAX;
        std::mem::take(&mut self.words)
    }

    fn read(&mut self, limit: usize) -> Result<Option<Request>, &'static str> {
        while self.missing == 0 {
            let Some(line) = self.line()? else { return Ok(None) };
            if line.starts_with(b"*") {
                self.missing = length(&line, b"*").ok_or("invalid multibulk length")?;
                continue;
            }
            match inline(&line).ok_or("unbalanced quotes in request")? {
                words if words.is_empty() => {}
                words if weight_of(&words) > limit => return Ok(Some(Request::TooLarge)),
                words => return Ok(Some(Request::Words(words))),
            }
        }
        while self.missing > 0 {
            let Some(left) = &mut self.length else {
                let Some(line) = self.line()? else { return Ok(None) };
                let length = length(&line, b"$").ok_or("invalid bulk length")?;
                (self.length, self.weight) = (Some(length), self.weight + WORD_BYTES + length);
                if self.weight > limit || self.skipped.is_some() {
                    self.skip(Request::TooLarge);
                }
                continue;
            };
            if self.skipped.is_some() {
                let arrived = self.input.len().min(*left);
                self.input.advance(arrived);
                *left -= arrived;
            }
            match self.input.get(*left..*left + 2) {
                None => return Ok(None),
                Some(b"\r\n") => {}
                Some(_) => return Err("a string is longer than its length"),
            }
            if self.skipped.is_none() {
                // Copied, because a slice would keep the whole buffer in memory.
                self.words.push(Bytes::copy_from_slice(&self.input[..*left]));
            }
            self.input.advance(*left + 2);
            (self.length, self.missing) = (None, self.missing - 1);
        }
        let words = self.take_words();
        Ok(Some(self.skipped.take().unwrap_or(Request::Words(words))))
    }

    fn line(&mut self) -> Result<Option<BytesMut>, &'static str> {
        match self.input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') {
            Some(end) => Ok(Some(self.input.split_to(end + 1))),
            None if self.input.len() < LINE_BYTES_MAX => Ok(None),
            None => Err("too big inline request"),
        }
    }
}

fn length(line: &[u8], kind: &[u8]) -> Option<usize> {
    let digits = str::from_utf8(line.strip_prefix(kind)?.strip_suffix(b"\r\n")?).ok()?;
    digits.parse().ok().filter(|length| *length <= LENGTH_MAX)
}

/// The words of a line as people type it, with quotes. `None` if a quote does not end its word.
fn inline(mut line: &[u8]) -> Option<Vec<Bytes>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<Vec<u8>>, None);
    let hex = |digit: &u8| char::from(*digit).to_digit(16).map(|it| it as u8);
    loop {
        let (byte, used) = match (quote, line) {
            (_, []) => return quote.is_none().then_some(words),
            (None, [space, ..]) if space.is_ascii_whitespace() => {
                words.extend(word.take().map(Bytes::from));
                line = &line[1..];
                continue;
            }
            (None, [open @ (b'"' | b'\''), ..]) => {
                quote = Some(*open);
                (None, 1)
            }
            (Some(open), [close, next, ..]) if open == *close => {
                quote = next.is_ascii_whitespace().then_some(None)?;
                (None, 1)
            }
            (Some(b'"'), [b'\\', b'x', high, low, ..]) if hex(high).and(hex(low)).is_some() => {
                (Some(hex(high)? << 4 | hex(low)?), 4)
            }
            (Some(b'"'), [b'\\', byte, ..]) | (Some(_), [b'\\', byte @ b'\'', ..]) => {
                let named = b"nrtba".iter().position(|name| name == byte);
                (Some(named.map_or(*byte, |at| b"\n\r\t\x08\x07"[at])), 2)
            }
            (_, [byte, ..]) => (Some(*byte), 1),
        };
        word.get_or_insert_default().extend(byte);
        line = &line[used..];
    }
}

/// For fuzzing: describes the requests in `bytes`, which arrive in pieces of this size.
///
/// # Panics
/// If the reader keeps more than its limit.
pub fn read_in_pieces(bytes: &[u8], piece: usize) -> Vec<String> {
    const LIMIT: usize = 2000;
    let (mut reader, mut requests) = (Reader::default(), Vec::new());
    for piece in bytes.chunks(piece) {
        reader.input.extend_from_slice(piece);
        while let Some(request) = reader.next(LIMIT) {
            requests.push(format!("{request:?}"));
            if matches!(request, Request::Malformed(_)) {
                return requests;
            }
        }
        assert!(weight_of(&reader.words) <= LIMIT && reader.input.len() < LINE_BYTES_MAX);
    }
    requests
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn requests_are_read_or_refused() {
        let large = format!("*2\r\n$50000\r\n{}\r\n$1\r\na\r\nb\n", "x".repeat(50_000));
        let many = format!("*9\r\n{}", "$0\r\n\r\n".repeat(9));
        for (input, expected) in [
            ("*0\r\n\r\n*2\r\n$2\r\n\r\n\r\n$0\r\n\r\n", r#"Words([b"\r\n", b""])"#),
            (" a \"b\\x41\\n c\" '\\'\\n' ''\r\n", r#"Words([b"a", b"bA\n c", b"'\\n", b""])"#),
            (&large, r#"TooLarge Words([b"b"])"#),
            (&many, "TooLarge"),
            ("*500000000\r\n$500000000\r\n", ""),
            ("*1\r\n*1\r\n", r#"Malformed("invalid bulk length")"#),
            ("*-1\r\n", r#"Malformed("invalid multibulk length")"#),
            ("*1\r\n$1\r\nab\r\n", r#"Malformed("a string is longer than its length")"#),
            ("\"a\"b\n", r#"Malformed("unbalanced quotes in request")"#),
            (&"x".repeat(50_000), r#"Malformed("too big inline request")"#),
        ] {
            assert_eq!(read_in_pieces(input.as_bytes(), 1000).join(" "), expected);
        }
    }

    #[test]
    fn buffer_shrinks_with_its_request() {
        let word = format!("$100000\r\n{}\r\n", "x".repeat(100_000));
        // Whole, refused at its last word, and refused but unfinished.
        for (words, sent) in [(1, 1), (2, 2), (3, 2)] {
            let mut reader = Reader::default();
            reader.input.extend(format!("*{words}\r\n{}", word.repeat(sent)).bytes());
            assert_eq!(reader.next(150_000).is_some(), words == sent);
            assert!(!reader.input.try_reclaim(LINE_BYTES_MAX), "{sent} of {words} words");
        }
    }

    proptest! {
        #[test]
        fn pieces_do_not_matter(
            input in r#"(\*[0-3]\r\n(\$1\r\n[a\n]\r\n){0,3}|\$[0-9]{1,4}\r\n|[ "'\\x1\r\n]){0,30}"#,
            piece in 1..9_usize,
        ) {
            let read = |piece| read_in_pieces(input.as_bytes(), piece);
            prop_assert_eq!(read(piece), read(usize::MAX));
        }
    }
}
