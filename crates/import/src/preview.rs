//! `dyn import --dry-run`: the first entries as they would be stored, and the totals.

use dynkv_admin::address::show_key;
use dynkv_admin::text;
use dynkv_client::proto::Lifetime;
use dynkv_http::json::{add_value, of_key};
use serde_json::{Map, Value, json};

use super::pass::Processed;
use super::tally::Tally;
use super::{Entry, Item, Items, Version};

/// The number of entries that are shown.
const SHOWN: u64 = 10;
/// The table shows this many characters of a value.
const VALUE_CHARS_MAX: usize = 200;

/// What an import would store.
#[derive(Debug)]
pub struct Preview {
    /// The counts of all entries.
    pub tally: Tally,
    value_bytes_max: u64,
    first: Vec<Entry>,
}

/// Reads all items. `note` gets a message for each refused one.
pub(super) fn of(items: Items, note: fn(String)) -> Preview {
    let now_ms = crate::export::now_ms();
    let has_expired = |it: &Version| matches!(it.lifetime, Lifetime::UntilMs(ms) if ms <= now_ms);
    let (mut tally, mut value_bytes_max) = (Tally::default(), 0);
    let mut first = Vec::new();
    for Item { place, read_bytes, entry } in items {
        let mut entry = match entry {
            Ok(entry) => entry,
            Err(error) => {
                let refused = Processed {
                    place,
                    read_bytes,
                    address: None,
                    value_bytes: 0,
                    result: Err(error),
                };
                tally.count_write(refused).into_iter().for_each(note);
                continue;
            }
        };
        entry.versions.retain(|version| !has_expired(version));
        let Some(longest) = entry.versions.iter().map(|version| version.value.len()).max() else {
            tally.expired += 1;
            continue;
        };
        value_bytes_max = value_bytes_max.max(longest as u64);
        tally.stored += 1;
        tally.stored_bytes += entry.value_bytes();
        if tally.stored <= SHOWN {
            first.push(entry);
        }
    }
    Preview { tally, value_bytes_max, first }
}

impl Preview {
    /// The totals and the first entries.
    pub fn json(&self) -> Value {
        json!({
            "dry_run": true,
            "keys": self.tally.stored,
            "bytes": self.tally.stored_bytes,
            "value_bytes_max": self.value_bytes_max,
            "expired": self.tally.expired,
            "refused": self.tally.refused,
            "complete": !self.tally.incomplete,
            "first": self.first.iter().map(to_json).collect::<Value>(),
        })
    }

    /// The first entries as a table; empty if there are none.
    pub fn table(&self) -> String {
        let rows = Vec::from_iter(self.first.iter().flat_map(cells));
        if rows.is_empty() { String::new() } else { table(rows) }
    }

    /// The totals in one line.
    pub fn summary(&self) -> String {
        let Preview { tally, value_bytes_max, .. } = self;
        let mut line = format!(
            "dry run, nothing was written: {} ({}), the longest value has {}",
            text::count(tally.stored, "key"),
            text::bytes(tally.stored_bytes),
            text::bytes(*value_bytes_max)
        );
        for (number, what) in [(tally.expired, "expired"), (tally.refused, "refused")] {
            if number > 0 {
                line += &format!("; {what} {number}");
            }
        }
        line
    }
}

/// The rows of the table for an entry.
fn cells(Entry { address, versions, .. }: &Entry) -> impl Iterator<Item = [String; 3]> {
    versions.iter().map(move |version| {
        let expires = expires(version.lifetime);
        let field = version.element.as_ref().map(|it| text::printable(&it.field) + "=");
        let key = format!("{}/{}", address.bucket, show_key(&address.key));
        [key, expires, field.unwrap_or_default() + &shown(&version.value)]
    })
}

pub(super) fn expires(lifetime: Lifetime) -> String {
    match lifetime {
        Lifetime::Unlimited => "never".into(),
        Lifetime::ForMs(ms) => format!("in {}", text::ttl(Some(ms))),
        Lifetime::UntilMs(ms) => text::utc(ms),
        _ => "as the bucket".into(),
    }
}

/// Not like the other tables of `dyn`, which would hide repeated spaces in keys and values.
fn table(mut rows: Vec<[String; 3]>) -> String {
    rows.insert(0, ["KEY", "EXPIRES", "VALUE"].map(String::from));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let (keys, times) = (width(0).unwrap_or(0), width(1).unwrap_or(0));
    let line =
        |[key, expires, value]: &[String; 3]| format!("{key:keys$}  {expires:times$}  {value}\n");
    rows.iter().map(line).collect()
}

pub(super) fn shown(value: &[u8]) -> String {
    let Ok(text) = str::from_utf8(value) else { return show_key(value) };
    let start: String = text.chars().take(VALUE_CHARS_MAX).collect();
    text::printable(&start) + if start.len() < text.len() { "..." } else { "" }
}

/// The entry with the members of a line that `dyn import` reads.
fn to_json(entry: &Entry) -> Value {
    let version = |version: &Version| {
        let mut object = Map::new();
        add_value(&mut object, &version.value);
        object.insert("content_type".into(), version.content_type.as_str().into());
        let mut object = Value::Object(object);
        match version.lifetime {
            Lifetime::Unlimited => object["ttl"] = "none".into(),
            Lifetime::ForMs(ms) => object["ttl_ms"] = ms.into(),
            Lifetime::UntilMs(ms) => object["expires_ms"] = ms.into(),
            _ => {}
        }
        if let Some(element) = &version.element {
            object["field"] = element.field.as_str().into();
        }
        object
    };
    let more = match &entry.versions[..] {
        [only] if only.element.is_none() => version(only),
        all => json!({"siblings": all.iter().map(version).collect::<Value>()}),
    };
    of_key(&entry.address.bucket, &entry.address.key, more)
}
