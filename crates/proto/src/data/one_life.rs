//! Buckets whose maps have one life. `docs/internals/protocols/one-life.md` has the rules.

use dynkv_ring::Change;

use crate::{
    DecodeError,
    array::array,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that set the property `one_life` of a bucket.
pub const BUCKET_ONE_LIFE_KIND: u16 = Change::FIRST_OTHER_KIND + 11;

array! {
    /// A history entry that says whether the maps that begin in a bucket have one life.
    pub BucketOneLife {
        /// The bucket.
        bucket: String,
        /// The new value of the property.
        one_life: bool,
    }
}

impl BucketOneLife {
    /// Creates the entry.
    pub fn new(bucket: impl Into<String>, one_life: bool) -> BucketOneLife {
        BucketOneLife { bucket: bucket.into(), one_life }
    }

    /// The change of the membership history that sets the property.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_ONE_LIFE_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_ONE_LIFE_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketOneLife, DecodeError> {
        from_cbor(payload)
    }
}
