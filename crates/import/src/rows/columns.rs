//! Makes a key, a value and a lifetime of a row, as the options say.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use data_encoding::BASE64;
use dynkv_admin::text::count;
use dynkv_client::proto::Lifetime;

use super::file::Format;
use super::options::{Leased, RowOptions};
use super::row::{Cell, Row, is_like, listed, shown};
use super::scanner::{members, parts};
use super::{date, lifetime};
use crate::Version;

const JSON: &str = "application/json";
/// The labels that spreadsheets give to a row of sums.
const TOTALS: [&[u8]; 3] = [b"total", b"grand total", b"sum"];
/// The members in which mongoexport wraps an id, a number or a date, as in `{"$oid": "65f0"}`.
const WRAPPERS: [&str; 7] =
    ["$oid", "$uuid", "$numberInt", "$numberLong", "$numberDouble", "$numberDecimal", "$date"];
/// A list of rows is searched this far below a member, as in `{"Responses": {"Orders": [...]}}`.
const LIST_LEVELS_MAX: usize = 1;

/// A property of some rows that the user may not expect, although it is not ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Remark {
    SpacedKey,
    Total,
    ColumnName,
    RoundedKey,
    JoinedRows,
    NoUnit,
    NoZone,
    IgnoredTtl,
    SkippedLease,
}

/// Converts the rows of one pass.
#[derive(Default)]
pub(super) struct Columns {
    options: RowOptions,
    /// The time since 1970.
    now: Duration,
    /// The number of rows with each remark, and the first of their keys.
    remarks: BTreeMap<Remark, (u64, Vec<u8>)>,
    /// Whether a row had the column of the lifetime. `None` before the first row.
    has_lifetime: Option<bool>,
    /// Whether an item of DynamoDB has the attribute of the lifetime as the user has spelled it.
    /// Then other spellings are other attributes, because DynamoDB tells `ttl` from `TTL`.
    pub(super) has_exact_lifetime: bool,
    /// Whether a pair of etcd had a value. `None` before the first pair.
    has_value: Option<bool>,
    /// The member that each name in the options has meant so far, by the position of the option.
    members: BTreeMap<usize, Arc<str>>,
}

impl Columns {
    pub(super) fn new(options: RowOptions) -> Columns {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Columns { options, now, ..Columns::default() }
    }

    /// The key and the value of a row. `None` if the options leave it out.
    pub(super) fn convert(
        &mut self,
        row: &Row,
        format: Format,
    ) -> Result<Option<(Vec<u8>, Version)>, String> {
        if format == Format::Etcd {
            return self.of_etcd(row);
        }
        if self.options.leased.is_some() {
            return Err("this is not an export of etcd: leave out --leased".into());
        }
        let key = self.key(row, format)?;
        if format == Format::DynamoDb
            && !self.has_exact_lifetime
            && self.options.lifetime_column().is_some_and(|name| row.get(name).is_some())
        {
            self.has_exact_lifetime = true;
            self.remarks.remove(&Remark::IgnoredTtl);
        }
        match format {
            Format::Table(delimiter) => self.remark_on_table(row, delimiter, &key),
            _ => self.check_members(row)?,
        }
        let (value, is_json) = match &self.options.value {
            None => (row.to_json().into_bytes(), true),
            // The HTTP API of Consul writes an empty value, such as that of a folder, as null.
            Some(name) if self.options.base64 && is_null(row, name)? => (Vec::new(), false),
            Some(name) => {
                let fix = "give it one, or leave out --value to store whole objects";
                let cell = required(row, name, "value", fix)?;
                let not_base64 =
                    |_| format!("the value {} is not Base64: leave out --base64", shown(name));
                if self.options.base64 {
                    (BASE64.decode(cell.bytes()).map_err(not_base64)?, false)
                } else {
                    (cell.bytes().to_vec(), cell.is_nested())
                }
            }
        };
        let content_type = if is_json { JSON.into() } else { String::new() };
        let lifetime = self.lifetime(row, format, &key)?;
        Ok(Some((key, Version { value, content_type, lifetime, ..Version::default() })))
    }

    fn remark_on_table(&mut self, row: &Row, delimiter: u8, key: &[u8]) {
        if TOTALS.iter().any(|it| key.eq_ignore_ascii_case(it)) {
            self.remark(Remark::Total, key);
        }
        let is_name = |key| self.options.key.iter().any(|name| is_like(key, name));
        if str::from_utf8(key).is_ok_and(is_name) {
            self.remark(Remark::ColumnName, key);
        }
        if str::from_utf8(key).is_ok_and(is_rounded) {
            self.remark(Remark::RoundedKey, key);
        }
        if has_joined_rows(row, delimiter) {
            self.remark(Remark::JoinedRows, key);
        }
    }

