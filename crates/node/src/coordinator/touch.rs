//! Coordinates a touch: a read that raises the expiry of what it finds, and replicates that.

use std::sync::Arc;

use dynkv_proto::{BucketProperties, Failure, FailureCode, Frame, Lifetime, State, Touch};

use crate::{
    coordinator::{
        answer::Answer,
        catch_up::catch_up,
        put::{local_durability, overloaded, write_locally},
        put_check::{expiry, write_quorum},
        quorum::Need,
        replicate::{LocalVersion, replicate},
        request::{Context, checked_key, cluster_time, effective_properties, failure},
    },
    core::Core,
    record::{Key, shown},
    replica::{ToWrite, TouchToWrite},
};

pub(super) async fn touch(core: Arc<Core>, mut context: Context, request: Touch, answer: Answer) {
    let me = core.cluster.me.id;
    context.note_coordination(me);
    let (key, quorum, touch) = match read(&core, &mut context, &request).await {
        Ok(read) => read,
        Err(failure) => return answer.failed(&failure),
    };
    let write_queue = context.write_queue.clone();
    let Some(permit) = write_queue.enter(0, context.deadline).await else {
        return answer.failed(&overloaded(&core, &context));
    };
    let (place, durability) = (context.place(me), local_durability(&quorum));
    let new = ToWrite::Touch(touch);
    let written =
        write_locally(&core, &mut context, &key, &place, new, (durability, &quorum), false).await;
    let (version, outcome) = match written {
        Ok(written) => written,
        Err(failure) => return answer.failed(&failure),
    };
    let state = State::decode(version.state.clone()).expect("this node has just encoded it");
    let now_ms = if state.has_expiry() { touch.now_ms } else { 0 };
    let (mut reply, body) = shown(&state, key.position, now_ms, Some(me), context.view.digest);
    (reply.replicas, reply.homes) = (quorum.r, quorum.pr);
    reply.coordinator = context.forwarded.then_some(me);
    // Also if nothing was raised here: an earlier attempt may have reached only this node.
    if state.visible_at(now_ms).all(|(_, version)| version.expires_ms().is_none()) {
        reply.trace = context.trace.steps();
        return answer.done(&reply, body);
    }
    let trace = context.trace.clone();
    let frame = move |got: Need| {
        (reply.replicas, reply.homes, reply.trace) = (got.replicas, got.homes, trace.steps());
        Frame::new(&reply, body)
    };
    let local =
        LocalVersion::new(&core, (version.state, version.stamp, version.dot), place, outcome);
    replicate(&core, context, &key, local, &quorum, answer, frame, permit).await;
}

/// Checks the request, and merges the copies of `r` replicas into this node's.
async fn read(
    core: &Core,
    context: &mut Context,
    Touch { get, lifetime, w, .. }: &Touch,
) -> Result<(Key, BucketProperties, TouchToWrite), Failure> {
    let key = checked_key(&context.view, &get.bucket, &get.key)?;
    let Some(until_ms) = expiry(core, context, &get.bucket, *lifetime)? else {
        let message = match lifetime {
            Lifetime::OfBucket => {
                format!("bucket '{}' has no ttl: give the touch a ttl of its own", get.bucket)
            }
            _ => "a touch cannot take an expiry away: put the value again with the ttl none".into(),
        };
        return Err(failure(&context.view, FailureCode::Invalid, message));
    };
    context.properties = effective_properties(context, context.members.homes.len(), |it| {
        it.r = get.r.unwrap_or(it.r);
        it.pr = get.pr.unwrap_or(it.pr.min(it.r));
    })?;
    let quorum = write_quorum(core, context, &key, (*w, None, None))?;
    catch_up(core, context, &key, 1).await?;
    let now_ms = cluster_time(core, &context.view)?.earliest_ms;
    let touch = TouchToWrite { until_ms, conflict: quorum.conflict, now_ms };
    Ok((key, quorum, touch))
}
