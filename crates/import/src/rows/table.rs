//! Rows of CSV and TSV files, as spreadsheets save them.

use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::sync::Arc;

use dynkv_admin::text::count;

use super::decode::{Reader, Text};
use super::options::RowOptions;
use super::records::{Record, Records, filled, is_blank, is_space};
use super::row::{Cell, Place, Row, invalid, is_like, letters, listed, repeated, shown};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The header is among this many first rows that are not empty.
const HEAD_ROWS: usize = 50;
/// With more filled cells, the lines of a title that have several are taken for a table.
const TITLE_CELLS_MAX: usize = 20;

/// The rows below the header of a table.
pub(super) struct Table {
    records: Records<BufReader<Reader>>,
    pub(super) delimiter: u8,
    /// The names of the columns. Empty columns have empty names.
    header: Vec<Arc<str>>,
    pub(super) header_place: Place,
    /// Whether rows above the header were skipped.
    pub(super) has_title: bool,
    /// Whether the names come from the file, and not from `--columns`.
    pub(super) has_header: bool,
    /// Whether a space follows each delimiter, and belongs to it.
    is_spaced: bool,
    /// The number of cells in the first row.
    first_cells: Option<usize>,
    /// The columns of the key, as the user has named them.
    keys: Vec<String>,
}

impl Table {
    /// Reads the header. `None` if all rows are empty.
    pub(super) fn open(text: Text, options: &RowOptions) -> io::Result<Option<Table>> {
        let declared = declared_delimiter(&text.head);
        let named = options.delimiter.or(declared).map(|delimiter| vec![delimiter]);
        let skipped = usize::from(declared.is_some());
        let layouts = named.unwrap_or(DELIMITERS.into()).into_iter().map(|delimiter| {
            let mut records = Records::new(&text.head[..], delimiter, options);
            let rows = std::iter::from_fn(|| Some(records.next(false).ok()??.cells));
            let rows: Vec<Vec<String>> = rows.skip(skipped).take(HEAD_ROWS).collect();
            match options.header.len() {
                0 => Layout::of(delimiter, &rows, &options.key).ok_or(delimiter),
                columns => Ok(Layout::without_header(delimiter, &rows, columns)),
            }
        });
        // Of equally good ones, the first. A head of nothing but delimiters has no layout.
        let layouts: Result<Vec<Layout>, u8> = layouts.rev().collect();
        if options.header.len() > 1 {
            check_delimiter(layouts.as_deref().unwrap_or_default())?;
        }
        let best = layouts.map(|all| all.into_iter().max_by_key(|layout| layout.fit));
        let (delimiter, layout) = match best {
            Ok(Some(layout)) => (layout.delimiter, Some(layout)),
            Ok(None) => return Ok(None),
            Err(delimiter) => (delimiter, None),
        };
        let mut records = Records::new(BufReader::new(text.into_reader()), delimiter, options);
        for _ in 0..skipped {
            records.next(false)?;
        }
        let Some(Layout { title_rows, is_spaced, .. }) = layout else {
            let problem = "the first MiB of the file has no header: remove the empty lines above";
            return records.next(false)?.map_or(Ok(None), |row| Err(row.place.error(problem)));
        };
        let mut title = Vec::new();
        for _ in 0..title_rows {
            title.extend(records.next(false)?);
        }
        let header = match &options.header[..] {
            // Without a key, the table is only opened for a proposal, which tries each dialect.
            [] => records.next(!options.key.is_empty())?.map(|it| (it.place, it.cells)),
            names => Some((Place::line(1), names.to_vec())),
        };
        let Some((header_place, names)) = header else { return Ok(None) };
        let table = Table {
            records,
            delimiter,
            header: names.iter().map(|name| name_of(name).into()).collect(),
            header_place,
            has_title: title_rows > 0,
            has_header: options.header.is_empty(),
            is_spaced,
            first_cells: None,
            keys: options.key.clone(),
        };
        table.check_header(options).map_err(|problem| header_place.error(problem))?;
        table.check_title(&title)?;
        Ok(Some(table))
    }

    /// Refuses to skip lines that may be a narrower table, as in two joined files.
    fn check_title(&self, title: &[Record]) -> io::Result<()> {
        let Some((_, above_last)) = title.split_last().filter(|_| !self.keys.is_empty()) else {
            return Ok(());
        };
        // A spreadsheet fills up a title such as `ID` with empty cells.
        let other_header = above_last.iter().find(|Record { cells, .. }| {
            has_keys(cells, &self.keys) && (filled(cells) > 1 || cells.len() < self.header.len())
        });
        let is_row = |it: &&Record| filled(&it.cells) > 1 && !it.cells[0].starts_with('#');
        let cells: usize = title.iter().filter(is_row).map(|it| filled(&it.cells)).sum();
        let first_row = title.iter().find(is_row).filter(|_| cells > TITLE_CELLS_MAX);
        other_header.or(first_row).map_or(Ok(()), |first| {
            Err(first.place.error(format_args!(
                "a table seems to begin here, and another one with more columns in {}: import each from a file of its own, or remove the lines above the header",
                self.header_place
            )))
        })
    }

