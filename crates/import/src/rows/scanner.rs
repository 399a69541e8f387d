//! Cuts a stream of JSON into values. They stay text, so that numbers keep all their digits.

use std::io::{self, BufRead};
use std::sync::Arc;

use dynkv_admin::text::{bytes, one_line};
use serde::de::IgnoredAny;

use super::decode::LineCount;
use super::row::{CELLS_MAX, Cell, Place, ROW_BYTES_MAX, repeated, shown, write_quoted};

/// Follows strings and brackets, one byte at a time.
#[derive(Default)]
struct Nesting {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    fn add(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    fn is_outside(&self) -> bool {
        self.depth == 0 && !self.is_in_string
    }

    /// The length of the part of `bytes` that belongs to the value, if the value ends there.
    fn end_in(&mut self, bytes: &[u8]) -> Option<usize> {
        for (at, &byte) in bytes.iter().enumerate() {
            let was_outside = self.is_outside();
            if was_outside && matches!(byte, b',' | b']' | b'}' | b' ' | b'\t' | b'\r' | b'\n') {
                return Some(at);
            }
            // No string has a line break, so the value is invalid however it goes on.
            let is_broken = self.is_in_string && byte == b'\n';
            self.add(byte);
            if is_broken || !was_outside && self.is_outside() {
                return Some(at + 1);
            }
        }
        None
    }
}

/// Reads punctuation and whole values.
pub(super) struct Scanner<R> {
    text: R,
    lines: LineCount,
}

impl<R: BufRead> Scanner<R> {
    pub(super) fn new(text: R) -> Scanner<R> {
        Scanner { text, lines: LineCount::default() }
    }

    pub(super) fn place(&self) -> Place {
        self.lines.place()
    }

    /// The next byte after white space and byte order marks, which joined files have.
    pub(super) fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.text.fill_buf()?.first().copied() {
                Some(byte @ (b' ' | b'\t' | b'\r' | b'\n' | 0xef | 0xbb | 0xbf)) => {
                    self.lines.add(&[byte]);
                    self.text.consume(1);
                }
                other => return Ok(other),
            }
        }
    }

    /// Reads `byte` if it comes next.
    pub(super) fn take(&mut self, byte: u8) -> io::Result<bool> {
        let is_next = self.peek()? == Some(byte);
        if is_next {
            self.lines.add(&[byte]);
            self.text.consume(1);
        }
        Ok(is_next)
    }

    pub(super) fn expect(&mut self, byte: u8) -> io::Result<()> {
        match self.take(byte)? {
            true => Ok(()),
            false => Err(self.unexpected(&shown([byte]))),
        }
    }

    fn unexpected(&mut self, expected: &str) -> io::Error {
        match self.peek() {
            Ok(Some(_)) => syntax(self.place(), &format!("expected {expected}")),
            Ok(None) => self.place().error("the JSON is cut off: copy or export the file again"),
            Err(error) => error,
        }
    }

    /// Reads the name of a member, and the colon after it.
    pub(super) fn name(&mut self) -> io::Result<String> {
        let name = serde_json::from_str(&self.value()?);
        let name = name.map_err(|_| syntax(self.place(), "expected the name of a member"))?;
        self.expect(b':').map(|()| name)
    }

    /// Reads a value, checks it, and returns it in the form of [`compact`].
    pub(super) fn value(&mut self) -> io::Result<String> {
        if matches!(self.peek()?, None | Some(b',' | b']' | b'}')) {
            return Err(self.unexpected("a value instead of this comma or bracket"));
        }
        let (begin, mut raw, mut nesting) = (self.lines, Vec::new(), Nesting::default());
        while raw.len() <= ROW_BYTES_MAX {
            let buffer = self.text.fill_buf()?;
            let end = nesting.end_in(buffer).or(buffer.is_empty().then_some(0));
            let part = &buffer[..end.unwrap_or(buffer.len())];
            let length = part.len();
            self.lines.add(part);
            raw.extend(part);
            self.text.consume(length);
            if end.is_some() {
                break;
            }
        }
        let place = begin.place();
        match serde_json::from_slice::<IgnoredAny>(&raw) {
            Ok(_) => Ok(compact(&String::from_utf8_lossy(&raw))),
            Err(error) if !error.is_eof() => Err(located(&error, &raw, begin)),
            Err(_) if raw.len() > ROW_BYTES_MAX => Err(place.error(format_args!(
                "the object is longer than {}: if the rows are inside it, take them out with `jq -c '.MEMBER[]'`",
                bytes(ROW_BYTES_MAX as u64)
            ))),
            Err(_) => Err(place.error("the JSON is cut off: copy or export the file again")),
        }
    }
}

