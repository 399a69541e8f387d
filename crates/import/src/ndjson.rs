//! Entries as lines of JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Chain, Cursor, Read};

use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use dynkv_client::Quorum;
use dynkv_client::proto::{BucketFlag, Lifetime, RESERVED_META_PREFIX, parse_dot};
use dynkv_client::typed::{parse_lifetime, parse_ms};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Number, Value};

use dynkv_http::json::{bytes_of, other_format, plain_text, without_mark};

use super::{Entry, Item, ItemError, Target, Version, format};

/// The beginning of the first line of an export.
const HEADER_START: &[u8] = b"{\"dynkv_export\"";

/// The longest first line of an export. It has some 200 bytes for each bucket.
const HEADER_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The siblings of a key fit into a frame of 64 MiB. In JSON they have at most about twice as many
/// bytes, because an export writes values with many control characters in base64.
const SIBLING_LINE_BYTES: u64 = 160 * 1024 * 1024;

/// The most members and elements in a line. Parsed, each takes up to some hundred bytes. This
/// leaves room for 50,000 exported versions of one key.
const LINE_PARTS_MAX: usize = 500_000;

/// A file consists of entries if one begins within this many lines and bytes.
const START_LINES: usize = 50;
const START_BYTES: u64 = 1024 * 1024;

/// The first line of an export.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Header {
    dynkv_export: u32,
    /// The default lifetimes of buckets.
    #[serde(default)]
    pub(crate) ttls_ms: BTreeMap<String, u64>,
    /// The buckets in which a delete wins.
    #[serde(default)]
    delete_wins: BTreeSet<String>,
    /// The buckets whose maps have one life.
    #[serde(default)]
    one_life: BTreeSet<String>,
    /// The buckets in which each region decides alone.
    #[serde(default)]
    local_decisions: BTreeSet<String>,
    /// The quotas of buckets.
    #[serde(default)]
    pub(crate) quotas_bytes: BTreeMap<String, u64>,
    /// The named quorums of buckets.
    #[serde(default)]
    pub(crate) quorums: BTreeMap<String, Quorum>,
    /// When the export began.
    #[serde(default)]
    time_ms: u64,
    /// Present if it was made from the files of one node.
    copy_of: Option<IgnoredAny>,
    /// The properties of buckets, as `dyn bucket show --json` prints them.
    #[serde(default)]
    pub(crate) buckets: Vec<Map<String, Value>>,
    /// See [`origin`](super::origin).
    pub(crate) origin: Option<String>,
}

impl Header {
    /// The time of its data, or 0. The files of a node can be much older than their export.
    pub(crate) fn data_ms(&self) -> u64 {
        if self.copy_of.is_some() { 0 } else { self.time_ms }
    }

    /// The buckets in which `flag` is true.
    pub(crate) fn with_flag(&self, flag: BucketFlag) -> &BTreeSet<String> {
        match flag {
            BucketFlag::DeleteWins => &self.delete_wins,
            BucketFlag::OneLife => &self.one_life,
            BucketFlag::LocalDecisions => &self.local_decisions,
        }
    }

    /// The buckets in which a flag is true, once for each such flag.
    pub(crate) fn with_any_flag(&self) -> impl Iterator<Item = &String> {
        BucketFlag::ALL.into_iter().flat_map(|flag| self.with_flag(flag))
    }

