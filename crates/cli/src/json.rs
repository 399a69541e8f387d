//! JSON output about keys, mostly the same as that of the HTTP gateway.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use dynkv_client::proto::{State, Version, display_dot};
use dynkv_client::{Fetched, Sibling, Stored};
use serde_json::{Map, Value, json};

use crate::address::Address;
use crate::compat::{self, Output};

pub(crate) use dynkv_http::json::{add_key, add_value, bucket, merged, of_key};

/// The output of `get --json`.
pub(crate) fn fetched(address: &Address, fetched: &Fetched) -> Value {
    compat::extend(Output::Key, dynkv_http::json::fetched(&address.bucket, &address.key, fetched))
}

/// A line of `dyn export`. `dyn import` also reads the output of `get --json`.
pub(crate) fn exported(address: &Address, fetched: &Fetched) -> Value {
    let export = |Sibling { value, time, dot, content_type, meta, .. }: &Sibling| {
        exported_sibling(value, time.wall_ms(), dot, content_type, meta)
    };
    let siblings: Vec<Value> = fetched.siblings.iter().map(export).collect();
    of_key(&address.bucket, &address.key, json!({"siblings": siblings}))
}

/// The same line, from a stored state.
pub(crate) fn exported_state(address: &Address, state: &State) -> Value {
    let siblings = state.visible().map(|(dot, Version { value, time, content_type, meta, .. })| {
        exported_sibling(value, time.wall_ms(), &display_dot(dot), content_type, meta)
    });
    of_key(&address.bucket, &address.key, json!({"siblings": siblings.collect::<Value>()}))
}

fn exported_sibling(
    value: &[u8],
    time_ms: u64,
    dot: &str,
    content_type: &str,
    meta: &BTreeMap<String, String>,
) -> Value {
    let mut object = Map::new();
    // A control character takes six bytes in JSON, so values with many are shorter in base64.
    let escaped = value.iter().filter(|byte| **byte < 0x20).count();
    match escaped <= value.len() / 16 + 4 {
        true => add_value(&mut object, value),
        false => drop(object.insert("value_base64".into(), BASE64.encode(value).into())),
    }
    object.insert("time_ms".into(), time_ms.into());
    object.insert("dot".into(), dot.into());
    if !content_type.is_empty() {
        object.insert("content_type".into(), content_type.into());
    }
    if !meta.is_empty() {
        object.insert("meta".into(), json!(meta));
    }
    Value::Object(object)
}

/// The output of `put --json` and `delete --json`.
pub(crate) fn stored(address: &Address, stored: &Stored, replaced: Option<usize>) -> Value {
    compat::extend(
        Output::Key,
        dynkv_http::json::stored(&address.bucket, &address.key, stored, replaced),
    )
}
