//! Coordinates a put or delete: writes the version here, then [replicates](super::replicate) it.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{
    BucketProperties, ContextToken, Failure, FailureCode, Feature, Frame, FullPutWith, Lifetime,
    Put, PutReply,
};
use tokio::sync::{SemaphorePermit, oneshot};

use crate::{
    coordinator::{
        answer::Answer,
        catch_up::{catch_up, majority, try_catch_up},
        condition::has_promises,
        late::check_not_late,
        lead::Leader,
        once,
        put_check::{check, expiry},
        quorum::Need,
        replicate::{Claims, LocalVersion, replicate},
        request::{Context, failure, unknown},
        retry::{find_earlier_attempts, refusal},
    },
    core::Core,
    planted::{self, Bug},
    record::{Key, Place},
    replica::{
        Counted, DeleteRule, ToWrite, VersionToWrite, WriteError, WrittenVersion, put_ids::Attempt,
    },
    storage::{Durability, StorageError},
};

/// Writes a new version on this node, sends it to the other replicas, and answers when enough of
/// them have it.
pub(super) async fn put(
    core: Arc<Core>,
    mut context: Context,
    request: FullPutWith,
    value: Bytes,
    answer: Answer,
) {
    let me = core.cluster.me.id;
    context.note_coordination(me);
    let lifetime = if request.put.tombstone { Lifetime::Unlimited } else { request.lifetime };
    let checked = check(&core, &context, &request, &value)
        .and_then(|checked| Ok((checked, expiry(&core, &context, &request.put.bucket, lifetime)?)));
    let ((key, token, properties), expires_ms) = match checked {
        Ok(checked) => checked,
        Err(failure) => return answer.failed(&failure),
    };
    let FullPutWith { put: request, if_tag, times, .. } = request;
    let attempt = attempt_of(&request);
    let buckets = &context.view.buckets;
    let delete_rule = DeleteRule {
        has_lives: buckets.has_lives(&request.bucket),
        wins: buckets.delete_wins(&request.bucket),
        is_blind: request.context.is_empty() && if_tag.is_none(),
    };
    let mut new = VersionToWrite {
        context: token,
        put_id: request.put_id,
        attempt,
        tombstone: request.tombstone,
        content_type: request.content_type,
        meta: request.meta,
        hash: request.hash,
        value,
        conflict: properties.conflict,
        siblings_max: properties.siblings_max,
        expires_ms,
        if_tag,
        permit: None,
        now_ms: 0,
        wall_ms: 0,
        delete_rule,
        has_read: if_tag.is_some(),
        keeps_touches: matches!(lifetime, Lifetime::KeptMs(_)),
        may_be_touched: context.view.features.is_enabled(Feature::Counters),
    };
    let (quorum, tried) = (quorum_of_attempt(attempt, properties), request.tried.as_deref());
    // Boxed, so that the task of a plain put stays small.
    if if_tag.is_some() && has_promises(&context) {
        if let Some(times) = times
            && let Err(failure) = Box::pin(check_not_late(&core, &mut context, &new, times)).await
        {
            return answer.failed(&failure);
        }
        return match Box::pin(find_earlier_attempts(&core, &context, &key, &new, tried)).await {
            Ok(earlier) => {
                let leader = Leader { core: &core, context, key, new, quorum, earlier, times };
                Box::pin(leader.run(answer)).await;
            }
            Err(failure) => answer.failed(&failure),
        };
    }
    let write_queue = context.write_queue.clone();
    let Some(permit) = write_queue.enter(new.value.len(), context.deadline).await else {
        return answer.failed(&overloaded(&core, &context));
    };
    // Taken before the read: a value that expires meanwhile may be prolonged meanwhile.
    let now = core.now();
    // A clock that is ahead must not let this write beat later ones.
    new.wall_ms = core.env.wall_ms().min(now.map_or(u64::MAX, |now| now.latest_ms));
    if if_tag.is_some() && !planted::is(Bug::ConditionWithoutRead) {
        match Box::pin(catch_up(&core, &mut context, &key, 1)).await {
            Ok(has_majority) => new.may_be_touched &= !has_majority,
            Err(failure) => return answer.failed(&failure),
        }
    }
    if let Some(times) = times
        && let Err(failure) = Box::pin(check_not_late(&core, &mut context, &new, times)).await
    {
        return answer.failed(&failure);
    }
    let place = context.place(me);
    let mut applied_before = false;
    if !attempt.is_first {
        match Box::pin(find_earlier_attempts(&core, &context, &key, &new, tried)).await {
            Ok(earlier) => applied_before = earlier.is_uncertain,
            Err(failure) => return answer.failed(&failure),
        }
    }
    new.now_ms = now.map_or_else(|| core.passed_ms(), |now| now.earliest_ms);
    let (new, durability) = (ToWrite::Version(new), local_durability(&quorum));
    let write = Write { key, place, new, durability, quorum, applied_before };
    let reply = |reply: PutReply, _| Frame::new(&reply, Bytes::new());
    write_and_replicate(&core, context, write, answer, permit, reply).await;
}

