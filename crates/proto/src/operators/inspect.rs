//! Messages with which operators inspect replicas: trees, differences, and stored keys.

use dynkv_ring::NodeId;
use dynkv_vclock::{CausalContext, Dot};
use serde::{Deserialize, Serialize};

use crate::{
    Actor, Blob, Digest,
    array::{array, message},
};

message! {
    /// Asks a node for a page of its Merkle trees: one for each partition of which it is a home
    /// replica.
    exhaustive TREES, Trees => TreesReply {
        /// Lists only the tree of this partition.
        partition: Option<u32>,
        /// Lists only trees of partitions after this one.
        after: Option<u32>,
        /// The maximum number of trees.
        limit: u32,
    }
}

array! {
    /// The tree of one partition.
    exhaustive pub TreeStatus {
        /// The partition.
        partition: u32,
        /// The root; `None` while the tree is being built. Equal replicas have equal roots.
        root: Option<Digest>,
        /// The number of records in the tree, including tombstones; 0 while it is being built.
        entries: u64,
        /// The number of levels below the root; 0 while the tree is being built.
        depth: u8,
    }
}

message! {
    /// The trees of a node.
    exhaustive TREES_REPLY, TreesReply {
        /// The responder.
        node: NodeId,
        /// The digest of its membership history.
        view: Digest,
        /// The trees, sorted by partition.
        trees: Vec<TreeStatus>,
        /// Whether there are further trees after the last one.
        more: bool,
        /// The number of partitions of which the node is a home replica.
        partitions: u32,
        /// The number of partitions whose tree is still being built.
        building: u32,
    }
}

message! {
    /// Makes a node compare its replicas with those of a peer. Changes nothing.
    exhaustive DIFF, Diff => DiffReply {
        /// The peer.
        peer: NodeId,
        /// Compares only this partition.
        partition: Option<u32>,
        /// Whether to list keys that differ, not only partitions.
        keys: bool,
        /// The maximum number of keys.
        limit: u32,
        /// The time until the caller's deadline, in milliseconds.
        timeout_ms: u32,
    }
}

/// How the states of a key on two nodes differ. "Here" is the node that was asked, "there" its
/// peer.
///
/// A state is older than another if merging the two gives the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Relation {
    /// The node has no state.
    #[serde(rename = "mh")]
    MissingHere,
    /// The peer has no state.
    #[serde(rename = "mt")]
    MissingThere,
    /// The node's state is older.
    #[serde(rename = "oh")]
    OlderHere,
    /// The peer's state is older.
    #[serde(rename = "ot")]
    OlderThere,
    /// Each state contains something that the other lacks.
    #[serde(rename = "c")]
    Concurrent,
    /// The node's record is damaged.
    #[serde(rename = "dh")]
    DamagedHere,
    /// The peer's record is damaged.
    #[serde(rename = "dt")]
    DamagedThere,
}

array! {
    /// The state of a key on one of the two nodes.
    exhaustive pub DiffSide {
        /// The digest of the state.
        digest: Digest,
        /// The length of the state with its values, in bytes.
        bytes: u64,
        /// The number of versions, including tombstones.
        versions: u32,
    }
}

array! {
    /// A key on which two nodes differ.
    exhaustive pub DiffKey {
        /// The partition of the key.
        partition: u32,
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// How the states differ.
        relation: Relation,
        /// The state of the node that was asked; `None` if it is missing or damaged.
        here: Option<DiffSide>,
        /// The state of the peer; `None` if it is missing or damaged.
        there: Option<DiffSide>,
    }
}

message! {
    /// The differences between two nodes.
    exhaustive DIFF_REPLY, DiffReply {
        /// The responder.
        node: NodeId,
        /// The number of requested partitions of which both nodes are home replicas.
        shared: u32,
        /// Partitions that could not be compared, because one of the trees is still being built.
        skipped: Vec<u32>,
        /// Partitions that differ.
        differing: Vec<u32>,
        /// Keys that differ, if requested. Keys that became equal during the comparison are left
        /// out.
        keys: Vec<DiffKey>,
        /// Whether there may be further keys.
        more: bool,
    }
}

