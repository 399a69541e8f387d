//! The lines of an export after its first one.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use dynkv_admin::address::Address;
use dynkv_client::proto::{Element, RESERVED_META_PREFIX, State, Version, display_dot};
use dynkv_client::{Fetched, Sibling};
use dynkv_http::json::{add_value, of_key};
use serde_json::{Map, Value, json};

/// Adds the members of a sibling that need format 2 or 3 of exports.
fn add_data(sibling: &mut Value, expires_ms: Option<u64>, element: Option<&Element>) {
    if let Some(expires_ms) = expires_ms {
        sibling["expires_ms"] = expires_ms.into();
    }
    if let Some(element) = element {
        sibling["field"] = element.field.as_str().into();
        if element.value.is_none() {
            sibling["amount"] = element.amount.into();
        }
    }
}

/// A line of `dyn export`. `dyn import` also reads the output of `get --json`.
pub(super) fn exported(address: &Address, fetched: &Fetched) -> Value {
    let export =
        |Sibling { value, time, dot, content_type, meta, expires_ms, element, .. }: &Sibling| {
            let mut sibling = exported_sibling(value, time.wall_ms(), dot, content_type, meta);
            add_data(&mut sibling, *expires_ms, element.as_ref());
            sibling
        };
    exported_key(address, fetched.siblings.iter().map(export).collect(), fetched.concurrent_delete)
}

/// The same line, from a stored state at `now_ms`.
pub(super) fn exported_state(address: &Address, state: &State, now_ms: u64) -> Value {
    let siblings = state.shown_at(now_ms).into_iter().map(|(dot, version)| {
        let Version { value, time, content_type, meta, .. } = version;
        let mut meta = meta.clone();
        meta.retain(|name, _| !name.starts_with(RESERVED_META_PREFIX));
        let mut sibling =
            exported_sibling(value, time.wall_ms(), &display_dot(dot), content_type, &meta);
        add_data(&mut sibling, version.shown_expires_ms(), Element::of(version).as_ref());
        sibling
    });
    exported_key(address, siblings.collect(), state.has_concurrent_delete(now_ms))
}

/// Adds to such a line that a caller has chosen the lifetime of this map with one life.
pub(super) fn add_own_lifetime(line: &mut Value, changed_ms: u64) {
    line["own_lifetime"] = true.into();
    line["changed_ms"] = changed_ms.into();
}

fn exported_key(address: &Address, siblings: Value, concurrent_delete: bool) -> Value {
    let mut line = of_key(&address.bucket, &address.key, json!({"siblings": siblings}));
    if concurrent_delete {
        line["concurrent_delete"] = true.into();
    }
    line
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

/// The last line. The export is complete unless there is a `reason`.
pub(super) fn end(keys: u64, reason: Option<&str>) -> Value {
    let mut end = json!({"complete": reason.is_none(), "keys": keys});
    if let Some(reason) = reason {
        end["reason"] = reason.into();
    }
    end
}
