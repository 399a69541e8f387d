//! Coordinates a write of any kind: waits for its turn, reads other replicas if the operation needs
//! that, writes here, and [replicates](mod@replicate) the result.

mod catch_up;
pub(super) mod check;
pub(super) mod condition;
mod late;
pub(super) mod lead;
pub(super) mod map;
mod once;
pub(super) mod own_copy;
pub(super) mod put;
mod replicate;
pub(super) mod reply;
pub(super) mod retry;
mod send;
mod sums;
pub(super) mod touch;

use dynkv_proto::{BucketProperties, Failure, FailureCode};
use dynkv_state::{Conflict, Refusal};
use tokio::{
    sync::{SemaphorePermit, oneshot},
    time::timeout_at,
};

use crate::{
    coordinator::{
        answer::Answer,
        queue::{covered_bytes, overloaded, stored_bytes},
        quorum::Need,
        request::{Context, unknown},
        write::{
            catch_up::read_first,
            check::Write,
            late::check_not_late,
            replicate::{Claims, LocalVersion, replicate},
            reply::PendingReply,
            retry::{find_earlier_attempts, refusal},
        },
    },
    core::Core,
    replica::{ToWrite, WriteError, WrittenVersion, record::Place},
    support::{
        metrics::RequestOutcome,
        storage::{Durability, StorageError},
    },
};

/// Carries out a write, and answers when enough replicas have it.
pub(super) async fn coordinate(
    core: &Core,
    mut context: Context,
    write: &mut Write,
    answer: Answer,
) {
    let me = core.cluster.me.id;
    let queues = context.queues.clone();
    context.is_once = write.new.operation.is_once();
    context.has_one_life = write.new.changes_one_life();
    // The rare steps are boxed, so that the task of a plain put stays small.
    let written = async {
        // A read holds the record in memory. Other writes learn its length from their transaction.
        if write.new.first_read().is_some() {
            write.bytes = write.bytes.max(Box::pin(stored_bytes(core, &context, &write.key)).await);
        }
        let Write { key, quorum, new, .. } = write;
        if once::needs_partners(&context, quorum) {
            Box::pin(once::check_partners(core, &context, key)).await?;
        }
        let permit = queues.writes.enter(write.bytes, context.deadline).await;
        let mut permit = permit.ok_or_else(|| overloaded(core, &context, "puts"))?;
        let now = core.now();
        // A clock that is ahead must not let this write beat later ones. One that is behind must
        // not shorten the grace period of a tombstone.
        let own_ms = core.env.wall_ms();
        new.wall_ms = now.map_or(own_ms, |now| own_ms.min(now.latest_ms).max(now.earliest_ms));
        new.facts.clock_ms = Some(new.wall_ms);
        if let Some(read) = new.first_read().or_else(|| sums::read_first(core, &context, key, new))
        {
            new.note_read(Box::pin(read_first(core, &mut context, key, read, quorum)).await?);
            new.facts.merged_at_ms = core.passed_ms();
        }
        if let Some(times) = write.times {
            let checked = Box::pin(check_not_late(core, &mut context, new, times, new.seen_time));
            new.early_for = checked.await?.then_some(times);
        }
        let tried = write.tried.as_deref();
        let applied_before = !new.attempt.is_first
            && Box::pin(find_earlier_attempts(core, &mut context, key, new, tried))
                .await?
                .is_uncertain;
        // A node that has just started may have learned the time only during these steps.
        new.facts.now = now.or_else(|| core.now());
        context.trace.add(me, || "hands the new version to its disk".into());
        write.new.state_bytes_max = covered_bytes(write.bytes);
        loop {
            match write_locally(core, &mut context, write, applied_before).await {
                Ok(written) => return Ok((written, permit)),
                Err(Unwritten::Failed(failure)) => return Err(failure),
                Err(Unwritten::Large(bytes)) => {
                    // Writes that kept their permits could wait for each other.
                    drop(permit);
                    let larger = queues.writes.enter(bytes, context.deadline).await;
                    permit = larger.ok_or_else(|| overloaded(core, &context, "puts"))?;
                    write.new.state_bytes_max = usize::MAX;
                }
            }
        }
    };
    match written.await {
        Ok((written, permit)) => {
            acknowledge(core, context, write, written, answer, permit, || {}).await;
        }
        Err(failure) => answer.failed(&failure),
    }
}

/// Why this node has not written a version.
enum Unwritten {
    Failed(Failure),
    /// The stored state has this length, which is more than the write has counted.
    Large(usize),
}

impl From<Failure> for Unwritten {
    fn from(failure: Failure) -> Unwritten {
        Unwritten::Failed(failure)
    }
}

/// A version that this node has added to its copy.
struct Written {
    version: WrittenVersion,
    /// Gets the outcome of the local write.
    outcome: oneshot::Receiver<Result<(), StorageError>>,
    place: Place,
    /// Whether an earlier attempt may have been applied without a trace on this node.
    applied_before: bool,
    /// The promises on which a conditional write relies.
    claims: Option<Box<Claims>>,
}