    /// The header for an import of the bucket `from` into `to`. `from` is `None` if the export has
    /// no entries.
    pub(crate) fn renamed(mut self, from: Option<&str>, to: &str) -> Header {
        let names = self.buckets.iter().filter_map(|properties| properties.get("bucket")?.as_str());
        let names =
            names.chain(self.quotas_bytes.keys().chain(self.quorums.keys()).map(String::as_str));
        let others = self.ttls_ms.keys().chain(self.with_any_flag());
        let names: BTreeSet<&str> = names.chain(others.map(String::as_str)).collect();
        let only = names.first().copied().filter(|_| names.len() == 1);
        let from = from.or(only).unwrap_or_default().to_owned();
        self.buckets.retain_mut(|properties| {
            properties.insert("bucket".into(), to.into()).is_some_and(|name| name == from)
        });
        let ttl_ms = self.ttls_ms.get(&from).map(|ttl_ms| (to.to_owned(), *ttl_ms));
        let quota = self.quotas_bytes.get(&from).map(|bytes| (to.to_owned(), *bytes));
        let renamed = |all: &BTreeSet<String>| all.get(&from).iter().map(|_| to.into()).collect();
        Header {
            quorums: self.quorums.get(&from).map(|it| (to.to_owned(), *it)).into_iter().collect(),
            quotas_bytes: quota.into_iter().collect(),
            ttls_ms: ttl_ms.into_iter().collect(),
            delete_wins: renamed(&self.delete_wins),
            one_life: renamed(&self.one_life),
            local_decisions: renamed(&self.local_decisions),
            origin: self.origin.filter(|_| from == to),
            ..self
        }
    }
}

/// The members by which entries and the first and the last line of an export are known, in any
/// order.
#[derive(Default, Deserialize)]
struct Marks {
    dynkv_export: Option<IgnoredAny>,
    complete: Option<IgnoredAny>,
    keys: Option<IgnoredAny>,
    #[serde(alias = "key_hex")]
    key: Option<IgnoredAny>,
    #[serde(alias = "value_base64", alias = "siblings")]
    value: Option<IgnoredAny>,
}

impl Marks {
    /// Whether the line is meant as an entry or as the end of an export, even if it is invalid.
    fn is_own(&self) -> bool {
        self.key.and(self.value).or(self.complete.and(self.keys)).is_some()
    }

    fn of(line: &[u8]) -> Marks {
        let is_object = line.trim_ascii_start().starts_with(b"{");
        serde_json::from_slice(line).ok().filter(|_| is_object).unwrap_or_default()
    }
}

/// The last line of an export.
#[derive(Deserialize)]
struct End {
    complete: bool,
    #[serde(default)]
    reason: String,
}

/// Another line. Unknown members are refused, because ignoring them could lose data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    bucket: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    content_type: String,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    ttl: Option<Value>,
    ttl_ms: Option<Number>,
    expires_ms: Option<Number>,
    siblings: Option<Vec<SiblingLine>>,
    #[serde(default)]
    concurrent_delete: bool,
    #[serde(default)]
    has_life: bool,
    #[serde(default)]
    own_lifetime: bool,
    changed_ms: Option<Number>,
    // `dyn get --json` prints these as well. They describe the read.
    context: Option<IgnoredAny>,
    replicas: Option<IgnoredAny>,
    home_replicas: Option<IgnoredAny>,
    homes: Option<IgnoredAny>,
    tag: Option<IgnoredAny>,
    fields: Option<IgnoredAny>,
}

/// A version in a line.
#[derive(Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct SiblingLine {
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    content_type: String,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    time_ms: Option<Number>,
    dot: Option<String>,
    ttl: Option<Value>,
    ttl_ms: Option<Number>,
    expires_ms: Option<Number>,
    field: Option<String>,
    amount: Option<i64>,
    #[serde(rename = "put_id")]
    _put_id: Option<IgnoredAny>,
}

fn syntax(reason: impl ToString) -> ItemError {
    ItemError::Syntax { reason: reason.to_string() }
}

fn key_of(text: Option<String>, hex: Option<String>) -> Result<Vec<u8>, ItemError> {
    let decode = |hex: &[u8]| HEXLOWER_PERMISSIVE.decode(hex);
    let key = bytes_of(("key", text), ("key_hex", hex), decode);
    key.map_err(syntax)?.ok_or_else(|| syntax("it has no key"))
}

