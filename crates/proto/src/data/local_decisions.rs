//! Buckets in which each region decides conditions alone. `docs/regions.md` has the rules.

use dynkv_ring::Change;

use crate::{
    DecodeError,
    array::array,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that set the property `local_decisions` of a bucket.
pub const BUCKET_LOCAL_DECISIONS_KIND: u16 = Change::FIRST_OTHER_KIND + 12;

array! {
    /// A history entry that says whether each region decides the conditions of a bucket alone.
    pub BucketLocalDecisions {
        /// The bucket.
        bucket: String,
        /// The new value of the property.
        local_decisions: bool,
    }
}

impl BucketLocalDecisions {
    /// Creates the entry.
    pub fn new(bucket: impl Into<String>, local_decisions: bool) -> BucketLocalDecisions {
        BucketLocalDecisions { bucket: bucket.into(), local_decisions }
    }

    /// The change of the membership history that sets the property.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_LOCAL_DECISIONS_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_LOCAL_DECISIONS_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketLocalDecisions, DecodeError> {
        from_cbor(payload)
    }
}
