//! Checks of buckets and keys before a request is sent.

use dynkv_proto::{FailureCode, check_bucket_name};

use crate::Error;

/// Refuses names that no cluster accepts.
///
/// The nodes check the length of the key, because the limit is a property of the bucket.
pub(crate) fn check_key(bucket: &str, key: &[u8]) -> Result<(), Error> {
    check_bucket(bucket)?;
    if key.is_empty() {
        return Err(Error::refused(
            FailureCode::Invalid,
            "the key is empty: give a key of at least one byte",
        ));
    }
    Ok(())
}

pub(crate) fn check_bucket(bucket: &str) -> Result<(), Error> {
    check_bucket_name(bucket).map_err(|error| Error::refused(FailureCode::Invalid, error))
}