fn value_of(text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, ItemError> {
    let decode = |base64: &[u8]| BASE64.decode(base64);
    let value = bytes_of(("value", text), ("value_base64", base64), decode);
    value.map_err(syntax)?.ok_or_else(|| syntax("it has no value"))
}

impl SiblingLine {
    fn into_version(self) -> Result<Version, ItemError> {
        let value = value_of(self.value, self.value_base64)?;
        let dot = self.dot.map(|dot| parse_dot(&dot).ok_or(format!("'{dot}' is not a dot")));
        let time_ms = self.time_ms.map(|ms| parse_ms(&ms.to_string()).ok_or("time_ms is no time"));
        let (dot, time_ms) =
            (dot.transpose().map_err(syntax)?, time_ms.transpose().map_err(syntax)?);
        let expires_ms = self.expires_ms.map(|ms| ms.to_string());
        // `dyn get --json` prints the time that is left beside the expiry.
        let ttl_ms = self.ttl_ms.filter(|_| expires_ms.is_none()).map(|ms| ms.to_string());
        let ttl = self.ttl.as_ref().map(plain_text);
        let lifetime =
            match parse_lifetime(ttl.as_deref(), ttl_ms.as_deref(), expires_ms.as_deref())? {
                // An export names every expiry.
                Lifetime::OfBucket if time_ms.is_some() => Lifetime::Unlimited,
                lifetime => lifetime,
            };
        let (content_type, meta) = (self.content_type, self.meta);
        if meta.keys().any(|name| name.starts_with(RESERVED_META_PREFIX)) {
            return Err(syntax("names of metadata that begin with a zero byte are reserved"));
        }
        let version = Version { value, content_type, meta, time_ms, dot, lifetime, element: None };
        version.in_field(self.field, self.amount).map_err(syntax)
    }
}

/// Reads an entry: `{"key": ..., "value": ...}`, or a key with siblings.
fn parse_line(line: &[u8], target: &Target) -> Result<Entry, ItemError> {
    let line: Line = serde_json::from_slice(line).map_err(syntax)?;
    let of_read =
        [line.context, line.replicas, line.home_replicas, line.homes, line.tag, line.fields];
    if line.siblings.is_none() && of_read.iter().any(Option::is_some) {
        return Err(syntax("its context, replicas, homes, tag or fields would not be stored"));
    }
    let address = target.address(line.bucket, key_of(line.key, line.key_hex)?)?;
    let own = SiblingLine {
        value: line.value,
        value_base64: line.value_base64,
        content_type: line.content_type,
        meta: line.meta,
        ttl: line.ttl,
        ttl_ms: line.ttl_ms,
        expires_ms: line.expires_ms,
        ..SiblingLine::default()
    };
    let siblings = match line.siblings {
        None => vec![own],
        Some(_) if own != SiblingLine::default() => {
            return Err(syntax(
                "it has siblings, so values, lifetimes and metadata belong in them",
            ));
        }
        Some(siblings) if siblings.is_empty() => return Err(syntax("it has no siblings")),
        Some(siblings) => siblings,
    };
    let versions = siblings.into_iter().map(SiblingLine::into_version);
    let versions: Vec<Version> = versions.collect::<Result<_, _>>()?;
    for version in &versions {
        target.check(&address, version.value.len() as u64)?;
    }
    let changed_ms = line.changed_ms.map_or(Some(0), |ms| parse_ms(&ms.to_string()));
    let changed_ms = changed_ms.ok_or_else(|| syntax("changed_ms is no time"))?;
    let entry = Entry {
        address,
        versions,
        concurrent_delete: line.concurrent_delete,
        has_life: line.has_life,
        own_lifetime_ms: line.own_lifetime.then_some(changed_ms),
    };
    let is_fixed = entry.is_exported() && !entry.has_ttl();
    if entry.is_map() && !is_fixed && entry.lifetime().is_none() {
        return Err(syntax("the fields of a new map must all have the same lifetime"));
    }
    Ok(entry)
}

/// Whether the lines belong to an export, and whether it is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Export {
    /// The file is no export, and needs no last line.
    No,
    /// The last line is still missing.
    Open,
    Ended,
}

/// A reader with the bytes in front that were read ahead.
pub(crate) type Rest<R> = Chain<Cursor<Vec<u8>>, R>;

