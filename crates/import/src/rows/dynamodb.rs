//! Items of DynamoDB, whose attributes name their types: `{"price": {"N": "4.20"}}`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;
use dynkv_admin::text::count;
use serde::de::IgnoredAny;
use walkdir::WalkDir;

use super::row::{Cell, Row, shown};
use super::scanner::{members, parts};

type Cells = [(Arc<str>, Cell)];

/// DynamoDB itself allows 32 levels of lists and maps.
const LEVELS_MAX: usize = 64;

/// Whether all members are typed attributes. No other object could be imported in this shape,
/// because its key would be an object.
pub(super) fn is_typed(cells: &Cells) -> bool {
    !cells.is_empty() && cells.iter().all(|(_, cell)| attribute(cell).is_some())
}

/// The attributes in a line of an export to S3, or else the members of `row`.
pub(super) fn item(row: &Row) -> Cow<'_, Cells> {
    match &row.cells[..] {
        [(name, Cell::Json(json))] if &**name == "Item" => members(json).ok(),
        _ => None,
    }
    .map_or(Cow::Borrowed(&row.cells), Cow::Owned)
}

/// The item in `row`, with ordinary JSON in place of its typed attributes.
pub(super) fn plain(row: &Row) -> Result<Row, String> {
    let item = item(row);
    let cells = item.iter().map(|(name, cell)| match attribute(cell) {
        Some(cell) => Ok((name.clone(), cell)),
        None => Err(format!(
            "{} is not a typed attribute of DynamoDB, such as {{\"S\": \"text\"}}: export the table again",
            shown(&**name)
        )),
    });
    Ok(Row { place: row.place, cells: cells.collect::<Result<_, _>>()? })
}

/// Converts text to text, because a parsed tree of JSON can take fifty times as much memory.
fn attribute(cell: &Cell) -> Option<Cell> {
    let Cell::Json(json) = cell else { return None };
    untyped(json, 0)
}

fn untyped(attribute: &str, level: usize) -> Option<Cell> {
    let mut parts = (attribute.starts_with('{') && level < LEVELS_MAX).then(|| parts(attribute))?;
    let (kind, value, None) = (parts.next()?, parts.next()?, parts.next()) else { return None };
    of_kind(kind.strip_prefix('"')?.strip_suffix('"')?, value, level)
}

fn of_kind(kind: &str, value: &str, level: usize) -> Option<Cell> {
    let text = || serde_json::from_str::<String>(value).ok();
    match (kind, value.as_bytes()) {
        ("S", _) => text().map(Cell::Text),
        ("N", _) => {
            let digits = text()?;
            let is_number = digits
                .starts_with(|first: char| first == '-' || first.is_ascii_digit())
                && serde_json::from_str::<IgnoredAny>(&digits).is_ok();
            is_number.then(|| Cell::Json(digits.trim().into()))
        }
        ("B", _) => BASE64.decode(text()?.as_bytes()).ok().map(Cell::Binary),
        ("BOOL", b"true" | b"false") => Some(Cell::Json(value.into())),
        ("NULL", b"true" | b"false") => Some(Cell::Json("null".into())),
        ("L" | "SS" | "NS" | "BS", [b'[', ..]) | ("M", [b'{', ..]) => {
            let (mut json, mut parts) = (value[..1].to_owned(), parts(value));
            while let Some(part) = parts.next() {
                json.push_str(if json.len() > 1 { "," } else { "" });
                let cell = match kind {
                    "M" => {
                        json.extend([part, ":"]);
                        untyped(parts.next()?, level + 1)
                    }
                    "L" => untyped(part, level + 1),
                    _ => of_kind(&kind[..1], part, level),
                };
                cell?.write_json(&mut json);
            }
            Some(Cell::Json(json + &value[value.len() - 1..]))
        }
        _ => None,
    }
}

/// Why a file that begins with `row` belongs to an export, but has no items to import.
pub(super) fn other_part(row: &Row) -> Option<&'static str> {
    let has = |name| row.get(name).is_some();
    let has_time =
        |it: &Cell| matches!(it, Cell::Json(json) if json.contains("WriteTimestampMicros"));
    if has("Keys") && row.get("Metadata").is_some_and(has_time) {
        Some(
            "it is an incremental export of DynamoDB, which lists changes and deletes: make a full export",
        )
    } else if has("dataFileS3Key") || has("manifestFilesS3Key") {
        Some("it is a manifest of a DynamoDB export: import the folder that contains it")
    } else {
        None
    }
}

/// Whether a file in the folder of an export describes the export.
pub(super) fn is_manifest(name: &str) -> bool {
    name.starts_with("manifest-summary.")
        || name.starts_with("manifest-files.")
        || name == "_started"
}

/// What the manifests say about the exports below a folder.
pub(crate) struct Manifests {
    items: u64,
    /// The summary of an export, if it is missing or damaged. DynamoDB writes it last.
    unreadable: Option<PathBuf>,
}

impl Manifests {
    /// `None` if there is no export. A copy of the S3 bucket has each one in `AWSDynamoDB/ID`.
    pub(crate) fn below(folder: &Path) -> Option<Manifests> {
        #[derive(serde::Deserialize)]
        struct Summary {
            #[serde(rename = "itemCount")]
            items: u64,
        }
        let found = WalkDir::new(folder).follow_links(true).into_iter().filter_map(Result::ok);
        let summaries: BTreeSet<PathBuf> = found
            .filter(|it| it.depth() > 0 && is_manifest(&it.file_name().to_string_lossy()))
            .map(|it| it.path().with_file_name("manifest-summary.json"))
            .collect();
        let mut all = summaries.first().map(|_| Manifests { items: 0, unreadable: None })?;
        for path in summaries {
            let file = File::open(&path).ok().map(BufReader::new);
            match file.and_then(|file| serde_json::from_reader(file).ok()) {
                Some(Summary { items }) => all.items = all.items.saturating_add(items),
                None => all.unreadable = Some(path),
            }
        }
        Some(all)
    }

    /// Why files with this many `rows` are not the whole of the exports.
    pub(super) fn missing(&self, rows: u64) -> Option<String> {
        if let Some(path) = &self.unreadable {
            return Some(format!(
                "{} is missing or damaged: wait until DynamoDB has finished the export, and download it again",
                path.display()
            ));
        }
        let items = count(self.items, "item");
        (self.items > rows).then(|| {
            format!("its manifest counts {items}, and its files have {rows}: download the rest")
        })
    }
}