pub(super) fn attempt_of(request: &Put) -> Attempt {
    Attempt { number: request.attempt, is_first: !request.retry }
}

/// A write that has passed all checks.
pub(super) struct Write {
    pub(super) key: Key,
    pub(super) place: Place,
    pub(super) new: ToWrite,
    pub(super) durability: Durability,
    pub(super) quorum: BucketProperties,
    /// Whether an earlier attempt may have been applied without a trace on this node.
    pub(super) applied_before: bool,
}

/// The refusal of a write that has waited too long for its turn.
pub(super) fn overloaded(core: &Core, context: &Context) -> Failure {
    core.metrics.requests_refused_overload.inc();
    let message = format!(
        "node {} has too many puts to finish this one in time: try again after a pause",
        core.cluster.me.id
    );
    failure(&context.view, FailureCode::Overloaded, message)
}

pub(super) async fn write_and_replicate(
    core: &Core,
    mut context: Context,
    Write { key, place, new, durability, quorum, applied_before }: Write,
    answer: Answer,
    permit: SemaphorePermit<'_>,
    frame: impl FnOnce(PutReply, Counted) -> Frame,
) {
    let me = core.cluster.me.id;
    let is_conditional = matches!(new, ToWrite::Version(VersionToWrite { if_tag: Some(_), .. }));
    let claims = is_conditional.then(|| Box::new(Claims::unpromised(me)));
    context.trace.add(me, || "hands the new version to its disk".into());
    let (version, outcome) = match write_locally(
        core,
        &mut context,
        &key,
        &place,
        new,
        (durability, &quorum),
        applied_before,
    )
    .await
    {
        Ok(written) => written,
        Err(failure) => return answer.failed(&failure),
    };
    let written = Written { version, outcome, place, applied_before, claims };
    acknowledge(core, context, &key, written, &quorum, answer, permit, frame).await;
}

/// A version that this node has added to its copy.
pub(super) struct Written {
    pub(super) version: WrittenVersion,
    /// Gets the outcome of the local write.
    pub(super) outcome: oneshot::Receiver<Result<(), StorageError>>,
    pub(super) place: Place,
    /// See [`Write::applied_before`].
    pub(super) applied_before: bool,
    /// The promises on which a conditional write relies.
    pub(super) claims: Option<Box<Claims>>,
}

/// Replicates a version, and answers when enough replicas have it.
#[expect(clippy::too_many_arguments, reason = "each is a different part of one put")]
pub(super) async fn acknowledge(
    core: &Core,
    context: Context,
    key: &Key,
    Written { version, outcome, place, applied_before, claims }: Written,
    quorum: &BucketProperties,
    answer: Answer,
    permit: SemaphorePermit<'_>,
    frame: impl FnOnce(PutReply, Counted) -> Frame,
) {
    let me = core.cluster.me.id;
    context.trace.add(me, || "has the new version in memory".into());
    let possible_duplicate = may_be_duplicate(applied_before, &version);
    if possible_duplicate {
        core.metrics.puts_possible_duplicate.inc();
    }
    let WrittenVersion { state, stamp, dot, context: causal_context, time, counted, .. } = version;
    core.unusual_keys.note_tallies(&key.bucket, &key.key, counted.tallies);
    let (position, view, forwarded) = (key.position, context.view.digest, context.forwarded);
    let trace = context.trace.clone();
    let put_reply = move |got: Need| PutReply {
        context: ContextToken::new(position, causal_context, time, Some(me)).encode().into(),
        actor: dot.actor,
        counter: dot.counter,
        replicas: got.replicas,
        homes: got.homes,
        durable: got.durable,
        possible_duplicate,
        view,
        coordinator: forwarded.then_some(me),
        trace: trace.steps(),
    };
    let local =
        LocalVersion { claims, ..LocalVersion::new(core, (state, stamp, dot), place, outcome) };
    let reply = |got| frame(put_reply(got), counted);
    replicate(core, context, key, local, quorum, answer, reply, permit).await;
}

