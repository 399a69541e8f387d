//! Cuts a stream of JSON into values. They stay text, so that numbers keep all their digits.
//!
//! serde_json checks each value and finds its end. Only the punctuation between rows is read here,
//! because a visitor could not hand out the elements of an array one call at a time.

use std::io::{self, Read};
use std::mem::take;
use std::sync::Arc;

use dynkv_admin::text::{bytes, one_line};
use serde::de::IgnoredAny;

use super::decode::LineCount;
use super::row::{CELLS_MAX, Cell, Place, ROW_BYTES_MAX, repeated, shown, write_quoted};

/// The least that is read at once.
const BLOCK_BYTES: usize = 64 * 1024;
const CUT_OFF: &str = "the JSON is cut off: copy or export the file again";

/// Reads punctuation and whole values.
pub(super) struct Scanner<R> {
    text: R,
    /// A part of the text. It grows until it holds the current value.
    window: Vec<u8>,
    /// The bytes of the window that have been consumed.
    used: usize,
    lines: LineCount,
}

impl<R: Read> Scanner<R> {
    pub(super) fn new(text: R) -> Scanner<R> {
        Scanner { text, window: Vec::new(), used: 0, lines: LineCount::default() }
    }

    /// Doubles the unread part of the window, so that parsing a long value again takes linear time
    /// in all. `false` at the end of the text, or if that part is as long as the longest row.
    fn read_more(&mut self) -> io::Result<bool> {
        self.window.drain(..take(&mut self.used));
        let unread = self.window.len();
        let more = unread.max(BLOCK_BYTES).min(ROW_BYTES_MAX - unread);
        Ok(self.text.by_ref().take(more as u64).read_to_end(&mut self.window)? > 0)
    }

    fn consume(&mut self, bytes: usize) {
        self.lines.add(&self.window[self.used..][..bytes]);
        self.used += bytes;
    }

    pub(super) fn place(&self) -> Place {
        self.lines.place()
    }

    /// The next byte after white space and byte order marks, which joined files have.
    pub(super) fn peek(&mut self) -> io::Result<Option<u8>> {
        while self.used < self.window.len() || self.read_more()? {
            match self.window[self.used] {
                b' ' | b'\t' | b'\r' | b'\n' | 0xef | 0xbb | 0xbf => self.consume(1),
                byte => return Ok(Some(byte)),
            }
        }
        Ok(None)
    }

    /// Reads `byte` if it comes next.
    pub(super) fn take(&mut self, byte: u8) -> io::Result<bool> {
        let is_next = self.peek()? == Some(byte);
        self.consume(usize::from(is_next));
        Ok(is_next)
    }

    pub(super) fn expect(&mut self, byte: u8) -> io::Result<()> {
        if self.peek()?.is_none() {
            return Err(self.place().error(CUT_OFF));
        }
        if !self.take(byte)? {
            return Err(syntax(self.place(), &format!("expected {}", shown([byte]))));
        }
        Ok(())
    }

    /// Reads the name of a member, and the colon after it.
    pub(super) fn name(&mut self) -> io::Result<String> {
        let name = serde_json::from_str(&self.value()?);
        let name = name.map_err(|_| syntax(self.place(), "expected the name of a member"))?;
        self.expect(b':').map(|()| name)
    }

    /// Reads a value, checks it, and returns it in the form of [`compact`].
    pub(super) fn value(&mut self) -> io::Result<String> {
        if matches!(self.peek()?, Some(b',' | b']' | b'}')) {
            return Err(syntax(self.place(), "expected a value instead of this comma or bracket"));
        }
        let parsed = loop {
            let rest = &self.window[self.used..];
            let parsed = value_length(rest);
            let end = parsed.as_ref().map_or_else(|error| offset(error, rest), |length| *length);
            // At the end of the window, both a number and an error may only be cut off.
            if end < rest.len() || !self.read_more()? {
                break parsed;
            }
        };
        let rest = &self.window[self.used..];
        match parsed {
            Ok(length @ 1..) => {
                let value = compact(&String::from_utf8_lossy(&rest[..length]));
                self.consume(length);
                Ok(value)
            }
            Err(error) if offset(&error, rest) == ROW_BYTES_MAX => Err(self.place().error(format_args!(
                "the object is longer than {}: if the rows are inside it, take them out with `jq -c '.MEMBER[]'`",
                bytes(ROW_BYTES_MAX as u64)
            ))),
            Err(error) if !error.is_eof() => Err(located(&error, rest, self.lines)),
            _ => Err(self.place().error(CUT_OFF)),
        }
    }
}

/// The length of the value at the start of `json`, or 0 if there is none.
///
/// `RawValue` would need a feature that also changes how the gateway and scripts parse their JSON.
fn value_length(json: &[u8]) -> serde_json::Result<usize> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter::<IgnoredAny>();
    values.next().transpose()?;
    Ok(values.byte_offset())
}

/// The number of bytes that the parser had read of `json` when it failed.
fn offset(error: &serde_json::Error, json: &[u8]) -> usize {
    let above = json.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    above.map(<[u8]>::len).sum::<usize>() + error.column()
}

/// The error of the parser for the value `raw`, with its line in the file and the text around it.
fn located(error: &serde_json::Error, raw: &[u8], begin: LineCount) -> io::Error {
    const AROUND: usize = 12;
    let at = offset(error, raw).saturating_sub(1).min(raw.len());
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
        let Ok(end @ 1..) = value_length(rest.as_bytes()) else { return compact };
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
        let end = value_length(rest.as_bytes()).ok().filter(|end| *end > 0)?;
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
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::rows::row::Row;

    proptest! {
        #[test]
        fn layout_and_buffers_do_not_change_an_object(
            texts in prop::collection::btree_map(".{0,4}", r#"[ "\\{}\[\],:\né]{0,6}"#, 0..4),
            first_block in 0..200_usize,
        ) {
            let mut object = json!(texts);
            object["nested"] = json!([texts, -1.5, null, {}]);
            let text = format!("{}{object:#} {object}", " ".repeat(BLOCK_BYTES - first_block));
            let mut scanner = Scanner::new(text.as_bytes());
            for _ in 0..2 {
                let cells = members(&scanner.value().unwrap()).unwrap();
                let row = Row { place: scanner.place(), cells };
                prop_assert_eq!(row.to_json(), Value::to_string(&object));
            }
            prop_assert_eq!(scanner.peek().unwrap(), None);
        }
    }

    #[test]
    fn window_may_end_anywhere_in_a_value() {
        for value in ["-12.50e+10", "false", r#"{"é😀":[-1.0e-7,null,"\u0000\n"]}"#] {
            for first_block in 0..=value.len() {
                let text = format!("{}{value},", " ".repeat(BLOCK_BYTES - first_block));
                let mut scanner = Scanner::new(text.as_bytes());
                assert_eq!(scanner.value().unwrap(), value);
                scanner.expect(b',').unwrap();
            }
        }
    }

    #[test]
    fn endless_value_is_refused() {
        let mut scanner = Scanner::new(b"\n[\"".chain(io::repeat(b'a')));
        let refusal = scanner.value().unwrap_err().to_string();
        assert!(refusal.starts_with("line 2: the object is longer than 32"), "{refusal}");
        assert_eq!(scanner.window.len(), ROW_BYTES_MAX);
    }
}