/// Whether a file is an export or has entries, and is not a file of [`rows`](super::rows).
/// Returns all its lines, too. Reads no further than the first entry, because a pipe may be slow.
pub(crate) fn has_entries<R: BufRead>(mut reader: R) -> io::Result<(bool, Rest<R>)> {
    let (mut ahead, mut lines, mut is_found) = (Vec::new(), 0, false);
    let mut start = reader.by_ref().take(START_BYTES);
    while !is_found && lines < START_LINES {
        let begin = ahead.len();
        if start.read_until(b'\n', &mut ahead)? == 0 {
            break;
        }
        let line = without_mark(&ahead[begin..]).trim_ascii();
        // Not a line of a log above the entries, such as `[INFO] started`.
        let inside = without_mark(&ahead).trim_ascii_start().strip_prefix(b"[");
        let is_array = inside.is_some_and(|it| it.trim_ascii_start().starts_with(b"{"));
        is_found = match serde_json::from_slice::<Line>(line) {
            Ok(Line { key, key_hex, .. }) => !is_array && key.or(key_hex).is_some(),
            Err(_) if !is_array && Marks::of(line).is_own() => true,
            // An entry that is longer than the start, unless the line has shown an unknown member.
            Err(error) if error.is_eof() && start.limit() == 0 => line.starts_with(b"{"),
            // Also in UTF-16, or formatted by `jq`: `read_header` says how to convert the export.
            Err(_) => {
                let letters: Vec<u8> = line.iter().copied().filter(|byte| *byte != 0).collect();
                let name = &HEADER_START[1..];
                letters.windows(name.len()).any(|it| it == name)
            }
        };
        lines += usize::from(!line.is_empty());
    }
    // Entries may also follow countless empty lines.
    Ok((is_found || lines == 0, Cursor::new(ahead).chain(reader)))
}

/// Reads the first line of an export, or `None` if the file is something else. Returns the other
/// lines, too.
///
/// # Errors
/// If the file cannot be read, or if its format is unknown.
pub(crate) fn read_header<R: BufRead>(mut reader: R) -> io::Result<(Option<Header>, Rest<R>)> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let (mut ahead, mut blank) = (Vec::new(), 0);
    let mut start = reader.by_ref().take(HEADER_BYTES_MAX);
    while start.read_until(b'\n', &mut ahead)? > 0
        && without_mark(&ahead[blank..]).trim_ascii().is_empty()
    {
        blank = ahead.len();
    }
    let line = without_mark(&ahead[blank..]);
    if let Some(reason) = other_format(line) {
        return Err(invalid(reason.into()));
    }
    if !line.starts_with(HEADER_START) && Marks::of(line).dynkv_export.is_none() {
        return Ok((None, Cursor::new(ahead).chain(reader)));
    }
    let header: Header = serde_json::from_slice(line)
        .map_err(|error| invalid(format!("its first line is damaged ({error}): export again")))?;
    if !(format::OF_VALUES..=format::LATEST).contains(&header.dynkv_export) {
        return Err(invalid(format!(
            "it has format {}, and this version knows format {}: use a newer version",
            header.dynkv_export,
            format::LATEST
        )));
    }
    // The blank lines still count in line numbers.
    ahead.truncate(blank);
    Ok((Some(header), Cursor::new(ahead).chain(reader)))
}

/// Reads ahead to the first line that names a bucket, if that begins within [`START_BYTES`].
/// Returns that name, and all lines.
pub(crate) fn first_bucket<R: BufRead>(mut reader: R) -> io::Result<(Option<String>, Rest<R>)> {
    #[derive(Deserialize)]
    struct Named {
        bucket: String,
    }
    let (mut ahead, mut begin, mut bucket) = (Vec::new(), 0, None);
    let mut start = reader.by_ref().take(SIBLING_LINE_BYTES);
    while bucket.is_none()
        && (begin as u64) < START_BYTES
        && start.read_until(b'\n', &mut ahead)? > 0
    {
        let named = serde_json::from_slice::<Named>(without_mark(&ahead[begin..]));
        (bucket, begin) = (named.ok().map(|named| named.bucket), ahead.len());
    }
    Ok((bucket, Cursor::new(ahead).chain(reader)))
}