message! {
    /// Asks a node for a page of its records in one partition.
    #[derive(Default)]
    INSPECT_PARTITION, InspectPartition => InspectPartitionReply {
        /// The partition.
        partition: u32,
        /// The last record of the previous page.
        after: Option<StoredKey>,
    }
}

array! {
    /// A record without its state. It may have only tombstones.
    #[derive(Default)]
    pub StoredKey {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The digest of its state; `None` if the record is damaged.
        digest: Option<Digest>,
    }
}

impl StoredKey {
    /// The value by which the records of a partition are sorted.
    pub fn order(&self) -> (usize, &str, &[u8]) {
        (self.bucket.len(), &self.bucket, &self.key)
    }
}

message! {
    /// A page of a partition's records.
    #[derive(Default)]
    INSPECT_PARTITION_REPLY, InspectPartitionReply {
        /// The records, in their [order](StoredKey::order). Empty after the last page.
        keys: Vec<StoredKey>,
    }
}

message! {
    /// Asks a node what it stores for a key. It asks no other node and repairs nothing.
    exhaustive INSPECT_KEY, InspectKey => InspectKeyReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
    }
}

array! {
    /// A version without its value.
    exhaustive pub StoredVersion {
        /// The actor in its dot.
        actor: Actor,
        /// The counter in its dot.
        counter: u64,
        /// When it was written, in milliseconds since 1970, by the coordinator's clock.
        time_ms: u64,
        /// Whether it is a tombstone.
        tombstone: bool,
        /// The length of the value, in bytes.
        len: u64,
    }
}

array! {
    /// A state that a node stores for a key, either in its record or as a hint.
    exhaustive pub StoredState {
        /// The target of the hint; `None` for the node's own record.
        hint_for: Option<NodeId>,
        /// The digest of the state.
        digest: Digest,
        /// The length of the state with its values, in bytes.
        bytes: u64,
        /// The causal context of the state.
        context: CausalContext<Actor>,
        /// The versions, including tombstones.
        versions: Vec<StoredVersion>,
    }
}

impl StoredState {
    /// Whether this state contains everything in `other`, so that merging `other` changes nothing.
    ///
    /// Comparing the contexts is not enough: in `lww` buckets a merge also removes versions that no
    /// context has replaced.
    pub fn covers(&self, other: &StoredState) -> bool {
        let dot = |version: &StoredVersion| Dot { actor: version.actor, counter: version.counter };
        let dropped = |version: &StoredVersion| {
            let held = other.versions.iter().any(|held| dot(held) == dot(version));
            other.context.contains(&dot(version)) && !held
        };
        self.context.includes(&other.context) && !self.versions.iter().any(dropped)
    }
}

message! {
    /// What a node stores for a key.
    exhaustive INSPECT_KEY_REPLY, InspectKeyReply {
        /// The responder.
        node: NodeId,
        /// Whether the node is a home replica of the key, by its own view.
        home: bool,
        /// The state in the node's record, if there is one, then the states in hints.
        states: Vec<StoredState>,
        /// A description of each damaged record or hint.
        damaged: Vec<String>,
        /// The incarnation that the node's process uses now, which shows the versions that it has
        /// written; 0 if the node does not tell it.
        incarnation: u64 = 0,
        /// The versions that expire, or are elements of a map.
        details: Vec<VersionDetails> = Vec::new(),
    }
}

array! {
    /// The meaning of the reserved metadata of a [`StoredVersion`].
    exhaustive pub VersionDetails {
        /// The actor in its dot.
        actor: Actor,
        /// The counter in its dot.
        counter: u64,
        /// When it expires, in milliseconds since 1970.
        expires_ms: Option<u64>,
        /// The field of which it is a value or an increment.
        field: Option<String>,
    }
}