    /// Checks that a name such as `id` does not mean `id` in one object and `_id` in another.
    fn check_members(&mut self, row: &Row) -> Result<(), String> {
        let RowOptions { key, value, .. } = &self.options;
        let lifetime = self.options.lifetime_column().filter(|_| !self.has_exact_lifetime);
        for (at, name) in key.iter().chain(value).chain(lifetime).enumerate() {
            let Some((own, _)) = row.find(name)? else { continue };
            let earlier = self.members.entry(at).or_insert_with(|| own.clone());
            if earlier != own {
                return Err(format!(
                    "{} means the member {} here, and {} in an earlier object: give the member one name in all objects",
                    shown(name),
                    shown(&**own),
                    shown(&**earlier)
                ));
            }
        }
        Ok(())
    }

    fn key(&mut self, row: &Row, format: Format) -> Result<Vec<u8>, String> {
        let fix = "give it one, remove the row, or choose another --key";
        let (mut cells, mut is_spaced) = (Vec::new(), false);
        for name in &self.options.key {
            let cell = unwrapped(required(row, name, "key", fix)?);
            if cell.is_nested() {
                let name = shown(name);
                return Err(format!(
                    "the key {name} is an object or an array: choose another --key"
                ));
            }
            if let Cell::Text(text) = &*cell {
                // A space is a valid key in DynamoDB, and often stands for "no sort key".
                if text.is_empty() || text.trim().is_empty() && format != Format::DynamoDb {
                    return Err(format!("the key {} is empty: {fix}", shown(name)));
                }
                is_spaced |= text.trim() != text;
            }
            cells.push(cell);
        }
        let parts: Vec<&[u8]> = cells.iter().map(|cell| cell.bytes()).collect();
        let key = parts.join(self.options.key_separator.as_deref().unwrap_or("/").as_bytes());
        if is_spaced {
            self.remark(Remark::SpacedKey, &key);
        }
        Ok(key)
    }

    fn lifetime(&mut self, row: &Row, format: Format, key: &[u8]) -> Result<Lifetime, String> {
        let Some(name) = self.options.lifetime_column() else { return Ok(Lifetime::OfBucket) };
        let is_absent = self.has_exact_lifetime && row.get(name).is_none();
        let found = if is_absent { None } else { row.find(name)? };
        *self.has_lifetime.get_or_insert(false) |= found.is_some();
        let Some((column, cell)) = found.filter(|(_, cell)| !cell.is_null()) else {
            return Ok(Lifetime::OfBucket);
        };
        let cell = unwrapped(cell);
        let text = String::from_utf8_lossy(cell.bytes());
        let (lifetime, remark) = match text.trim() {
            "" => (Lifetime::OfBucket, None),
            text if self.options.ttl_column.is_some() => {
                let (lifetime, lacks_unit) = lifetime::duration(text, column)?;
                (lifetime, lacks_unit.then_some(Remark::NoUnit))
            }
            text if format == Format::DynamoDb => {
                let is_number = matches!(*cell, Cell::Json(_));
                match lifetime::of_dynamodb(text, self.now).filter(|_| is_number) {
                    Some(lifetime) => (lifetime, None),
                    None => (Lifetime::OfBucket, Some(Remark::IgnoredTtl)),
                }
            }
            text => {
                let (lifetime, lacks_zone) = lifetime::expiry(text)?;
                (lifetime, lacks_zone.then_some(Remark::NoZone))
            }
        };
        if let Some(remark) = remark {
            self.remark(remark, key);
        }
        Ok(lifetime)
    }

    fn of_etcd(&mut self, row: &Row) -> Result<Option<(Vec<u8>, Version)>, String> {
        let RowOptions { key, value, .. } = &self.options;
        if key.iter().any(|name| name != "key")
            || value.iter().any(|name| name != "value")
            || self.options.lifetime_column().is_some()
        {
            return Err(
                "an export of etcd has no columns: leave out the options that name one".into()
            );
        }
        let bytes = |name| row.get(name).map_or_else(Vec::new, |cell| cell.bytes().to_vec());
        let (key, value) = (bytes("key"), bytes("value"));
        *self.has_value.get_or_insert(false) |= !value.is_empty();
        let lifetime = match (row.get("lease"), self.options.leased) {
            (None, _) => Lifetime::OfBucket,
            (Some(_), Some(Leased::Live(lifetime))) => lifetime,
            (Some(_), Some(Leased::Skip)) => {
                self.remark(Remark::SkippedLease, &key);
                return Ok(None);
            }
            (Some(_), None) => {
                return Err(format!(
                    "the key {} has a lease, and the export does not say when that ends: add --leased skip, --leased keep, or a lifetime such as --leased 10m",
                    shown(&key)
                ));
            }
        };
        Ok(Some((key, Version { value, lifetime, ..Version::default() })))
    }

    fn remark(&mut self, remark: Remark, key: &[u8]) {
        self.remarks.entry(remark).or_insert_with(|| (0, key.to_vec())).0 += 1;
    }

