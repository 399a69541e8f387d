//! What commands print: data on stdout, everything else on stderr.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use comfy_table::{CellAlignment, Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};

use crate::error::CliError;
use crate::screen;
use crate::text::{one_line, wrapped};

/// Writes data to stdout. [`crate::run`] ends the command silently if the pipe is closed.
pub(crate) fn data(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(CliError::Output)
}

/// Whether messages are JSON, because log lines are.
static MESSAGES_ARE_JSON: AtomicBool = AtomicBool::new(false);

/// Writes all further messages as JSON, so that programs can read all of stderr.
pub(crate) fn write_messages_as_json() {
    MESSAGES_ARE_JSON.store(true, Ordering::Relaxed);
}

/// Writes one line of data.
pub(crate) fn line(text: impl fmt::Display) -> Result<(), CliError> {
    data(format!("{text}\n").as_bytes())
}

/// Writes one JSON value on a line of its own.
pub(crate) fn json(value: &Value) -> Result<(), CliError> {
    line(value)
}

/// Writes a message to stderr, in one piece: several commands may share a terminal. A closed stderr
/// is no reason to fail.
pub(crate) fn note(text: impl fmt::Display) {
    match MESSAGES_ARE_JSON.load(Ordering::Relaxed) {
        true => json_message("INFO", &text.to_string()),
        false => message(text),
    }
}

fn message(text: impl fmt::Display) {
    let _ = io::stderr().lock().write_all(format!("{text}\n").as_bytes());
}

/// Writes a message with the members of a log line.
fn json_message(level: &str, text: &str) {
    let time = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
    message(json!({"timestamp": time, "level": level, "message": text}));
}

/// Writes a message that only a person needs: to scripts, success is silent.
pub(crate) fn confirm(text: impl fmt::Display) {
    if io::stderr().is_terminal() {
        note(text);
    }
}

/// Writes an error on one line.
pub(crate) fn error(error: &CliError) {
    let text = one_line(&error.to_string());
    if MESSAGES_ARE_JSON.load(Ordering::Relaxed) {
        json_message("ERROR", &text);
    } else if colours() {
        message(format_args!("\x1b[1;31mdyn:\x1b[0m {text}"));
    } else {
        message(format_args!("dyn: {text}"));
    }
}

/// Whether stderr shows colours.
pub(crate) fn colours() -> bool {
    io::stderr().is_terminal() && may_colour()
}

/// Whether stdout shows colours.
pub(crate) fn stdout_colours() -> bool {
    io::stdout().is_terminal() && may_colour()
}

fn may_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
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

/// A [`table`] without its last column, if that is empty in all rows.
pub(crate) fn table_with_optional<const N: usize>(
    header: [&str; N],
    numbers: &[usize],
    rows: Vec<[String; N]>,
) -> String {
    let width = N - usize::from(rows.iter().all(|row| row[N - 1].is_empty()));
    let rows = rows.iter().map(|row| row[..width].to_vec()).collect();
    table_of(header.map(str::to_uppercase)[..width].to_vec(), numbers, rows)
}

/// A [`table`] whose number of columns is known only at run time. Headings stay as they are.
pub(crate) fn table_of(header: Vec<String>, numbers: &[usize], rows: Vec<Vec<String>>) -> String {
    let has_notes = header.last().is_some_and(|title| NOTE_TITLES.contains(&title.as_str()));
    // Unit tests inherit the terminal of `cargo test`.
    let folds = has_notes && io::stdout().is_terminal() && !cfg!(test);
    let notes: Vec<String> =
        rows.iter().filter_map(|row| row.last().filter(|_| folds)).map(|it| one_line(it)).collect();
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    table.add_rows(rows.into_iter().map(|row| row.into_iter().map(|cell| one_line(&cell))));
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if numbers.contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    if folds { fold_notes(&table.trim_fmt(), &notes, screen::width()) } else { table.trim_fmt() }
}

/// The titles of last columns that have text of any length.
const NOTE_TITLES: [&str; 3] = ["NOTE", "PROPERTIES", "FILE"];

/// Moves the note at the end of each row below that row, if the row is longer than `width`.
fn fold_notes(table: &str, notes: &[String], width: usize) -> String {
    const BREAK: &str = "\n    ";
    let fold = |(line, note): (&str, &String)| match line.strip_suffix(note) {
        Some(row) if !note.is_empty() && line.chars().count() > width => {
            let note = wrapped(note, width.saturating_sub(BREAK.len())).join(BREAK);
            format!("{}{BREAK}{note}", row.trim_end())
        }
        _ => line.to_owned(),
    };
    let mut lines = table.lines();
    let header = lines.next().map(String::from);
    Vec::from_iter(header.into_iter().chain(lines.zip(notes).map(fold))).join("\n")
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
    fn long_notes_move_below_their_rows() {
        let notes = ["is down or cut off", "ok"].map(String::from);
        let folded = fold_notes("NODE  NOTE\nn1    is down or cut off\nn2    ok", &notes, 16);
        assert_eq!(folded, "NODE  NOTE\nn1\n    is down or\n    cut off\nn2    ok");
    }
}
