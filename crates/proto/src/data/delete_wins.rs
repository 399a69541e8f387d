//! Buckets in which a delete wins. `docs/internals/protocols/delete-wins.md` has the rules.

use dynkv_ring::Change;

use crate::{
    DecodeError,
    array::array,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that set the property `delete_wins` of a bucket.
pub const BUCKET_DELETE_WINS_KIND: u16 = Change::FIRST_OTHER_KIND + 6;

array! {
    /// A history entry that says whether later deletes in a bucket win over concurrent writes.
    pub BucketDeleteWins {
        /// The bucket.
        bucket: String,
        /// The new value of the property.
        delete_wins: bool,
    }
}

impl BucketDeleteWins {
    /// Creates the entry.
    pub fn new(bucket: impl Into<String>, delete_wins: bool) -> BucketDeleteWins {
        BucketDeleteWins { bucket: bucket.into(), delete_wins }
    }

    /// The change of the membership history that sets the property.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_DELETE_WINS_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_DELETE_WINS_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketDeleteWins, DecodeError> {
        from_cbor(payload)
    }
}
