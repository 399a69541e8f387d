//! Sends states to other nodes, and fetches theirs.
//!
//! Before a round of garbage collection, nodes promise to refuse older states. So a node refuses a
//! state if its sender had not made the same promise before reading it. The sender then makes the
//! promise and reads the state again.
//!
//! Invariant: a state is only sent with the marks under which it was read.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Conflict, FailureCode, Frame, Marks, PromisedPut, ReplacedState, ReplicaGet, ReplicaGetReply,
    ReplicaPut, ReplicaPutReply,
};
use dynkv_replica::{
    partitions::{MergeError, Standing},
    promises::Claim,
    record::{Key, Place},
};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use thiserror::Error;
use tokio::time::Instant;

use crate::{
    core::Core,
    peers::{Patience, PeerError},
};

/// Attempts to send a state; each but the first follows a new round of garbage collection.
const ATTEMPTS: usize = 4;

/// Where the state to send is stored on this node.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// With the key: as a record, or in the hints if the node is a fallback.
    At(Place, Conflict),
    /// The hint for this target.
    Hint(NodeId),
}

/// A state, and the marks under which it was read.
#[derive(Clone, Debug)]
pub(crate) struct StampedState {
    pub(crate) state: Bytes,
    pub(crate) marks: Marks,
    /// What a new state has replaced, if the receiver may gain from knowing it.
    pub(crate) replaced: Option<Box<ReplacedState>>,
}

impl StampedState {
    pub(crate) fn new(state: Bytes, marks: Marks) -> StampedState {
        StampedState { state, marks, replaced: None }
    }
}

/// How to send a state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendOptions {
    pub(crate) class: Class,
    pub(crate) durable: bool,
    pub(crate) hint_for: Option<NodeId>,
    pub(crate) timeout: Duration,
}

/// Why a state was not sent.
#[derive(Debug, Error)]
pub(crate) enum SendError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("this node no longer has the state")]
    Gone,
    #[error("it has to copy the partition first")]
    Refilling,
    #[error(transparent)]
    Here(#[from] MergeError),
}

impl From<StorageError> for SendError {
    fn from(error: StorageError) -> SendError {
        SendError::Here(error.into())
    }
}

/// Reads the state to send from this node.
pub(crate) fn read_local(
    core: &Core,
    key: &Key,
    source: &Source,
) -> Result<Option<StampedState>, StorageError> {
    // Read the marks first. If the state is newer than its marks, the receiver refuses it and this
    // node tries again.
    let marks = core.replica.stamp(key).1;
    let record = match source {
        // Damaged records must not spread.
        Source::At(Place::Home, _) => core.replica.read_intact(key)?,
        Source::At(place, conflict) => core.replica.read_at(key, place, *conflict)?,
        Source::Hint(target) => {
            core.replica.hints.read(&key.record, target)?.map(|hint| hint.record)
        }
    };
    Ok(record.map(|record| StampedState::new(record.state, marks)))
}

/// Sends `stamped` to `to`. If it is refused as too old, reads `source` again and sends that.
///
/// Returns the reply, and the state that `to` has stored.
pub(crate) async fn send(
    core: &Core,
    to: NodeId,
    key: &Key,
    source: &Source,
    stamped: StampedState,
    options: SendOptions,
) -> Result<(ReplicaPutReply, Bytes), SendError> {
    send_claiming(core, to, key, source, stamped, options, None).await
}

/// Like [`send`]. With a claim, the state is that of a conditional write.
pub(crate) async fn send_claiming(
    core: &Core,
    to: NodeId,
    key: &Key,
    source: &Source,
    mut stamped: StampedState,
    options: SendOptions,
    claim: Option<Box<Claim>>,
) -> Result<(ReplicaPutReply, Bytes), SendError> {
    let deadline = Instant::now() + options.timeout;
    let mut attempts = 0;
    loop {
        attempts += 1;
        let request = ReplicaPut {
            bucket: key.bucket.clone(),
            key: key.key.clone().into(),
            // The receiver answers with the epoch at which it serves the key.
            stamp: Standing::Fallback.stamp(stamped.marks),
            durable: options.durable,
            hint_for: options.hint_for,
            is_unpromised: false,
            replaced: stamped.replaced.as_deref().filter(|_| claim.is_none()).cloned(),
        };
        let (frame, patience) = match claim.as_deref().cloned() {
            None => (Frame::new(&request, stamped.state.clone()), Patience::Full),
            // A leader that is cut off must say so soon, because its client asks no other node.
            Some(Claim { ballot, written, seen }) => {
                let request = PromisedPut::new(request, ballot, written, seen);
                (Frame::new(&request, stamped.state.clone()), Patience::WhileHeard)
            }
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let failure = match core.peers.call_with(to, options.class, frame, left, patience).await {
            Ok(reply) => return Ok((reply.message().map_err(PeerError::from)?, stamped.state)),
            Err(PeerError::Refused(failure))
                if failure.code == FailureCode::Behind && attempts < ATTEMPTS =>
            {
                failure
            }
            Err(error) => return Err(error.into()),
        };
        stamped = read_again(core, key, source, failure.marks).await?;
    }
}

/// Reads a state again that was refused because of its marks, after making the promises of the
/// receiver. New marks for the old state would let collected versions come back.
async fn read_again(
    core: &Core,
    key: &Key,
    source: &Source,
    marks: Marks,
) -> Result<StampedState, SendError> {
    core.partitions.promise(key.partition.0, &marks).await?;
    read_local(core, key, source)?.ok_or(SendError::Gone)
}

/// Fetches the state that `from` holds of `key`, after `from` has made the promises of this node.
///
/// Returns the marks under which the state was read, and the state, not verified. It is empty if
/// `from` holds none.
pub(crate) async fn fetch(
    core: &Core,
    from: NodeId,
    key: &Key,
    timeout: Duration,
) -> Result<(Marks, Bytes), PeerError> {
    let request = ReplicaGet {
        bucket: key.bucket.clone(),
        key: key.key.clone().into(),
        stamp: core.replica.stamp(key),
        have: None,
        promise: true,
    };
    let frame = Frame::new(&request, Bytes::new());
    let (reply, state) =
        core.peers.request::<ReplicaGetReply>(from, Class::Background, frame, timeout).await?;
    Ok((reply.stamp.1, state))
}
