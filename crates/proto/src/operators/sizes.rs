//! The sizes of buckets, and their quotas. `docs/operations.md` has the rules.

use dynkv_ring::{Change, NodeId};

use crate::{
    BucketError, DecodeError, PartitionSet,
    array::{array, message},
    check_bucket_name,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that set the quota of a bucket.
pub const BUCKET_QUOTA_KIND: u16 = Change::FIRST_OTHER_KIND + 7;

/// The highest quota, in bytes: 1 EiB.
const QUOTA_BYTES_MAX: u64 = 1 << 60;

array! {
    /// A history entry that limits the [bytes](BucketSize::bytes) of a bucket.
    pub BucketQuota {
        /// The bucket.
        bucket: String,
        /// The quota in bytes; `None` removes it.
        quota_bytes: Option<u64>,
    }
}

impl BucketQuota {
    /// Creates the entry.
    pub fn new(bucket: impl Into<String>, quota_bytes: Option<u64>) -> BucketQuota {
        BucketQuota { bucket: bucket.into(), quota_bytes }
    }

    /// Checks the name and the quota.
    ///
    /// # Errors
    /// [`BucketError`]. A quota of 0 is refused, because people write it for "no quota".
    pub fn check(&self) -> Result<(), BucketError> {
        check_bucket_name(&self.bucket)?;
        match self.quota_bytes {
            None | Some(1..=QUOTA_BYTES_MAX) => Ok(()),
            Some(bytes) => Err(BucketQuota::invalid(&bytes.to_string())),
        }
    }

    /// The error for a `value` that is no quota.
    pub fn invalid(value: &str) -> BucketError {
        let wanted = "a size from 1 byte to 1 EiB, for example 10GiB, or none";
        let value = value.escape_debug().to_string();
        BucketError::Value { property: "quota".into(), value, wanted }
    }

    /// The change of the membership history that sets the quota.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_QUOTA_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_QUOTA_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketQuota, DecodeError> {
        from_cbor(payload)
    }
}

array! {
    /// The size of a bucket in one replica of some partitions.
    #[derive(Default)]
    pub BucketSize {
        /// The keys with a value that has not expired.
        keys: u64,
        /// The bytes of those keys, and of their values with content types, metadata and the names
        /// of fields. An increment counts as 8 bytes.
        bytes: u64,
        /// The deleted keys that are still stored.
        tombstones: u64,
        /// The bytes that have expired and are still stored.
        expired_bytes: u64,
        /// Whether it is estimated which values have expired.
        is_estimate: bool,
        /// Whether further keys of the bucket may be missing in these numbers.
        is_partial: bool,
    }
}

impl BucketSize {
    /// Adds the numbers of other partitions, or of another bucket.
    pub fn add(&mut self, other: &BucketSize) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.tombstones = self.tombstones.saturating_add(other.tombstones);
        self.expired_bytes = self.expired_bytes.saturating_add(other.expired_bytes);
        self.is_estimate |= other.is_estimate;
        self.is_partial |= other.is_partial;
    }
}

message! {
    /// Asks a node for the sizes of buckets in some partitions.
    #[derive(Default)]
    BUCKET_SIZES, BucketSizes => BucketSizesReply {
        /// The partitions to add up. With none, the reply only says which ones can be asked for.
        partitions: PartitionSet,
        /// The buckets, each of which the caller must be allowed to read; empty for all buckets.
        buckets: Vec<String>,
    }
}

impl BucketSizes {
    /// Creates the request.
    pub fn new(partitions: PartitionSet, buckets: Vec<String>) -> BucketSizes {
        BucketSizes { partitions, buckets }
    }
}

message! {
    /// The sizes of buckets in the partitions that were asked for and are `counted`.
    #[derive(Default)]
    BUCKET_SIZES_REPLY, BucketSizesReply {
        /// All partitions of which the node is a replica, and whose records it has counted.
        counted: PartitionSet,
        /// The largest buckets, at most 10,000.
        buckets: Vec<(String, BucketSize)>,
        /// Whether other buckets may have records in these partitions, too.
        omits_buckets: bool,
        /// The nodes for which this one keeps hints, so that their numbers may be old.
        behind: Vec<NodeId>,
    }
}
