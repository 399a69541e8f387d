//! The JSON forms of keys, values and buckets. The command line prints the same.
//!
//! Text is text. Keys that are not UTF-8 are written in hexadecimal, as `key_hex`, and such values
//! in Base64, as `value_base64`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse;
use data_encoding::{BASE64, DecodeError, HEXLOWER};
use dynkv_admin::usage::{Accuracy, Overview};
use dynkv_client::proto::{BucketProperties, Buckets, Field};
use dynkv_client::{BucketNames, Fetched, Sibling, Stored};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::sync::OwnedSemaphorePermit;

use crate::headers;
use crate::problem::Problem;

/// Limit for the members and elements in the JSON of a request. An edit of a map has up to five.
const PARTS_MAX: usize = 20_000;

/// Room for the answer to a write, or for the members of a sibling beside its value.
const USUAL_BYTES: usize = 512;

fn line(value: &impl Serialize) -> Vec<u8> {
    let mut line = Vec::with_capacity(USUAL_BYTES);
    serde_json::to_writer(&mut line, value).expect("the members have names, and a vector grows");
    line.push(b'\n');
    line
}

pub(crate) fn json_response(value: &impl Serialize) -> Response<Body> {
    let mut response = headers::response(line(value).into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// An answer with `object`, which holds `part` of the memory budget until it is sent.
pub(crate) fn held_response(object: &Value, part: OwnedSemaphorePermit) -> Response<Body> {
    let body = Body::from(crate::limits::held(line(object).into(), part));
    ([(CONTENT_TYPE, HeaderValue::from_static("application/json"))], body).into_response()
}

/// Adds `"key"`, or `"key_hex"` if the key is not UTF-8.
pub(crate) fn add_key(object: &mut Map<String, Value>, key: &[u8]) {
    match str::from_utf8(key) {
        Ok(text) => object.insert("key".into(), text.into()),
        Err(_) => object.insert("key_hex".into(), HEXLOWER.encode(key).into()),
    };
}

/// Adds `"value"`, or `"value_base64"` if the value is not UTF-8.
pub fn add_value(object: &mut Map<String, Value>, value: &[u8]) {
    match str::from_utf8(value) {
        Ok(text) => object.insert("value".into(), text.into()),
        Err(_) => object.insert("value_base64".into(), BASE64.encode(value).into()),
    };
}

/// The bytes of a member that is given as text or, under another name, encoded. `None` if it is
/// missing.
///
/// # Errors
/// The reason, if it is given twice or cannot be decoded.
pub fn bytes_of(
    (name, text): (&str, Option<String>),
    (encoded_name, encoded): (&str, Option<String>),
    decode: impl FnOnce(&[u8]) -> Result<Vec<u8>, DecodeError>,
) -> Result<Option<Vec<u8>>, String> {
    match (text, encoded) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(encoded)) => match decode(encoded.as_bytes()) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => Err(format!("{encoded_name}: {error}")),
        },
        (Some(_), Some(_)) => Err(format!("it has two {name}s")),
    }
}

/// Whether a JSON text has more than `parts_max` members and elements. Parsed, each would take up
/// to some hundred bytes. It only counts the commas outside of strings, and takes no memory.
pub fn has_more_parts(text: &[u8], parts_max: usize) -> bool {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut commas = text.iter().filter(|byte| {
        is_in_string ^= **byte == b'"' && !is_escaped;
        is_escaped = **byte == b'\\' && !is_escaped;
        **byte == b',' && !is_in_string
    });
    text.len() > parts_max && commas.nth(parts_max).is_some()
}

/// Parses the JSON of a caller. If that fails, the message begins with `complaint`.
pub(crate) fn parse<T: DeserializeOwned>(
    text: &[u8],
    complaint: impl Display,
) -> Result<T, Problem> {
    if has_more_parts(text, PARTS_MAX) {
        let detail = format!("the JSON has more than {PARTS_MAX} members and elements");
        let advice = "Send less: metadata may have 4096 bytes, and a change of a map 2000 edits.";
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail, advice));
    }
    serde_json::from_slice(without_mark(text))
        .map_err(|error| Problem::invalid(format!("{complaint}: {error}")))
}