/// The lines of a file, one item each. Keeps one line in memory, and none that is too long for any
/// entry.
pub(crate) struct Lines<R> {
    reader: R,
    target: Target,
    line_bytes_max: u64,
    number: u64,
    read_bytes: u64,
    export: Export,
    /// The bucket of the first entry, if an export goes into another bucket.
    renamed: Option<String>,
    ended: bool,
}

impl<R: BufRead> Lines<R> {
    /// The lines after the header, if `is_export`; otherwise all lines.
    pub(crate) fn new(reader: R, target: Target, is_export: bool) -> Lines<R> {
        // The longest JSON form of a byte has six: \u0000.
        let limits = target.greatest();
        let line_bytes_max = (limits.key + limits.value).saturating_mul(6).saturating_add(256);
        let (line_bytes_max, number, export) = match is_export {
            true => (line_bytes_max.max(SIBLING_LINE_BYTES), 1, Export::Open),
            false => (line_bytes_max, 0, Export::No),
        };
        Lines {
            reader,
            target,
            line_bytes_max,
            number,
            read_bytes: 0,
            export,
            renamed: None,
            ended: false,
        }
    }

    /// Reads an entry, or the last line of an export. `None` if that is complete.
    fn parse(&mut self, line: &[u8]) -> Option<Result<Entry, ItemError>> {
        if dynkv_http::json::has_more_parts(line, LINE_PARTS_MAX) {
            return Some(Err(syntax(format!(
                "it has more than {LINE_PARTS_MAX} members and elements"
            ))));
        }
        if self.export == Export::No {
            return Some(parse_line(line, &self.target));
        }
        let entry = self.check_one_bucket(line).and_then(|()| parse_line(line, &self.target));
        let marks = if entry.is_ok() { Marks::default() } else { Marks::of(line) };
        if marks.dynkv_export.is_some() {
            return Some(Err(syntax(
                "another export begins here: import one file after the other",
            )));
        }
        if marks.complete.is_none() {
            return Some(entry);
        }
        self.export = Export::Ended;
        match serde_json::from_slice(line) {
            Ok(End { complete: true, .. }) => None,
            Ok(End { reason, .. }) => Some(Err(ItemError::Incomplete { reason })),
            Err(error) => Some(Err(syntax(error))),
        }
    }

    /// Ends an export whose buckets would be merged, because their equal keys would collide.
    fn check_one_bucket(&mut self, line: &[u8]) -> Result<(), ItemError> {
        if self.target.bucket.is_some()
            && let Ok(Line { bucket: Some(second), .. }) = serde_json::from_slice(line)
            && let Some(first) = self.renamed.replace(second.clone())
            && first != second
        {
            self.ended = true;
            return Err(ItemError::Merged { first, second });
        }
        Ok(())
    }

