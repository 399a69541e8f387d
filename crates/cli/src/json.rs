//! JSON output about keys, mostly the same as that of the HTTP gateway.

use dynkv_admin::address::Address;
use dynkv_client::{Fetched, Stored};
use serde_json::{Value, json};

use crate::error::CliError;

pub(crate) use dynkv_http::json::{bucket, bucket_with_ttl, fields, merged, of_key};

/// The output of `get --json`.
pub(crate) fn fetched(address: &Address, fetched: &Fetched) -> Value {
    dynkv_http::json::fetched(&address.bucket, &address.key, fetched)
}

/// The output of `--json` for a failure, with its key if that is known.
pub(crate) fn failure(address: Option<&Address>, error: &CliError) -> Value {
    let line = json!({"error": error.to_string(), "exit_code": error.exit() as u8});
    match address {
        Some(Address { bucket, key }) => of_key(bucket, key, line),
        None => line,
    }
}

/// The output of `put --json` and `delete --json`.
pub(crate) fn stored(address: &Address, stored: &Stored, replaced: Option<usize>) -> Value {
    dynkv_http::json::stored(&address.bucket, &address.key, stored, replaced)
}