/// At least about the length of [`fetched`] as text, so that its memory can be reserved first.
pub(crate) fn fetched_bytes(fetched: &Fetched) -> usize {
    let of_sibling = |sibling: &Sibling| {
        // The value of an element also appears twice in its field.
        let copies = if sibling.element.is_some() { 3 } else { 1 };
        let meta = sibling.meta.iter().map(|(name, text)| name.len() + text.len());
        copies * value_bytes(&sibling.value) + meta.sum::<usize>() + USUAL_BYTES
    };
    fetched.siblings.iter().map(of_sibling).sum()
}

/// At least the length of a value as JSON text.
fn value_bytes(value: &[u8]) -> usize {
    if str::from_utf8(value).is_err() {
        return BASE64.encode_len(value.len());
    }
    let escaped = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        0..0x20 => 6,
        _ => 1,
    };
    value.iter().map(escaped).sum()
}

/// `{"bucket", "key", ...}`, followed by the members of `more`.
pub fn of_key(bucket: &str, key: &[u8], more: Value) -> Value {
    let mut object = Map::new();
    object.insert("bucket".into(), bucket.into());
    add_key(&mut object, key);
    merged(object.into(), more)
}

/// The object `first` with the members of the object `more` after its own.
pub fn merged(mut first: Value, more: Value) -> Value {
    if let (Value::Object(first), Value::Object(more)) = (&mut first, more) {
        first.extend(more);
    }
    first
}

/// The result of a get: `dyn get --json`.
pub fn fetched(bucket: &str, key: &[u8], fetched: &Fetched) -> Value {
    let siblings = fetched.siblings.iter().map(sibling);
    let mut object = json!({
        "context": fetched.context.to_string(),
        "siblings": siblings.collect::<Vec<_>>(),
        "replicas": fetched.replicas,
        "home_replicas": fetched.homes,
        "tag": fetched.tag().to_string(),
    });
    if fetched.concurrent_delete {
        object["concurrent_delete"] = true.into();
    }
    if let Some(held) = fields_of(fetched) {
        object["fields"] = fields(&held);
        if let Some(expiry) = Expiry::of(fetched) {
            object = merged(object, Expiry::to_json(Some(expiry)));
        }
    }
    of_key(bucket, key, object)
}

/// The fields of a key. `None` if it is absent, or holds an ordinary value.
pub(crate) fn fields_of(fetched: &Fetched) -> Option<BTreeMap<String, Field>> {
    let elements = fetched.siblings.iter().map(|sibling| sibling.element.as_ref());
    elements.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty()).map(Field::collect)
}

/// When the last version of a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    pub(crate) expires_ms: u64,
    pub(crate) ttl_ms: u64,
}