/// Writes into this node's copy. The write may not be on disk yet when this returns.
async fn write_locally(
    core: &Core,
    context: &mut Context,
    Write { key, quorum, new, times, .. }: &mut Write,
    applied_before: bool,
) -> Result<Written, Unwritten> {
    let (me, durability) = (core.cluster.me.id, local_durability(quorum));
    // There are at most four rounds, because no write reads twice, or asks twice without a read.
    let error = loop {
        let (place, mut bases) = (context.place(me), Vec::new());
        if !context.bases.is_empty() {
            let prepared = Box::pin(own_copy::prepare(core, context, key)).await;
            bases = prepared.map_err(|error| refusal(core, context, &error.into()))?;
        }
        let request = ToWrite { bases, ..new.clone() };
        let pending = core.replica.write_version(key, place.clone(), request, durability);
        let pending = pending.map_err(|error| refusal(core, context, &error.into()))?;
        let version = tokio::select! {
            biased;
            version = timeout_at(context.deadline, pending.version) => version,
            failure = once::withdraw(core, context, pending.decided) => return Err(failure.into()),
        };
        let Ok(version) = version else {
            let message = format!(
                "the disk of node {me} took too long: get the key to see whether it was written"
            );
            return Err(unknown(&context.view, FailureCode::Timeout, message).into());
        };
        match version.unwrap_or_else(|_| Err(StorageError::Closed.into())) {
            Ok(version) => {
                let outcome = pending.written;
                return Ok(Written { version, outcome, place, applied_before, claims: None });
            }
            Err(WriteError::Unread(read)) => {
                new.note_read(Box::pin(read_first(core, context, key, read, quorum)).await?);
                if new.facts.conflict == Conflict::Lww {
                    // The read may have brought a write that followed this attempt's repetition.
                    new.early_for = *times;
                }
            }
            Err(WriteError::MayBeLate(times, met)) => {
                new.early_for = None;
                Box::pin(check_not_late(core, context, new, times, met)).await?;
            }
            Err(WriteError::Large(bytes)) => return Err(Unwritten::Large(bytes)),
            Err(error) => break error,
        }
    };
    // A client takes these two refusals as the outcome of all its attempts.
    let message = match &error {
        WriteError::Refused { refusal: Refusal::Condition, was_applied }
            if *was_applied || applied_before =>
        {
            "the key has changed, perhaps through an earlier attempt of this write".into()
        }
        WriteError::Quota { over, was_applied } if *was_applied || applied_before => {
            format!("an earlier attempt of this write may be stored, but {over}")
        }
        _ => return Err(refusal(core, context, &error).into()),
    };
    Err(unknown(&context.view, error.code(), message).into())
}

/// Replicates a version. When enough replicas have it, calls `on_quorum` and answers.
async fn acknowledge(
    core: &Core,
    mut context: Context,
    Write { key, quorum, new, reply, .. }: &Write,
    Written { mut version, outcome, place, applied_before, claims }: Written,
    answer: Answer,
    permit: SemaphorePermit<'_>,
    on_quorum: impl FnOnce(),
) {
    let me = core.cluster.me.id;
    // The replication may linger, and its limit of memory does not count these states.
    context.bases.clear();
    context.queues.note_record(version.state.len());
    context.trace.add(me, || "has the new version in memory".into());
    let possible_duplicate = applied_before || version.receipt.twins;
    if possible_duplicate {
        core.metrics.puts_possible_duplicate.inc();
    }
    core.unusual_keys.note_tallies(&key.bucket, &key.key, &version.receipt);
    sums::withhold_unwitnessed(&context, &place, &mut version);
    let local =
        version.receipt.dot.map(|dot| LocalVersion::new(core, &version, dot, place, outcome));
    let reply = PendingReply {
        kind: *reply,
        version,
        possible_duplicate,
        position: key.position,
        now_ms: new.facts.merged_at_ms.max(new.facts.now_ms()),
        me,
        forwarded: context.forwarded,
        view: context.view.digest,
        trace: context.trace.clone(),
    };
    let Some(local) = local else {
        let read = Need { replicas: quorum.r, homes: quorum.pr, durable: 0 };
        let mut read = context.quorum(read, false).need();
        read.homes = read.homes.max(context.homes_read);
        read.replicas = read.replicas.max(read.homes);
        return answer.end(RequestOutcome::Done, reply.frame(read));
    };
    let local = LocalVersion { claims, ..local };
    let reply = |got| {
        on_quorum();
        reply.frame(got)
    };
    replicate(core, context, key, local, quorum, answer, reply, permit).await;
}

/// The coordinator writes to disk if at least one acknowledgement must be durable.
fn local_durability(properties: &BucketProperties) -> Durability {
    if properties.dw > 0 { Durability::Disk } else { Durability::Memory }
}
