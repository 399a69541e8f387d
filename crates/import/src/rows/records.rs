//! Cuts the text of a table into rows of cells, and checks their quotes and their size.
//!
//! The crate `csv` does not fit: it silently swallows all rows after an unclosed quote, and cannot
//! stop inside a row with countless cells. `csv-nose` guesses the dialect, but misreads some
//! ordinary files and reports no ambiguity.

use std::io::{self, BufRead};
use std::mem::take;

use dynkv_admin::text::bytes;

use super::decode::LineCount;
use super::options::RowOptions;
use super::row::{CELLS_MAX, Place, ROW_BYTES_MAX};

const NOT_CLOSED: &str = "opens a quote that is not closed at the end of the cell: close it, and double each quote inside";
const SPACED: &str = "has a space before its opening quote: remove the space";
/// A file that was appended to another one may begin with a byte order mark.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// A row with at least one cell that is not blank.
pub(super) struct Record {
    /// Its first line.
    pub(super) place: Place,
    pub(super) cells: Vec<String>,
    /// Whether each cell was in quotes.
    pub(super) quoted: Vec<bool>,
    /// The first cell with wrong quotes, and its fault.
    fault: Option<(usize, &'static str)>,
}

impl Record {
    fn check_quotes(&self) -> io::Result<()> {
        let Some((at, fault)) = self.fault else { return Ok(()) };
        Err(self.place.error(format_args!(
            "cell {} {fault}; or use --no-quotes if the quotes belong to the text, or --backslash (cqlsh) or --dsbulk if a backslash marks those that do",
            at + 1
        )))
    }

    fn note(&mut self, fault: &'static str) {
        self.fault.get_or_insert((self.cells.len(), fault));
    }

    fn push(&mut self, cell: Vec<u8>, quote: Quote) -> io::Result<()> {
        if self.cells.len() == CELLS_MAX {
            return Err(self.place.error(format_args!(
                "the row has more than {CELLS_MAX} cells: give each row a line of its own"
            )));
        }
        // Only the head of a file, which serves as a sample, can end inside a letter.
        self.cells.push(String::from_utf8_lossy_owned(cell));
        self.quoted.push(quote != Quote::None);
        Ok(())
    }
}

/// The state of the quote at the beginning of a cell.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Quote {
    #[default]
    None,
    Open,
    /// Unless another quote follows, which doubles the last one.
    Closed,
}

pub(super) struct Records<R> {
    text: R,
    delimiter: u8,
    has_quotes: bool,
    /// Whether a backslash escapes any character in any cell.
    escapes_all: bool,
    /// Whether a backslash escapes a quote or a backslash inside quotes.
    escapes_in_quotes: bool,
    lines: LineCount,
}

impl<R: BufRead> Records<R> {
    pub(super) fn new(text: R, delimiter: u8, options: &RowOptions) -> Records<R> {
        Records {
            text,
            delimiter,
            has_quotes: !options.no_quotes,
            escapes_all: options.backslash,
            escapes_in_quotes: options.dsbulk,
            lines: LineCount::default(),
        }
    }

    /// The next row that is not empty. A title is read without `checks_quotes`.
    pub(super) fn next(&mut self, checks_quotes: bool) -> io::Result<Option<Record>> {
        while !self.text.fill_buf()?.is_empty() {
            let record = self.read()?;
            if checks_quotes {
                record.check_quotes()?;
            }
            if filled(&record.cells) > 0 {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    fn read(&mut self) -> io::Result<Record> {
        let place = self.lines.place();
        let mut record = Record { place, cells: Vec::new(), quoted: Vec::new(), fault: None };
        let (mut cell, mut quote, mut length) = (Vec::new(), Quote::None, 0);
        let (mut has_ended, mut is_escaped) = (false, false);
        while !has_ended {
            let (buffer, mut used) = (self.text.fill_buf()?, 0);
            has_ended = buffer.is_empty();
            while !has_ended && used < buffer.len() {
                let byte = buffer[used];
                used += 1;
                match (quote, byte) {
                    _ if take(&mut is_escaped) => {
                        if self.escapes_in_quotes && !matches!(byte, b'"' | b'\\') {
                            cell.push(b'\\');
                        }
                        cell.push(byte);
                    }
                    (Quote::None | Quote::Open, b'\\') if self.escapes_all => is_escaped = true,
                    (Quote::Open, b'\\') if self.escapes_in_quotes => is_escaped = true,
                    (Quote::Open, b'"') => quote = Quote::Closed,
                    (Quote::Open, _) => cell.push(byte),
                    (_, b'\r' | b'\n') => has_ended = true,
                    _ if byte == self.delimiter => {
                        record.push(take(&mut cell), take(&mut quote))?;
                    }
                    (Quote::Closed, b'"') => {
                        cell.push(byte);
                        quote = Quote::Open;
                    }
                    (Quote::Closed, _) => {
                        record.note(NOT_CLOSED);
                        cell.push(byte);
                        quote = Quote::None;
                    }
                    (Quote::None, b'"') if self.has_quotes => {
                        if cell.is_empty() || record.cells.is_empty() && cell == MARK {
                            cell.clear();
                            quote = Quote::Open;
                            continue;
                        }
                        if cell.iter().rev().all(u8::is_ascii_whitespace) {
                            record.note(SPACED);
                        }
                        cell.push(byte);
                    }
                    (Quote::None, _) => cell.push(byte),
                }
            }
            self.lines.add(&buffer[..used]);
            self.text.consume(used);
            length += used;
            if length > ROW_BYTES_MAX {
                let limit = bytes(ROW_BYTES_MAX as u64);
                return Err(place.error(format_args!(
                    "the row is longer than {limit}: close the quote that it opens, or shorten it"
                )));
            }
        }
        cell.extend(is_escaped.then_some(b'\\'));
        if quote == Quote::Open {
            record.note(NOT_CLOSED);
        }
        record.push(cell, quote).map(|()| record)
    }
}

/// Also a byte order mark in joined files, and the character with which DOS ends a file.
pub(super) fn is_space(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{1a}')
}

pub(super) fn is_blank(cell: &str) -> bool {
    cell.chars().all(is_space)
}

pub(super) fn filled(row: &[String]) -> usize {
    row.iter().filter(|cell| !is_blank(cell)).count()
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn quoted_cells_are_read_as_they_were_written(
            rows in prop::collection::vec(prop::collection::vec("[aé\", \r\n]{0,4}", 1..4), 0..4),
            end in "\n|\r|\r\n",
            buffer in 1..9_usize,
        ) {
            let cell = |cell: &String| match cell.contains(['"', ',', '\r', '\n']) {
                true => format!("\"{}\"", cell.replace('"', "\"\"")),
                false => cell.clone(),
            };
            let line = |row: &Vec<String>| row.iter().map(cell).collect::<Vec<_>>().join(",");
            let text = rows.iter().map(line).collect::<Vec<_>>().join(&end);
            let text = BufReader::with_capacity(buffer, text.as_bytes());
            let mut records = Records::new(text, b',', &RowOptions::default());
            for row in rows.iter().filter(|row| filled(row) > 0) {
                prop_assert_eq!(&records.next(true).unwrap().unwrap().cells, row);
            }
            prop_assert!(records.next(true).unwrap().is_none());
        }
    }
}
