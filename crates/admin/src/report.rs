//! How reports are declared and serialized.

use data_encoding::HEXLOWER;
use dynkv_client::Error;
use serde::{Serialize, Serializer};

/// Declares serializable structs, each with its constructor `of`. A field's name, type and source
/// stand in one line. The name is also its name in JSON, so it can never change.
macro_rules! reports {
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident, $vis:vis fn of($($input:ident: $input_type:ty),+ $(,)?) {
            $($(#[$field_meta:meta])* $field:ident: $type:ty = $value:expr,)+
        }
    )+) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, serde::Serialize)]
        #[non_exhaustive]
        pub struct $name {
            $($(#[$field_meta])* pub $field: $type,)+
        }

        impl $name {
            /// Makes the report without asking any node.
            $vis fn of($($input: $input_type),+) -> $name {
                $name { $($field: $value,)+ }
            }
        }
    )+};
}
pub(crate) use reports;

/// Writes `"answers"`, followed by the fields of the answer or by `"error"`.
pub(crate) fn answer<T: Serialize, S: Serializer>(
    answer: &Result<T, Error>,
    out: S,
) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Fields<T> {
        answers: bool,
        #[serde(flatten)]
        answer: Option<T>,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    }
    let error = answer.as_ref().err().map(Error::to_string);
    Fields { answers: answer.is_ok(), answer: answer.as_ref().ok(), error }.serialize(out)
}

/// Writes `"key"`, or `"key_hex"` if the key is not UTF-8.
pub(crate) fn key<S: Serializer>(key: &[u8], out: S) -> Result<S::Ok, S::Error> {
    match str::from_utf8(key) {
        Ok(text) => out.collect_map([("key", text)]),
        Err(_) => out.collect_map([("key_hex", HEXLOWER.encode(key))]),
    }
}
