//! The fields of a map, as lines of text.

use std::collections::BTreeMap;

use dynkv_client::Fetched;
use dynkv_client::proto::Field;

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