    /// The number of columns, with those that have no name.
    pub(super) fn width(&self) -> usize {
        self.header.len()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.header.iter().map(|name| &**name).filter(|name| !name.is_empty())
    }

    fn check_header(&self, options: &RowOptions) -> Result<(), String> {
        let is_unknown = |name: &&String| !has_column(&self.header, name);
        if let Some(name) = options.columns().find(is_unknown) {
            return Err(format!(
                "the header has no column {}, only {}: name one of these; if this line is not the header, add a header or --columns, or remove the lines above it",
                shown(name),
                listed(self.names())
            ));
        }
        match repeated(self.names()).filter(|_| !options.key.is_empty()) {
            Some(name) => Err(format!("two columns have the name {}: rename one", shown(name))),
            None => Ok(()),
        }
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Row>> {
        let Some(Record { place, mut cells, quoted, .. }) = self.records.next(true)? else {
            return Ok(None);
        };
        for (at, cell) in cells.iter_mut().enumerate() {
            let is_added = match at {
                // The byte order mark of a file that was appended.
                0 => cell.starts_with('\u{feff}'),
                _ => self.is_spaced && cell.starts_with(' '),
            };
            if is_added && !quoted[at] {
                cell.remove(0);
            }
        }
        self.check_row(&cells).map_err(|problem| place.error(problem))?;
        let cells = self.header.iter().cloned().zip(cells);
        let cells = cells.filter(|(name, cell)| !name.is_empty() || !is_blank(cell));
        Ok(Some(Row { place, cells: cells.map(|(name, cell)| (name, Cell::Text(cell))).collect() }))
    }

    fn check_row(&mut self, cells: &[String]) -> Result<(), String> {
        if !self.has_header {
            let columns = self.header.len();
            let is_first = self.first_cells.replace(columns).is_none();
            if cells.len() != columns {
                let other = if is_first {
                    format!("--columns names {columns}: name each column")
                } else {
                    format!("the first row has {columns}: give all rows the same number of cells")
                };
                return Err(format!(
                    "the row has {}, and {other}",
                    count(cells.len() as u64, "cell")
                ));
            }
            if is_first && self.is_header(cells) {
                return Err("the row is a header: leave out --columns".into());
            }
            return Ok(());
        }
        let (header, line) = (&self.header, self.header_place.line);
        let named = header.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        // The header may be a title that is as wide as the table, such as `Sorted by,id`.
        let names_keys = has_keys(cells, &self.keys);
        if self.first_cells.is_none() && names_keys {
            return Err(format!(
                "this row and line {line} both name the column of the key: remove the line that is not the header, or move this row further down"
            ));
        }
        let first = *self.first_cells.get_or_insert(cells.len());
        let is_stray = |at: &usize| {
            header.get(*at).is_none_or(|name| name.is_empty()) && !is_blank(&cells[*at])
        };
        // The first column needs no name: pandas and R write the names of the rows there.
        let stray = (1..cells.len()).find(is_stray);
        let delimiter = shown([self.delimiter]);
        let differs = |other: String, others: usize| {
            let fix = match cells.len() > others {
                true => format!("put quotes around a cell that contains {delimiter}"),
                false => "add the missing cells, or remove the row".into(),
            };
            Err(format!(
                "the row has {}, and {other} has {others}: {fix}",
                count(cells.len() as u64, "cell")
            ))
        };
        if cells.len() < named || stray.is_some_and(|at| at >= header.len()) {
            return differs(format!("the header in line {line}"), named);
        }
        // An empty cell beyond the header may have been pushed there by a delimiter without quotes,
        // unless all rows have it.
        if cells.len() != first && cells.len().max(first) > header.len() {
            return differs("the first row".into(), first);
        }
        if let Some(at) = stray {
            return Err(format!(
                "column {} contains {}, but has no name in line {line}: name the column, or remove it",
                at + 1,
                shown(&cells[at])
            ));
        }
        if names_keys && self.is_header(cells) {
            return Err(format!(
                "the row repeats the header of line {line}: remove it, or if its columns differ, import each table from a file of its own"
            ));
        }
        Ok(())
    }

    /// Whether a row has several names of the header, and at least half of them, in any order.
    fn is_header(&self, cells: &[String]) -> bool {
        let plain = |name: &str| letters(name_of(name)).collect::<String>();
        let cells: BTreeSet<String> = cells.iter().map(|cell| plain(cell)).collect();
        let found =
            self.header.iter().enumerate().filter(|(at, name)| {
                (*at == 0 || !name.is_empty()) && cells.contains(&plain(name))
            });
        found.count() >= self.names().count().div_ceil(2).max(2)
    }
}

/// A way to read the first rows.
struct Layout {
    delimiter: u8,
    /// The rows above the header that are not empty.
    title_rows: usize,
    is_spaced: bool,
    /// The greater, the more likely: whether the header has the keys' columns, whether it has
    /// several columns, how many rows have its length, the number of its names, and whether the
    /// delimiter is rarer in text than the comma of `price, EUR` and `4,20`. Without a header, the
    /// number of rows with several cells stands for the number of names.
    fit: (bool, bool, usize, usize, bool),
}

impl Layout {
    fn without_header(delimiter: u8, rows: &[Vec<String>], columns: usize) -> Layout {
        let alike = rows.iter().filter(|row| row.len() == columns).count();
        let split = rows.iter().filter(|row| row.len() > 1).count();
        let fit = (true, true, alike, split, false);
        Layout { delimiter, title_rows: 0, is_spaced: false, fit }
    }