impl Expiry {
    /// `None` if the key is absent, or one of its versions does not expire.
    pub(crate) fn of(fetched: &Fetched) -> Option<Expiry> {
        let of =
            |it: &Sibling| Some(Expiry { expires_ms: it.expires_ms?, ttl_ms: millis(it.ttl?) });
        fetched.siblings.iter().map(of).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// `ttl_ms` and `expires_ms`, which are null without an expiry.
    pub(crate) fn to_json(expiry: Option<Expiry>) -> Value {
        let (ttl_ms, expires_ms) = expiry.map(|it| (it.ttl_ms, it.expires_ms)).unzip();
        json!({"ttl_ms": ttl_ms, "expires_ms": expires_ms})
    }
}

fn sibling(sibling: &Sibling) -> Value {
    let mut object = Map::new();
    add_value(&mut object, &sibling.value);
    object.insert("dot".into(), sibling.dot.as_str().into());
    object.insert("time_ms".into(), sibling.time.wall_ms().into());
    object.insert("content_type".into(), sibling.content_type.as_str().into());
    object.insert("meta".into(), json!(sibling.meta));
    object.insert("put_id".into(), sibling.put_id.to_string().into());
    if let (Some(ttl), Some(expires_ms)) = (sibling.ttl, sibling.expires_ms) {
        object.insert("ttl_ms".into(), millis(ttl).into());
        object.insert("expires_ms".into(), expires_ms.into());
    }
    if let Some(element) = &sibling.element {
        object.insert("field".into(), element.field.as_str().into());
        if element.value.is_none() {
            object.insert("amount".into(), element.amount.into());
        }
    }
    Value::Object(object)
}

/// A string without its quotes, or any other value as JSON.
pub fn plain_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

pub(crate) fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The fields of a map or a set, by name.
pub fn fields(fields: &BTreeMap<String, Field>) -> Value {
    let field = |field: &Field| {
        let mut object = Map::new();
        match field.value() {
            Some(value) => add_value(&mut object, value),
            None => drop(object.insert("value".into(), Value::Null)),
        }
        let values = || field.values.iter();
        match values().map(|value| str::from_utf8(value)).collect::<Result<Value, _>>() {
            Ok(texts) => object.insert("values".into(), texts),
            Err(_) => {
                let encoded = values().map(|value| BASE64.encode(value));
                object.insert("values_base64".into(), encoded.collect())
            }
        };
        object.insert("quantity".into(), field.quantity().into());
        Value::Object(object)
    };
    fields.iter().map(|(name, one)| (name.as_str(), field(one))).collect()
}

/// The result of a put or a delete: `dyn put --json`. `replaced` counts the values that were read
/// before, if the key was read.
pub fn stored(bucket: &str, key: &[u8], stored: &Stored, replaced: Option<usize>) -> Value {
    json!(StoredJson::new(bucket, key, stored, replaced))
}

/// The members of [`stored`]. A [`Value`] with them would take a twelfth of a put over HTTP.
#[derive(Serialize)]
pub(crate) struct StoredJson<'a> {
    bucket: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    context: String,
    dot: &'a str,
    put_id: String,
    replaced: Option<usize>,
    replicas: u8,
    home_replicas: u8,
    durable: u8,
    possible_duplicate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tag: Option<String>,
}

impl<'a> StoredJson<'a> {
    pub(crate) fn new(
        bucket: &'a str,
        key: &'a [u8],
        stored: &'a Stored,
        replaced: Option<usize>,
    ) -> StoredJson<'a> {
        let text = str::from_utf8(key).ok();
        StoredJson {
            bucket,
            key: text,
            key_hex: text.is_none().then(|| HEXLOWER.encode(key)),
            context: stored.context.to_string(),
            dot: &stored.dot,
            put_id: stored.put_id.to_string(),
            replaced,
            replicas: stored.replicas,
            home_replicas: stored.homes,
            durable: stored.durable,
            possible_duplicate: stored.possible_duplicate,
            tag: None,
        }
    }
}

/// The properties of a bucket: `dyn bucket show --json`.
pub fn bucket(name: &str, properties: &BucketProperties) -> Value {
    let BucketProperties {
        r,
        w,
        dw,
        pr,
        pw,
        conflict,
        key_bytes_max,
        value_bytes_max,
        siblings_max,
        grace_ms,
        require_context,
    } = properties;
    json!({
        "bucket": name, "r": r, "w": w, "dw": dw, "pr": pr, "pw": pw,
        "conflict": conflict.to_string(), "key_bytes_max": key_bytes_max,
        "value_bytes_max": value_bytes_max, "siblings_max": siblings_max, "grace_ms": grace_ms,
        "require_context": require_context,
    })
}

/// Like [`bucket`], with `delete_wins`, `one_life`, `local_decisions`, `quorum`, and the nullable
/// `ttl_ms` and `quota_bytes`.
pub fn bucket_with_ttl(name: &str, buckets: &Buckets) -> Value {
    let more = json!({
        "ttl_ms": buckets.ttl_ms(name), "delete_wins": buckets.delete_wins(name),
        "quota_bytes": buckets.quota_bytes(name), "quorum": buckets.quorum(name),
        "one_life": buckets.one_life(name), "local_decisions": buckets.local_decisions(name),
    });
    merged(bucket(name, buckets.get(name)), more)
}

