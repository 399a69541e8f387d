//! The fields of a map, as lines and as JSON.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use dynkv_client::Fetched;
use dynkv_client::proto::Field;
use dynkv_http::json::merged;
use serde_json::{Value, json};

use crate::text;

/// The fields of a key; `None` if it is absent, or has an ordinary value.
pub(crate) fn of(fetched: &Fetched) -> Option<BTreeMap<String, Field>> {
    let elements: Option<Vec<_>> = fetched.siblings.iter().map(|it| it.element.as_ref()).collect();
    elements.filter(|elements| !elements.is_empty()).map(Field::collect)
}

/// One line for each field, without control characters.
pub(crate) fn lines(fields: &BTreeMap<String, Field>) -> String {
    let line = |(name, field): (&String, &Field)| {
        let value = field.value().map(|value| match str::from_utf8(value) {
            Ok(value) => text::printable(value),
            Err(_) => format!("({}, not text)", text::bytes(value.len() as u64)),
        });
        let shown = match (field.increments, field.quantity()) {
            (None, _) => value.unwrap_or_default(),
            (Some(_), Some(quantity)) => quantity.to_string(),
            (Some(sum), None) => format!("{} ({sum:+})", value.unwrap_or_default()),
        };
        let tab = if shown.is_empty() { "" } else { "\t" };
        format!("{}{tab}{shown}\n", text::printable(name))
    };
    fields.iter().map(line).collect()
}

/// The same form as the HTTP gateway's.
pub(crate) fn as_json(fields: &BTreeMap<String, Field>) -> Value {
    let of = |field: &Field| {
        let texts: Result<Vec<_>, _> = field.values.iter().map(|it| str::from_utf8(it)).collect();
        let values = match texts {
            Ok(texts) => json!({"value": texts.last(), "values": texts}),
            Err(_) => {
                let all: Vec<_> = field.values.iter().map(|value| BASE64.encode(value)).collect();
                json!({"value_base64": all.last(), "values_base64": all})
            }
        };
        merged(values, json!({"quantity": field.quantity()}))
    };
    Value::Object(fields.iter().map(|(name, field)| (name.clone(), of(field))).collect())
}