/// The error of the parser for the value `raw`, with its line in the file and the text around it.
fn located(error: &serde_json::Error, raw: &[u8], begin: LineCount) -> io::Error {
    const AROUND: usize = 12;
    let above = raw.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let at = above.map(<[u8]>::len).sum::<usize>() + error.column();
    let at = at.saturating_sub(1).min(raw.len());
    let mut lines = begin;
    lines.add(&raw[..at]);
    let near = String::from_utf8_lossy(&raw[at.saturating_sub(AROUND)..raw.len().min(at + AROUND)]);
    let cause = error.to_string();
    let cause = cause.split(" at line ").next().unwrap_or_default();
    let mut cause = format!("{cause} near {}", shown(one_line(&near)));
    if lines.place() != begin.place() {
        cause += &format!(", in the value that begins in {}", begin.place());
    }
    syntax(lines.place(), &cause)
}

fn syntax(place: Place, cause: &str) -> io::Error {
    place.error(format_args!("this is not JSON ({cause}): correct it"))
}

/// Valid JSON without white space and needless escapes, so that the layout of a file does not
/// change the stored values.
fn compact(mut json: &str) -> String {
    let mut compact = String::with_capacity(json.len());
    loop {
        let (plain, rest) = json.split_at(json.find('"').unwrap_or(json.len()));
        compact.extend(plain.split_ascii_whitespace());
        let Some(end) = Nesting::default().end_in(rest.as_bytes()) else { return compact };
        let (string, rest) = rest.split_at(end);
        match string.contains('\\').then(|| serde_json::from_str::<String>(string)) {
            Some(Ok(text)) => write_quoted(&text, &mut compact),
            _ => compact.push_str(string),
        }
        json = rest;
    }
}

/// The elements of a compact array, or the names and values of a compact object in turn.
pub(super) fn parts(json: &str) -> impl Iterator<Item = &str> {
    let mut rest = json.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let end = Nesting::default().end_in(rest.as_bytes()).filter(|end| *end > 0)?;
        let part = rest.get(..end)?;
        // Also cuts off the colon, comma or bracket after the part.
        rest = rest.get(end + 1..)?;
        Some(part)
    })
}

/// The members of a value that [`Scanner::value`] has returned.
pub(super) fn members(json: &str) -> Result<Vec<(Arc<str>, Cell)>, String> {
    if !json.starts_with('{') {
        return Err(format!(
            "{} is not an object: write each row as {{\"NAME\": VALUE, ...}}",
            shown(json)
        ));
    }
    let text = |string: &str| {
        serde_json::from_str::<String>(string)
            .map_err(|_| format!("{} has half of a surrogate pair: correct it", shown(string)))
    };
    let (mut parts, mut members) = (parts(json), Vec::<(Arc<str>, Cell)>::new());
    while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
        if members.len() == CELLS_MAX {
            return Err(format!(
                "the object has more than {CELLS_MAX} members: if each is a row, take them out with `jq -c 'to_entries[]'`"
            ));
        }
        let cell = match value.starts_with('"') {
            true => Cell::Text(text(value)?),
            false => Cell::Json(value.to_owned()),
        };
        members.push((text(name)?.into(), cell));
    }
    match repeated(members.iter().map(|(name, _)| &**name)) {
        Some(name) => Err(format!("two members have the name {}: remove one", shown(name))),
        None => Ok(members),
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::rows::row::Row;

    proptest! {
        #[test]
        fn layout_and_buffers_do_not_change_an_object(
            texts in prop::collection::btree_map(".{0,4}", r#"[ "\\{}\[\],:\né]{0,6}"#, 0..4),
            buffer in 1..9_usize,
        ) {
            let mut object = json!(texts);
            object["nested"] = json!([texts, -1.5, null, {}]);
            let text = format!("{object:#} {object}");
            let mut scanner = Scanner::new(BufReader::with_capacity(buffer, text.as_bytes()));
            for _ in 0..2 {
                let cells = members(&scanner.value().unwrap()).unwrap();
                let row = Row { place: scanner.place(), cells };
                prop_assert_eq!(row.to_json(), Value::to_string(&object));
            }
            prop_assert_eq!(scanner.peek().unwrap(), None);
        }
    }
}
