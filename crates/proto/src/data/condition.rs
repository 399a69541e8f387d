//! The messages with which replicas order conditional writes
//! (`docs/internals/protocols/conditions.md`).

use dynkv_ring::NodeId;
use dynkv_vclock::{CausalContext, HybridTime};

use crate::{
    Actor, Digest, ReplicaGet, ReplicaGetReply, ReplicaPut, ReplicaPutReply, array::message,
};

/// One try of a leader to write a key. Its time becomes the timestamp of the new version.
pub type Ballot = (HybridTime, NodeId);

message! {
    /// Reads a replica's state, and asks the replica to acknowledge no conditional write of the key
    /// with a lower ballot.
    PROMISE, Promise => PromiseReply {
        /// The read.
        get: ReplicaGet,
        /// The leader's ballot.
        ballot: Ballot,
        /// The tag that the write expects.
        if_tag: Digest,
        /// Whether the write is a delete, which a nearly full disk can store.
        tombstone: bool,
        /// For the ballot of a turn, which has no tag: how long other leaders should wait for its
        /// write.
        turn_ms: Option<u32> = None,
    }
}

impl Promise {
    /// Creates the request.
    pub fn new(get: ReplicaGet, ballot: Ballot, if_tag: Digest, tombstone: bool) -> Promise {
        Promise { get, ballot, if_tag, tombstone, turn_ms: None }
    }
}

message! {
    /// The state that the replica has read after its promise. Body: as for [`ReplicaGetReply`].
    PROMISE_REPLY, PromiseReply {
        /// The answer to the read.
        get: ReplicaGetReply,
        /// The highest ballot that the replica has promised. `None` if it cannot store the write.
        promised: Option<Ballot>,
    }
}

impl PromiseReply {
    /// Creates the reply.
    pub fn new(get: ReplicaGetReply, promised: Option<Ballot>) -> PromiseReply {
        PromiseReply { get, promised }
    }
}

message! {
    /// A [`ReplicaPut`] of a conditional write. Body: the state. The replica merges it in any case,
    /// but answers with the epoch [`PromisedPut::OVERTAKEN`] if another write has come between.
    PROMISED_PUT, PromisedPut => ReplicaPutReply {
        /// The write.
        put: ReplicaPut,
        /// The leader's ballot.
        ballot: Ballot,
        /// The digest of the state as the leader wrote it.
        written: Digest,
        /// The context of that state. `None` if the leader has merged this replica's
        /// [`PromiseReply`].
        seen: Option<CausalContext<Actor>>,
    }
}

impl PromisedPut {
    /// Stands for the epoch in a reply that is no acknowledgement.
    pub const OVERTAKEN: u64 = u64::MAX - 2;

    /// Creates the request.
    pub fn new(
        put: ReplicaPut,
        ballot: Ballot,
        written: Digest,
        seen: Option<CausalContext<Actor>>,
    ) -> PromisedPut {
        PromisedPut { put, ballot, written, seen }
    }
}
