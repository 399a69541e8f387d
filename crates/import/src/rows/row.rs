//! A row of a table or an object of a JSON file, and the search for its columns by name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use data_encoding::BASE64;
use dynkv_admin::address::show_key;

/// The longest row in a file. It leaves room for the longest value, 16 MiB, in Base64.
pub(super) const ROW_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The most cells or members of a row. Each takes about a hundred bytes beside its text.
pub(super) const CELLS_MAX: usize = 100_000;

/// The most columns that a message lists.
const NAMES_SHOWN: usize = 20;

/// The position of a row in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) line: u64,
    /// Its number in a JSON array, which may be one long line.
    pub(super) object: Option<u64>,
}

/// The cells of a row with the names of their columns, in the order of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) place: Place,
    pub(super) cells: Vec<(Arc<str>, Cell)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cell {
    Text(String),
    /// Any JSON value but a string, without spaces. Numbers have the digits that the file has.
    Json(String),
    Binary(Vec<u8>),
}

impl Place {
    pub(super) fn line(line: u64) -> Place {
        Place { line, object: None }
    }

    /// The error for a problem at this place.
    pub(super) fn error(self, problem: impl fmt::Display) -> io::Error {
        invalid(format!("{self}: {problem}"))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}", self.line)?;
        self.object.map_or(Ok(()), |object| write!(f, ", object {object}"))
    }
}

/// The error for content that cannot be imported. `problem` includes the fix.
pub(super) fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

impl Cell {
    pub(super) fn is_null(&self) -> bool {
        matches!(self, Cell::Json(json) if json == "null")
    }

    /// Whether it is a JSON object or array.
    pub(super) fn is_nested(&self) -> bool {
        matches!(self, Cell::Json(json) if json.starts_with(['{', '[']))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Cell::Text(text) | Cell::Json(text) => text.as_bytes(),
            Cell::Binary(bytes) => bytes,
        }
    }

    /// Appends it to `json`.
    pub(super) fn write_json(&self, json: &mut String) {
        match self {
            Cell::Text(text) => write_quoted(text, json),
            Cell::Json(text) => json.push_str(text),
            Cell::Binary(bytes) => write_quoted(&BASE64.encode(bytes), json),
        }
    }
}

impl Row {
    pub(super) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.cells.iter().map(|(name, _)| &**name)
    }

    /// The cell of the column with exactly this name.
    pub(super) fn get(&self, name: &str) -> Option<&Cell> {
        self.cells.iter().find(|(own, _)| **own == *name).map(|(_, cell)| cell)
    }

    /// The name in the file and the cell of a column that the user has named: see [`is_like`].
    pub(super) fn find(&self, name: &str) -> Result<Option<&(Arc<str>, Cell)>, String> {
        if let Some(found) = self.cells.iter().find(|(own, _)| **own == *name) {
            return Ok(Some(found));
        }
        let mut like = self.cells.iter().filter(|(own, _)| is_like(own, name));
        match (like.next(), like.next()) {
            (Some((first, _)), Some((second, _))) => Err(format!(
                "{} can mean {} or {}: write the name exactly",
                shown(name),
                shown(&**first),
                shown(&**second)
            )),
            (found, _) => Ok(found),
        }
    }

    pub(super) fn to_json(&self) -> String {
        let mut json = String::from("{");
        for (at, (name, cell)) in self.cells.iter().enumerate() {
            json.push_str(if at > 0 { "," } else { "" });
            write_quoted(name, &mut json);
            json.push(':');
            cell.write_json(&mut json);
        }
        json + "}"
    }
}

/// Appends `text` to `json` as a string.
pub(super) fn write_quoted(text: &str, json: &mut String) {
    json.push_str(&serde_json::to_string(text).expect("any text is a string of JSON"));
}

/// Whether two names differ at most in letter case, spaces, hyphens and underscores.
pub(super) fn is_like(first: &str, second: &str) -> bool {
    letters(first).next().is_some() && letters(first).eq(letters(second)) || first == second
}

/// The letters of a name that [`is_like`] compares.
pub(super) fn letters(name: &str) -> impl Iterator<Item = char> {
    let counts = |letter: &char| !letter.is_whitespace() && !matches!(letter, '-' | '_');
    name.chars().filter(counts).flat_map(char::to_lowercase)
}

/// The first name that occurs a second time.
pub(super) fn repeated<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name))
}

/// Text of the file for a message: shortened, and in quotes.
pub(super) fn shown(text: impl AsRef<[u8]>) -> String {
    format!("'{}'", show_key(text.as_ref()))
}

/// Names of columns for a message.
pub(super) fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    let first: Vec<String> = names.iter().take(NAMES_SHOWN).map(shown).collect();
    match names.len() {
        0 => "none".into(),
        all if all > first.len() => format!("{} and {} more", first.join(", "), all - first.len()),
        _ => first.join(", "),
    }
}
