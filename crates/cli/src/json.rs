//! JSON output about keys, mostly the same as that of the HTTP gateway.

use data_encoding::BASE64;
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
    let siblings: Vec<Value> = fetched.siblings.iter().map(exported_sibling).collect();
    of_key(&address.bucket, &address.key, json!({"siblings": siblings}))
}

fn exported_sibling(sibling: &Sibling) -> Value {
    let mut object = Map::new();
    // A control character takes six bytes in JSON, so values with many are shorter in base64.
    let escaped = sibling.value.iter().filter(|byte| **byte < 0x20).count();
    match escaped <= sibling.value.len() / 16 + 4 {
        true => add_value(&mut object, &sibling.value),
        false => drop(object.insert("value_base64".into(), BASE64.encode(&sibling.value).into())),
    }
    object.insert("time_ms".into(), sibling.time.wall_ms().into());
    object.insert("dot".into(), sibling.dot.as_str().into());
    if !sibling.content_type.is_empty() {
        object.insert("content_type".into(), sibling.content_type.as_str().into());
    }
    if !sibling.meta.is_empty() {
        object.insert("meta".into(), json!(sibling.meta));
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
