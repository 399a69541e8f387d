//! What a new state has replaced on its coordinator.

use dynkv_ring::NodeId;

use crate::{
    Blob, Digest, ReplicaPut, ReplicaPutReply, Stamp,
    array::{array, message},
};

array! {
    /// A state with a single value, which a write has replaced. A replica whose index has the same
    /// digest need not read that state from its disk.
    pub ReplacedState {
        /// The digest of the state.
        digest: Digest,
        /// The length of the encoded state.
        state_bytes: u64,
        /// The bytes with which the value counts in the size of its bucket.
        value_bytes: u64,
        /// When the value expires, in ms since 1970; `u64::MAX` if it never does.
        expires_ms: u64,
    }
}

impl ReplacedState {
    /// Takes the fields in their order.
    pub fn new(digest: Digest, state_bytes: u64, value_bytes: u64, expires_ms: u64) -> Self {
        ReplacedState { digest, state_bytes, value_bytes, expires_ms }
    }
}

message! {
    /// A [`FullReplicaPut`](crate::FullReplicaPut) with a further field, which older nodes skip.
    REPLICA_PUT, ReplacingPut => ReplicaPutReply {
        /// See [`ReplicaPut::bucket`].
        bucket: String,
        /// See [`ReplicaPut::key`].
        key: Blob,
        /// See [`ReplicaPut::stamp`].
        stamp: Stamp,
        /// See [`ReplicaPut::durable`].
        durable: bool,
        /// See [`ReplicaPut::hint_for`].
        hint_for: Option<NodeId> = None,
        /// See [`FullReplicaPut::is_unpromised`](crate::FullReplicaPut::is_unpromised).
        is_unpromised: bool = false,
        /// What the state has replaced on the sender.
        replaced: Option<ReplacedState> = None,
    }
}

impl ReplacingPut {
    /// The request for a state that has replaced another one.
    pub fn new(put: ReplicaPut, replaced: Option<ReplacedState>) -> Self {
        let ReplicaPut { bucket, key, stamp, durable, hint_for } = put;
        ReplacingPut { bucket, key, stamp, durable, hint_for, is_unpromised: false, replaced }
    }
}