/// The buckets that contain keys or have properties of their own.
fn listed_names(found: &BucketNames, properties: &Buckets) -> BTreeSet<String> {
    let mut names = found.buckets.clone();
    let set = properties.iter().map(|(name, _)| name).filter(|name| properties.is_set(name));
    let with_ttl = properties.ttls_ms().chain(properties.quotas()).map(|(name, _)| name);
    let with_flag = properties.with_delete_wins().chain(properties.with_one_life());
    let with_flag = with_flag.chain(properties.with_local_decisions());
    names.extend(set.chain(with_ttl).chain(with_flag).map(str::to_owned));
    names.extend(properties.quorums().map(|(name, _)| name.to_owned()).filter(|it| !it.is_empty()));
    names
}

/// The buckets that contain keys or have properties of their own, with sizes and load:
/// `dyn bucket list --json`. If `chosen` names buckets, the list has exactly those.
/// With `dead_too`, it also has the buckets with only deleted or expired keys, or requests.
pub fn buckets_with_sizes(
    Overview { names: found, usage, load, .. }: &Overview,
    properties: &Buckets,
    chosen: &[String],
    dead_too: bool,
) -> Vec<Value> {
    let listed = listed_names(found, properties);
    let counted = usage.buckets.keys().filter(|_| dead_too || !chosen.is_empty());
    let asked = load.buckets.iter().map(|row| &row.bucket).filter(|_| dead_too);
    let names = listed.iter().chain(asked).filter(|_| chosen.is_empty()).chain(counted);
    let has_all_requests = load.complete && !load.estimated;
    let requests_accuracy = if has_all_requests { Accuracy::Exact } else { Accuracy::AtLeast };
    let row = |name: &String| {
        let size = usage.of(name);
        let (size, rate) = (size.as_ref(), load.rate(name));
        let more = json!({
            "has_keys": found.buckets.contains(name), "keys": size.map(|it| it.keys),
            "bytes": size.map(|it| it.bytes), "tombstones": size.map(|it| it.tombstones),
            "expired_bytes": size.map(|it| it.expired_bytes),
            "accuracy": size.map(|it| it.accuracy),
            "requests_per_second": rate.map(|it| it.requests_per_second),
            "requests_accuracy": rate.map(|_| requests_accuracy),
        });
        merged(bucket_with_ttl(name, properties), more)
    };
    names.collect::<BTreeSet<_>>().into_iter().map(row).collect()
}

/// `text` without the byte order mark that some editors put in front of UTF-8.
pub fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// Why a file that begins with this line is not JSON lines, and what to do. `None` if it may be.
pub fn other_format(first_line: &[u8]) -> Option<&'static str> {
    Some(match without_mark(first_line).trim_ascii() {
        [0x1f, 0x8b, ..] => "it is compressed with gzip: unpack it",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "it is compressed with zstd: unpack it",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "it is compressed with xz: unpack it",
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => "it is compressed with bzip2: unpack it",
        [b'P', b'K', 3, 4, ..] => "it is a zip archive: unpack it",
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "it is in UTF-32: save it as UTF-8",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
            "it is in UTF-16: convert it with `iconv -f UTF-16 -t UTF-8`"
        }
        [b'['] | [b'[', b'{' | b' ', ..] => {
            "it is one JSON array: make lines of it with `jq -c '.[]'`"
        }
        [b'{'] => "its objects span several lines: give each one line with `jq -c .`",
        line if line.windows(3).any(|bytes| bytes == b"}\r{") => {
            "its lines end with a carriage return alone: convert it with `tr '\\r' '\\n'`"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: &[u8]) -> Value {
        let mut object = Map::new();
        add_value(&mut object, bytes);
        object.into()
    }

    #[test]
    fn binary_data_is_encoded_under_another_name() {
        assert_eq!(value(b"2 \"apples\"\n"), json!({"value": "2 \"apples\"\n"}));
        assert_eq!(value(b""), json!({"value": ""}));
        assert_eq!(value(&[0xff, 0, 1]), json!({"value_base64": "/wAB"}));
        assert_eq!(of_key("b", b"k", json!({"n": 1})), json!({"bucket": "b", "key": "k", "n": 1}));
        assert_eq!(of_key("b", &[0xff], Value::Null), json!({"bucket": "b", "key_hex": "ff"}));
    }
}