/// The coordinator writes to disk if at least one acknowledgement must be durable.
pub(super) fn local_durability(properties: &BucketProperties) -> Durability {
    let durable = properties.dw > 0 && !planted::is(Bug::OwnAckFromMemory);
    if durable { Durability::Disk } else { Durability::Memory }
}

/// A retry needs the same quorum as the first attempt.
fn quorum_of_attempt(attempt: Attempt, properties: BucketProperties) -> BucketProperties {
    match planted::is(Bug::RetryWithoutQuorum) && !attempt.is_first {
        true => BucketProperties { w: 1, dw: 0, pw: 0, ..properties },
        false => properties,
    }
}

/// Whether to tell the client that the put may have been applied twice.
fn may_be_duplicate(applied_before: bool, version: &WrittenVersion) -> bool {
    (applied_before || version.twins) && !planted::is(Bug::DuplicatesUnreported)
}

/// Writes the new version into this node's replica.
///
/// The write may not be on disk yet when this returns; the receiver gets its outcome.
pub(super) async fn write_locally(
    core: &Core,
    context: &mut Context,
    key: &Key,
    place: &Place,
    mut request: ToWrite,
    (durability, quorum): (Durability, &BucketProperties),
    applied_before: bool,
) -> Result<(WrittenVersion, oneshot::Receiver<Result<(), StorageError>>), Failure> {
    let mut second_try = Some(request.clone());
    let (version, written) = loop {
        let pending = core.replica.write_version(key, place.clone(), request, durability);
        let pending = pending.map_err(|error| refusal(core, context, &error.into()))?;
        let version = tokio::select! {
            biased;
            version = tokio::time::timeout_at(context.deadline, pending.version) => version,
            failure = once::withdraw(core, context, pending.decided) => return Err(failure),
        };
        match (version, second_try.take()) {
            (Ok(Ok(Err(WriteError::Unread { is_needed }))), Some(second_try)) => {
                let r_min = majority(context);
                // Boxed, so that the task of a plain put stays small.
                request = second_try.after_read(match is_needed {
                    true => Box::pin(catch_up(core, context, key, r_min)).await?,
                    false => Box::pin(try_catch_up(core, context, key, quorum)).await?,
                });
            }
            (version, _) => break (version, pending.written),
        }
    };
    let refused = |error: WriteError| refusal(core, context, &error);
    match version {
        Ok(Ok(Ok(version))) => Ok((version, written)),
        // A client takes this refusal as the outcome of all its attempts.
        Ok(Ok(Err(WriteError::Condition { was_applied })))
            if (was_applied || applied_before) && !planted::is(Bug::ConditionAlwaysCertain) =>
        {
            let message = "the key has changed, perhaps through an earlier attempt of this write";
            Err(unknown(&context.view, FailureCode::Condition, message.into()))
        }
        Ok(Ok(Err(WriteError::Quota { over, was_applied }))) if was_applied || applied_before => {
            let message = format!("an earlier attempt of this write may be stored, but {over}");
            Err(unknown(&context.view, FailureCode::Quota, message))
        }
        Ok(Ok(Err(error))) => Err(refused(error)),
        Ok(Err(_)) => Err(refused(StorageError::Closed.into())),
        Err(_) => {
            let message = format!(
                "the disk of node {} took too long: get the key to see whether it was written",
                core.cluster.me.id
            );
            Err(unknown(&context.view, FailureCode::Timeout, message))
        }
    }
}