    /// Checks what only all rows together show, and returns the remarks.
    pub(super) fn finish(&self) -> Result<Vec<String>, String> {
        if let (Some(name), Some(false)) = (self.options.lifetime_column(), self.has_lifetime) {
            let name = shown(name);
            return Err(format!(
                "no object has the member {name}: correct the name, or leave it out"
            ));
        }
        if self.has_value == Some(false) && self.options.value.is_none() {
            return Err("all its values are empty: export without --keys-only, or add `--value value` to store empty values".into());
        }
        let remarks = self.remarks.iter().map(|(remark, (rows, key))| {
            let what = match remark {
                Remark::SpacedKey => "the spaces around the key are part of the key",
                Remark::Total => "the key looks like the label of a sum, and is imported like any other",
                Remark::ColumnName => "the key is the name of its column, and is imported like any other: remove the row if it is a header",
                Remark::RoundedKey => "the key looks like a number that a spreadsheet has rounded",
                Remark::JoinedRows => {
                    "the lines inside a quoted cell look like rows, and are stored as text of that cell: if they are rows, use --no-quotes"
                }
                Remark::NoUnit => "the lifetime has no unit, and is read as seconds",
                Remark::NoZone => "the expiry has no time zone, and is read as UTC",
                Remark::IgnoredTtl => {
                    "the expiry is ignored as in DynamoDB, because it is not a number of seconds or is over five years ago"
                }
                Remark::SkippedLease => "the key has a lease, and is skipped",
            };
            format!("in {}, {what} (first: {})", count(*rows, "row"), shown(key))
        });
        Ok(remarks.collect())
    }
}

/// The text inside one of the [`WRAPPERS`], or else the cell itself.
pub(super) fn unwrapped(cell: &Cell) -> Cow<'_, Cell> {
    let text = match wrapper(cell) {
        Some((_, Cell::Text(text))) => Some(text),
        // Here a number always counts milliseconds, and may have a wrapper of its own.
        Some((name, ms)) if &*name == "$date" => {
            date::of_ms(wrapper(&ms).map_or(ms, |(_, inner)| inner).bytes())
        }
        _ => None,
    };
    text.map_or(Cow::Borrowed(cell), |text| Cow::Owned(Cell::Text(text)))
}

/// The only member of an object, if that is one of the [`WRAPPERS`].
fn wrapper(cell: &Cell) -> Option<(Arc<str>, Cell)> {
    let Cell::Json(json) = cell else { return None };
    if !json.starts_with("{\"$") || parts(json).count() != 2 {
        return None;
    }
    members(json).ok()?.pop().filter(|(name, _)| WRAPPERS.contains(&&**name))
}

/// Whether `text` is like `1.23457E+12`, which a spreadsheet makes of a long number.
fn is_rounded(text: &str) -> bool {
    text.contains("E+") && text.replace(',', ".").parse::<f64>().is_ok()
}

/// Whether a row has several lines, and each would be a whole row without the quotes. Two stray
/// quotes, such as ditto marks, are valid CSV and hide the rows between them.
fn has_joined_rows(row: &Row, delimiter: u8) -> bool {
    let is_break = |byte: &u8| b"\r\n".contains(byte);
    let cells = || row.cells.iter().map(|(_, cell)| cell.bytes());
    if row.cells.len() < 2 || !cells().any(|cell| cell.iter().any(is_break)) {
        return false;
    }
    let text = cells().collect::<Vec<_>>().join(&delimiter);
    let is_row = |line: &[u8]| line.split(|byte| *byte == delimiter).count() == row.cells.len();
    let lines = || text.split(is_break).filter(|line| !line.is_empty());
    lines().nth(1).is_some() && lines().all(is_row)
}

fn is_null(row: &Row, name: &str) -> Result<bool, String> {
    Ok(row.find(name)?.is_some_and(|(_, cell)| cell.is_null()))
}

/// The cell with the `role` of key or value.
fn required<'a>(row: &'a Row, name: &str, role: &str, fix: &str) -> Result<&'a Cell, String> {
    match row.find(name)?.map(|(_, cell)| cell) {
        Some(cell) if cell.is_null() => Err(format!("the {role} {} is null: {fix}", shown(name))),
        Some(cell) => Ok(cell),
        None => {
            let inner = inner_rows(row).map_or_else(String::new, |advice| format!("; {advice}"));
            Err(format!(
                "the object has no member {} for the {role}, only {}: {fix}{inner}",
                shown(name),
                listed(row.names())
            ))
        }
    }
}

/// Says how to take out the first list of objects in `row`, which may be the rows of the file.
pub(super) fn inner_rows(row: &Row) -> Option<String> {
    row.cells.iter().find_map(|(name, cell)| {
        let filter = shown(list_filter(name, cell, LIST_LEVELS_MAX)?);
        Some(format!("if the rows are in {}, take them out with `jq -c {filter}`", shown(&**name)))
    })
}

/// The filter of jq that yields the objects of a list in a member, or up to `levels` below it.
fn list_filter(name: &str, cell: &Cell, levels: usize) -> Option<String> {
    let Cell::Json(json) = cell else { return None };
    // The input of `aws dynamodb batch-write-item` wraps each item.
    let rest = if json.starts_with(r#"[{"PutRequest":"#) {
        "[].PutRequest".into()
    } else if json.starts_with("[{") {
        "[]".into()
    } else {
        let levels = levels.checked_sub(1)?;
        members(json).ok()?.iter().find_map(|(name, cell)| list_filter(name, cell, levels))?
    };
    Some(format!(".{name:?}{rest}"))
}
