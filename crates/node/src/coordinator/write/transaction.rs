//! Hands a write to this node's disk, and waits for the new version.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{AttemptTimes, BucketProperties, Failure, FailureCode, PutId};
use dynkv_replica::{
    ToWrite, WriteError, WrittenVersion,
    promises::{PermitState, WritePermit},
    record::Place,
};
use dynkv_state::{ReadFirst, Refusal};
use dynkv_store::{Durability, StorageError};
use dynkv_vclock::HybridTime;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use crate::{
    coordinator::{
        read::merged::MergedRead,
        request::{Context, unknown},
        write::{
            catch_up::store_read,
            check::Write,
            late_disk::{self, disk_is_late},
            lead::Promised,
            once, own_copy,
            replicate::Claims,
            retry::{Earlier, refusal},
        },
    },
    core::Core,
};

/// A version that this node has added to its copy.
pub(super) struct Written {
    pub(super) version: WrittenVersion,
    /// Gets the outcome of the local write.
    pub(super) outcome: oneshot::Receiver<Result<(), StorageError>>,
    pub(super) place: Place,
    /// Whether an earlier attempt may have been applied without a trace on this node.
    pub(super) applied_before: bool,
    /// The promises on which a conditional write relies.
    pub(super) claims: Option<Box<Claims>>,
    /// The conditional writes that have won when the quorum is met.
    pub(super) winners: Vec<PutId>,
}

/// What the transaction needs before it can write. It has changed nothing.
pub(super) enum Lack {
    /// Memory for the stored state, which has this length.
    Memory(usize),
    /// The copies of other replicas.
    Read(ReadFirst),
    /// The check that the attempt is not late, because the state has this timestamp.
    Check(AttemptTimes, HybridTime),
    /// The promises of a majority.
    Promises,
}

/// The end of one transaction.
pub(super) type Transacted = Result<Result<Written, Lack>, Failure>;

/// Writes into this node's copy. The write may not be on disk yet when this returns.
pub(super) async fn write_here(
    core: &Core,
    context: &mut Context,
    Write { key, quorum, new, .. }: &Write,
    earlier: Earlier,
) -> Transacted {
    let me = core.cluster.me.id;
    let place = context.place(me);
    let mut bases = Vec::new();
    if !context.bases.is_empty() {
        let prepared = Box::pin(own_copy::prepare(core, context, key)).await;
        bases = prepared.map_err(|error| refusal(core, context, &error.into()))?;
    }
    let request = ToWrite { bases, ..new.clone() };
    let pending = core.replica.write_version(key, place.clone(), request, local_durability(quorum));
    let pending = pending.map_err(|error| refusal(core, context, &error.into()))?;
    let version = tokio::select! {
        biased;
        version = timeout_at(context.deadline, pending.version) => version,
        failure = once::withdraw(core, context, pending.decided) => return Err(failure),
    };
    let Ok(version) = version else {
        let message = format!(
            "the disk of node {me} took too long: get the key to see whether it was written"
        );
        return Err(unknown(&context.view, FailureCode::Timeout, message));
    };
    let applied_before = earlier.is_uncertain;
    match version.unwrap_or_else(|_| Err(StorageError::Closed.into())) {
        Ok(version) => Ok(Ok(Written {
            version,
            outcome: pending.written,
            place,
            applied_before,
            claims: None,
            winners: Vec::new(),
        })),
        Err(WriteError::Large(bytes)) => Ok(Err(Lack::Memory(bytes))),
        Err(WriteError::Unread(read)) => Ok(Err(Lack::Read(read))),
        Err(WriteError::MayBeLate(times, met)) => Ok(Err(Lack::Check(times, met))),
        Err(error) => Err(failed(core, context, &error, applied_before)),
    }
}

/// Stores the states of the other replicas, and writes if the ballot still has this node's promise.
pub(super) async fn write_promised(
    core: &Core,
    context: &mut Context,
    write: &mut Write,
    promised: Box<Promised>,
    earlier: Earlier,
) -> Transacted {
    let Promised { merged, permit, promisers, .. } = *promised;
    match write_permitted(core, context, write, permit, Some(merged), earlier).await? {
        Some((written, before)) => {
            promisers.claim(core, context, write, written, before, earlier).await.map(Ok)
        }
        None => Ok(Err(Lack::Promises)),
    }
}

/// Stores the states that were `read`, and writes if the permit allows it and the disk is in time.
/// Also returns the state that the transaction has found. `None`: nothing was written.
pub(super) async fn write_permitted(
    core: &Core,
    context: &mut Context,
    write: &mut Write,
    permit: Arc<WritePermit>,
    read: Option<MergedRead>,
    earlier: Earlier,
) -> Result<Option<(Written, Option<Bytes>)>, Failure> {
    write.new.permit = Some(permit.clone());
    let begun = Instant::now();
    let patience = late_disk::patience(core, context, write);
    let until = patience.map_or(context.deadline, |patience| begun + patience);
    let transacted = async {
        if let Some(merged) = read
            && !store_read(core, context, &write.key, merged).await?
        {
            return Ok(Err(Lack::Promises));
        }
        write_here(core, context, write, earlier).await
    };
    match (timeout_at(until, transacted).await, permit.revoke()) {
        (Ok(Ok(Ok(written))), PermitState::Used(before)) => Ok(Some((written, before))),
        (Ok(Ok(Err(_))), _) | (Ok(_), PermitState::Missed) => Ok(None),
        (Ok(Err(failure)), _) => {
            permit.release(&core.replica.promises);
            Err(failure)
        }
        (_, state) => {
            late_disk::note_wait(core, begun.elapsed());
            Err(disk_is_late(core, context, matches!(state, PermitState::Used(_))))
        }
    }
}

/// The failure for the client.
fn failed(core: &Core, context: &Context, error: &WriteError, applied_before: bool) -> Failure {
    // A client takes these two refusals as the outcome of all its attempts.
    let message = match error {
        WriteError::Refused { refusal: Refusal::Condition, was_applied }
            if *was_applied || applied_before =>
        {
            "the key has changed, perhaps through an earlier attempt of this write".into()
        }
        WriteError::Quota { over, was_applied } if *was_applied || applied_before => {
            format!("an earlier attempt of this write may be stored, but {over}")
        }
        _ => return refusal(core, context, error),
    };
    unknown(&context.view, error.code(), message)
}

/// The coordinator writes to disk if at least one acknowledgement must be durable.
fn local_durability(properties: &BucketProperties) -> Durability {
    if properties.dw > 0 { Durability::Disk } else { Durability::Memory }
}