    /// `None` if there are no rows.
    fn of(delimiter: u8, rows: &[Vec<String>], keys: &[String]) -> Option<Layout> {
        // A title has fewer cells than the header. Otherwise a row of data that happens to contain
        // the key's name could pass for the header, and the rows above it would be lost.
        let mut widest = 0;
        let candidates: Vec<usize> = (0..rows.len())
            .filter(|at| {
                let is_wider = filled(&rows[*at]) > widest;
                widest = widest.max(filled(&rows[*at]));
                is_wider
            })
            .collect();
        let mut widths: Vec<usize> = rows.iter().map(|row| filled(row)).collect();
        widths.sort_unstable();
        let usual = widths.get(widths.len() / 2)?;
        // A title may contain the key's name, so a row as wide as the table comes first.
        let named = [(*usual).max(2), 2, 1].into_iter().find_map(|width| {
            candidates.iter().find(|at| filled(&rows[**at]) >= width && has_keys(&rows[**at], keys))
        });
        let guessed = candidates.iter().find(|at| filled(&rows[**at]) * 2 > *usual);
        let title_rows = *named.or(guessed)?;
        let header = &rows[title_rows];
        let alike = rows[title_rows..].iter().filter(|row| row.len() == header.len()).count();
        let is_split = header.len() > 1;
        let fit = (named.is_some(), is_split, alike, filled(header), is_split && delimiter != b',');
        let has_space = |cell: &String| cell.is_empty() || cell.starts_with(' ');
        // An opening quote must follow the delimiter directly.
        let needs_quotes = |cell: &String| cell.contains([char::from(delimiter), '"', '\r', '\n']);
        let mut later_cells = rows[title_rows..].iter().flat_map(|row| row.iter().skip(1));
        let is_spaced = header.iter().skip(1).all(has_space)
            && later_cells.all(|cell| has_space(cell) || needs_quotes(cell));
        Some(Layout { delimiter, title_rows, is_spaced, fit })
    }
}

/// Refuses to choose between two delimiters if no header tells them apart, as in `1001;4,20`.
fn check_delimiter(layouts: &[Layout]) -> io::Result<()> {
    let Some(best) = layouts.iter().max_by_key(|layout| layout.fit) else { return Ok(()) };
    let (_, _, fitting_rows, ..) = best.fit;
    // Commas are common in text. Any other delimiter that splits most rows may be the true one,
    // even if the number of cells does not fit: --columns may lack a name.
    let rival = layouts.iter().find(|Layout { delimiter, fit: (.., split_rows, _), .. }| {
        ![b',', best.delimiter].contains(delimiter) && split_rows * 2 > fitting_rows
    });
    let Some(rival) = rival else { return Ok(()) };
    let name =
        |it: &Layout| if it.delimiter == b'\t' { "tab".into() } else { shown([it.delimiter]) };
    Err(invalid(format!(
        "no header tells which of two delimiters splits its rows: add --delimiter {} or --delimiter {}",
        name(rival),
        name(best)
    )))
}

fn has_keys(row: &[String], keys: &[String]) -> bool {
    !keys.is_empty() && keys.iter().all(|key| has_column(row, key))
}

/// The empty name means a first column without a name.
fn has_column(header: &[impl AsRef<str>], name: &str) -> bool {
    let searched = if name.is_empty() { 1 } else { header.len() };
    header.iter().take(searched).any(|cell| is_like(name_of(cell.as_ref()), name))
}

/// The delimiter that a first line such as `sep=;` declares to Excel.
fn declared_delimiter(head: &[u8]) -> Option<u8> {
    let (start, rest) = head.strip_prefix(b"\"").unwrap_or(head).split_at_checked(4)?;
    let (delimiter, rest) = rest.split_first()?;
    let mut rest = rest.iter().take_while(|byte| !b"\r\n".contains(byte));
    let is_declared = start.eq_ignore_ascii_case(b"sep=")
        && delimiter.is_ascii()
        && rest.all(|byte| byte == delimiter || *byte == b'"');
    is_declared.then_some(*delimiter)
}

fn name_of(cell: &str) -> &str {
    cell.trim_matches(is_space)
}
