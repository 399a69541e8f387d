//! Keys, with their place on the ring and in the store.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_ring::{NodeId, PartitionCount, PartitionId, Position};

use crate::record::format::record_key;

/// A key with its positions on the ring and in the store, computed once for each request.
#[derive(Clone, Debug)]
pub struct Key {
    /// The name of the bucket.
    pub bucket: String,
    /// The key as the client has sent it.
    pub key: Bytes,
    /// The hash of both, on the ring.
    pub position: Position,
    /// The partition that contains this position.
    pub partition: PartitionId,
    /// The storage key of the record.
    pub record: Bytes,
}

impl Key {
    /// Hashes the bucket and the key.
    pub fn new(bucket: String, key: Bytes, partitions: PartitionCount) -> Key {
        Key::with_position(Position::of(&bucket, &key), bucket, key, partitions)
    }

    /// Like [`new`](Key::new), for a caller that has hashed the key already.
    pub fn with_position(
        position: Position,
        bucket: String,
        key: Bytes,
        partitions: PartitionCount,
    ) -> Key {
        debug_assert_eq!(position, Position::of(&bucket, &key));
        let partition = position.partition(partitions);
        let record = record_key(partition, &bucket, &key);
        Key { bucket, key, position, partition, record }
    }

    /// Where the record and its digest are stored.
    pub fn at(&self) -> RecordAt {
        RecordAt { record: self.record.clone(), position: self.position }
    }
}

/// Where a record and its digest are stored. Writes send this to the storage thread instead of the
/// whole key.
#[derive(Clone, Debug)]
pub struct RecordAt {
    /// The key of the record in the store.
    pub record: Bytes,
    /// The position of its key on the ring.
    pub position: Position,
}

/// How a node stores its copy of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// As a record, because the node is a home replica.
    Home,
    /// As hints for these home replicas. New versions go into the hint for the first of them.
    Fallback(Arc<[NodeId]>),
}

impl Place {
    /// How the node `me` stores keys that have these home replicas.
    pub fn of(homes: &Arc<[NodeId]>, me: &NodeId) -> Place {
        if homes.contains(me) { Place::Home } else { Place::Fallback(homes.clone()) }
    }
}
