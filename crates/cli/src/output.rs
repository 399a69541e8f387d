//! What commands print: data on stdout, everything else on stderr.

use std::fmt;
use std::io::{self, IsTerminal, Write};

use comfy_table::{CellAlignment, Table, presets};
pub(crate) use dynkv_daemon::messages::{error, note, stdout_colours};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;

use crate::error::CliError;
use crate::screen;
use crate::text::{one_line, wrapped};

/// Writes data to stdout. [`crate::run`] ends the command silently if the pipe is closed.
pub(crate) fn data(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(CliError::Output)
}

/// Writes one line of data.
pub(crate) fn line(text: impl fmt::Display) -> Result<(), CliError> {
    data(format!("{text}\n").as_bytes())
}

/// Writes one JSON value on a line of its own.
pub(crate) fn json(value: &Value) -> Result<(), CliError> {
    line(value)
}

/// Writes a message that only a person needs: to scripts, success is silent.
pub(crate) fn confirm(text: impl fmt::Display) {
    if io::stderr().is_terminal() {
        note(text);
    }
}

/// Whether stdout is a terminal. Unit tests inherit the terminal of `cargo test`, and ignore it.
pub(crate) fn is_for_people() -> bool {
    io::stdout().is_terminal() && !cfg!(test)
}

/// Whether people had better get a summary by host in place of this text about nodes.
pub(crate) fn is_too_long(text: &str) -> bool {
    const LINES_MAX: usize = 16;
    is_for_people() && text.lines().count() > LINES_MAX
}

/// A table without lines. The columns `numbers` are aligned to the right.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    numbers: &[usize],
    rows: Vec<[String; N]>,
) -> String {
    let header = header.map(str::to_uppercase).to_vec();
    table_of(header, numbers, rows.into_iter().map(Vec::from).collect())
}

/// A [`table`] without the columns that have these titles.
pub(crate) fn table_without<const N: usize>(
    left_out: &[&str],
    header: [&str; N],
    numbers: &[usize],
    rows: Vec<[String; N]>,
) -> String {
    let kept = Vec::from_iter((0..N).filter(|at| !left_out.contains(&header[*at])));
    let numbers = Vec::from_iter((0..kept.len()).filter(|at| numbers.contains(&kept[*at])));
    let cells = |row: &[String; N]| kept.iter().map(|at| row[*at].clone()).collect();
    table_of(cells(&header.map(str::to_uppercase)), &numbers, rows.iter().map(cells).collect())
}

/// A [`table`] without its column `region`, if that is empty in all rows.
pub(crate) fn table_with_optional<const N: usize>(
    header: [&str; N],
    numbers: &[usize],
    rows: Vec<[String; N]>,
) -> String {
    let is_used =
        (0..N).any(|at| header[at] == "region" && rows.iter().any(|it| !it[at].is_empty()));
    table_without(if is_used { &[] } else { &["region"] }, header, numbers, rows)
}

/// A [`table`] whose number of columns is known only at run time. Headings stay as they are.
pub(crate) fn table_of(header: Vec<String>, numbers: &[usize], rows: Vec<Vec<String>>) -> String {
    let rows: Vec<Vec<String>> =
        rows.into_iter().map(|row| row.iter().map(|cell| one_line(cell)).collect()).collect();
    match is_for_people() {
        true => fitted(&header, numbers, &rows, screen::width()),
        false => aligned(&header, numbers, &rows),
    }
}

/// The columns of `rows` for which `header` has a title.
pub(crate) fn aligned(header: &[String], numbers: &[usize], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    table.add_rows(rows.iter().map(|row| row.iter().take(header.len())));
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if numbers.contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

/// A table of at most `width` columns, unless a single word is longer. The cells at the end of a
/// longer row move below it, each with its title.
fn fitted(header: &[String], numbers: &[usize], rows: &[Vec<String>], width: usize) -> String {
    const INDENT: &str = "    ";
    let fits = |line: &str| line.chars().count() <= width;
    // Each line in its forms with one column, two columns and so on.
    let tables = Vec::from_iter((1..=header.len()).map(|n| aligned(&header[..n], numbers, rows)));
    let forms = Vec::from_iter(tables.iter().map(|table| Vec::from_iter(table.split('\n'))));
    let last_column =
        |line: usize, max: usize| (0..max).rfind(|n| fits(forms[*n][line])).unwrap_or(0);
    let last_title = last_column(0, header.len());
    let mut lines = vec![forms[last_title][0].to_owned()];
    for (line, row) in (1..).zip(rows) {
        let last = last_column(line, last_title + 1);
        lines.push(forms[last][line].to_owned());
        let moved = header.iter().zip(row).skip(last + 1).filter(|(_, cell)| !cell.is_empty());
        let moved =
            Vec::from_iter(moved.map(|(title, cell)| format!("{title}: {cell}"))).join("  ");
        let below = wrapped(&moved, width - INDENT.len()).into_iter().filter(|it| !it.is_empty());
        lines.extend(below.map(|text| format!("{INDENT}{}", text.trim())));
    }
    lines.join("\n")
}

/// A progress bar on stderr; invisible unless that is a terminal.
pub(crate) fn progress(length: u64, template: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    // An invalid template would only cost the style.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_align_numbers_and_trim_line_ends() {
        let rows = vec![
            ["n1".into(), "5".into(), "x".into()],
            ["n22".into(), "500".into(), String::new()],
        ];
        let table = table(["node", "keys", "note"], &[1], rows);
        assert_eq!(table, "NODE  KEYS  NOTE\nn1       5  x\nn22    500");
    }

    #[test]
    fn cells_that_do_not_fit_move_below_their_rows() {
        let [header, rows @ ..] =
            [["NODE", "ADDRESS", "NOTE"], ["n1", "a:1", "is down or cut off"], ["n2", "b:1", "ok"]]
                .map(|row| row.map(String::from).to_vec());
        let fitted = |width| fitted(&header, &[], &rows, width);
        assert_eq!(fitted(100), aligned(&header, &[], &rows));
        assert_eq!(
            fitted(20),
            "NODE  ADDRESS  NOTE\nn1    a:1\n    NOTE: is down or\n    cut off\nn2    b:1      ok"
        );
        assert!(fitted(18).ends_with("n2    b:1\n    NOTE: ok"));
        assert!((12..40).all(|width| fitted(width).lines().all(|line| line.len() <= width)));
    }
}