    /// The next line, or `None` at the end. Skips a line that is too long without keeping it.
    fn next_line(&mut self) -> io::Result<Option<Result<Vec<u8>, ItemError>>> {
        let mut line = Vec::new();
        let limit = self.line_bytes_max;
        let read = (&mut self.reader).take(limit + 1).read_until(b'\n', &mut line)? as u64;
        self.read_bytes += read;
        if read == 0 {
            return Ok(None);
        }
        self.number += 1;
        if read > limit && line.last() != Some(&b'\n') {
            self.read_bytes += self.reader.skip_until(b'\n')? as u64;
            return Ok(Some(Err(ItemError::Line { limit })));
        }
        // In any line, because files may have been joined.
        line.drain(..line.len() - without_mark(&line).len());
        Ok(Some(Ok(line)))
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        while !self.ended {
            let entry = match self.next_line() {
                Ok(None) => {
                    self.ended = true;
                    if self.export != Export::Open {
                        break;
                    }
                    Err(ItemError::Incomplete { reason: "its last line is missing".into() })
                }
                Ok(Some(Ok(line))) if line.trim_ascii().is_empty() => continue,
                Ok(Some(Ok(line))) => match self.parse(&line) {
                    Some(entry) => entry,
                    None => continue,
                },
                Ok(Some(Err(error))) => Err(error),
                Err(error) => {
                    // The rest of the file cannot be read either.
                    self.ended = true;
                    Err(ItemError::Read { reason: error.to_string() })
                }
            };
            return Some(Item {
                place: format!("line {}", self.number),
                read_bytes: self.read_bytes,
                entry,
            });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn target() -> Target {
        Target::with_limits("b", 8, 16)
    }

    fn parse(line: &str) -> Result<(Vec<u8>, Vec<u8>), ItemError> {
        parse_line(line.as_bytes(), &target())
            .map(|entry| (entry.address.key, entry.versions[0].value.clone()))
    }

    #[test]
    fn text_and_binary_entries() {
        assert_eq!(
            parse(r#"{"key": "a/b", "value": "2 äpfel"}"#),
            Ok((b"a/b".into(), "2 äpfel".into()))
        );
        assert_eq!(
            parse(r#" {"value_base64": "/wAB", "key": "k"} "#),
            Ok((b"k".into(), vec![0xff, 0, 1]))
        );
        assert_eq!(parse(r#"{"key_hex": "ff0A", "value": ""}"#), Ok((vec![0xff, 0x0a], vec![])));
    }

    #[test]
    fn invalid_entries_are_refused() {
        for line in [
            "x",
            "{}",
            "[]",
            r#"{"key": "k"}"#,
            r#"{"value": "v"}"#,
            r#"{"key": "k", "key_hex": "00", "value": "v"}"#,
            r#"{"key_hex": "0", "value": "v"}"#,
            r#"{"key": "k", "value": 3}"#,
            r#"{"key": "k", "value": "v", "value_base64": ""}"#,
            r#"{"key": "k", "value_base64": "?"}"#,
            r#"{"key": "k", "value": "v", "colour": 3}"#,
            r#"{"key": "k", "value": "v", "meta": {"\u0000field": "f"}}"#,
            r#"{"key": "k", "ttl": 3, "siblings": [{"value": "w"}]}"#,
            r#"{"key": "k", "meta": {"a": "b"}, "siblings": [{"value": "w"}]}"#,
            r#"{"key": "k", "siblings": []}"#,
            r#"{"key": "k", "siblings": [{"value": "1", "amount": 1}]}"#,
            r#"{"key": "k", "siblings": [{"value": "x", "field": "f", "amount": 1}]}"#,
            r#"{"key": "k", "siblings": [{"value": "x", "field": "f", "content_type": "a/b"}]}"#,
            r#"{"key": "k", "siblings": [{"value": "", "field": "f", "ttl": 5}, {"value": "", "field": "g"}]}"#,
            r#"{"key": "k", "value": "v", "siblings": [{"value": "w"}]}"#,
            r#"{"key": "k", "siblings": [{"value": "w", "dot": "x"}]}"#,
            r#"{"key": "k", "value": "v"} {"#,
        ] {
            assert!(matches!(parse(line), Err(ItemError::Syntax { .. })), "{line}");
        }
        assert_eq!(parse(r#"{"key": "", "value": "v"}"#), Err(ItemError::EmptyKey));
        let long = r#"{"key": "123456789", "value": "v"}"#;
        assert_eq!(parse(long), Err(ItemError::Key { bytes: 9, limit: 8 }));
        let long = r#"{"key": "k", "value": "12345678901234567"}"#;
        assert_eq!(parse(long), Err(ItemError::Value { bytes: 17, limit: 16 }));
    }

    #[test]
    fn bad_lines_do_not_stop_the_rest() {
        let endless = "x".repeat(10_000);
        let text = format!(
            "{{\"key\":\"a\",\"value\":\"1\"}}\n\n{endless}\noops\r\n{{\"key\":\"b\",\"value\":\"2\"}}"
        );
        // A small buffer, so that the long line takes several reads to skip.
        let reader = io::BufReader::with_capacity(64, text.as_bytes());
        let items: Vec<Item> = Lines::new(reader, target(), false).collect();
        let places: Vec<&str> = items.iter().map(|item| item.place.as_str()).collect();
        assert_eq!(places, ["line 1", "line 3", "line 4", "line 5"]);
        assert!(items[0].entry.is_ok() && items[3].entry.is_ok());
        assert!(matches!(items[1].entry, Err(ItemError::Line { .. })), "{:?}", items[1]);
        assert!(matches!(items[2].entry, Err(ItemError::Syntax { .. })));
        assert_eq!(items[3].read_bytes, text.len() as u64);
    }

    #[test]
    fn byte_order_mark_is_ignored() {
        let text = "\u{feff}{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n";
        let mut items = Lines::new(text.as_bytes(), target(), false);
        assert!(items.all(|item| item.entry.is_ok()));
    }

    fn read_export(text: &str) -> Vec<Item> {
        let (header, reader) = read_header(text.as_bytes()).unwrap();
        assert_eq!(header.expect("a header").buckets.len(), 1);
        Lines::new(reader, Target { bucket: None, ..target() }, true).collect()
    }

    #[test]
    fn export_has_siblings_and_a_last_line() {
        let header = r#"{"dynkv_export":1,"cluster":"c","buckets":[{"bucket":"c","r":1}]}"#;
        let entry = r#"{"bucket":"c","key":"k","siblings":[{"value":"v","time_ms":5,"dot":"0a.7:1","meta":{"a":"b"}},{"value_base64":"/w=="}]}"#;
        let end = r#"{"complete":true,"keys":1}"#;
        let items = read_export(&format!("{header}\n{entry}\n{end}\n"));
        let [Item { entry: Ok(only), .. }] = &items[..] else { panic!("{items:?}") };
        assert_eq!((only.address.to_string().as_str(), only.versions.len()), ("c/k", 2));
        let first = &only.versions[0];
        assert_eq!((first.time_ms, first.meta["a"].as_str()), (Some(5), "b"));
        assert_eq!(first.dot, parse_dot("0a.7:1"));
        assert_eq!(only.versions[1].value, [0xff]);

        let partial = r#"{"complete":false,"keys":1,"reason":"n2 is down"}"#;
        for (rest, reason) in
            [(String::new(), "its last line is missing"), (format!("{partial}\n"), "n2 is down")]
        {
            let items = read_export(&format!("{header}\n{entry}\n{rest}"));
            let incomplete = ItemError::Incomplete { reason: reason.into() };
            assert_eq!(items.last().unwrap().entry, Err(incomplete));
        }
        let items = read_export(&format!("{header}\n{end}\n{header}\n"));
        assert!(matches!(items[0].entry, Err(ItemError::Syntax { .. })), "{items:?}");
        assert!(read_header(&br#"{"dynkv_export":99}"#[..]).is_err());
    }

    #[test]
    fn longest_entry_fits_a_line() {
        let line = format!(
            "{{\"key\":\"{}\",\"value\":\"{}\"}}\n",
            "\\u0001".repeat(8),
            "\\u0000".repeat(16)
        );
        let items: Vec<Item> = Lines::new(line.as_bytes(), target(), false).collect();
        let entry = items[0].entry.as_ref().unwrap();
        assert_eq!(
            (&entry.address.key[..], &entry.versions[0].value[..]),
            (&[1; 8][..], &[0; 16][..])
        );
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_to_the_end(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            let lines = Lines::new(io::BufReader::with_capacity(7, &bytes[..]), target(), false);
            let last = lines.last().map_or(0, |item| item.read_bytes);
            prop_assert!(last <= bytes.len() as u64);
        }

        #[test]
        fn entries_round_trip(key in "\\PC{1,2}", value in proptest::collection::vec(any::<u8>(), 0..=16)) {
            let line = json!({"key": key, "value_base64": BASE64.encode(&value)}).to_string();
            prop_assert_eq!(parse(&line), Ok((key.into_bytes(), value)));
        }
    }
}
