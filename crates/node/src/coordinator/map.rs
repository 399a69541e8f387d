//! Coordinates a change of a map. It never asks about earlier attempts: with an id, all attempts
//! write the same versions, and without one, there is a single attempt.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::{
    BucketProperties, ChangeId, ChangeMap, ContextToken, ELEMENTS_MAX, EditMap, EditMapReply,
    Element, FIELD_BYTES_MAX, Failure, FailureCode, Feature, FeatureDisabled, Frame,
    FullClockReply, Lifetime, Lives, PutReply, RESERVED_META_PREFIX, Replaced, Restore, State,
    VALUE_BYTES_MAX,
};
use dynkv_vclock::Siblings;

use crate::{
    coordinator::{
        answer::Answer,
        catch_up::try_catch_up,
        once,
        put::{Write, local_durability, overloaded, write_and_replicate},
        put_check::{META_BYTES_MAX, expiry, writable_key, write_quorum},
        request::{Context, failure},
    },
    core::Core,
    env::CLOCK_ERROR_MS_MAX,
    record::Key,
    replica::{ChangeToWrite, Counted, Edit, MapEdit, MapExpiry, ToWrite},
};

/// Coordinates a change. `counts` says that the client has sent an [`EditMap`], and not a
/// [`ChangeMap`], whose reply has no quantities.
pub(super) async fn change(
    core: Arc<Core>,
    context: Context,
    (request, counts): (EditMap, bool),
    body: Bytes,
    answer: Answer,
) {
    let checked = check(&core, &context, &request.change).and_then(|checked| {
        let replaced = (!body.is_empty()).then(|| Replaced::decode(&body)).transpose();
        let replaced = replaced
            .map_err(|error| failure(&context.view, FailureCode::Invalid, error.to_string()))?;
        Ok((checked, replaced, map_expiry(&core, &context, &request)?))
    });
    let ((key, covered, quorum), replaced, expiry) = match checked {
        Ok(checked) => checked,
        Err(failure) => return answer.failed(&failure),
    };
    let EditMap { change, delivery, .. } = request;
    let values = change.elements.iter().filter_map(|element| element.value.as_ref());
    let bytes = change.covered.len() + values.map(|value| value.len()).sum::<usize>();
    let edit = Edit::Map(MapEdit {
        covered: covered.context,
        replaced,
        elements: change.elements,
        delivery,
        expiry,
        counts,
        bytes_max: quorum.value_bytes_max as usize,
    });
    write(&core, context, (key, quorum), (change.id, edit, bytes), answer).await;
}

/// What the change and its bucket say about the lifetime of the map.
fn map_expiry(core: &Core, context: &Context, request: &EditMap) -> Result<MapExpiry, Failure> {
    let EditMap { change, lifetime, is_window, .. } = request;
    let (view, bucket, is_removal) = (&context.view, &change.bucket, change.elements.is_empty());
    let invalid = |message: String| Err(failure(view, FailureCode::Invalid, message));
    if !view.features.is_enabled(Feature::Counters) {
        if view.buckets.ttl_ms(bucket).is_some() && !is_removal {
            let disabled = FeatureDisabled { feature: Feature::Counters };
            return invalid(format!("bucket '{bucket}' has a ttl, so its maps expire: {disabled}"));
        }
        return Ok(MapExpiry::Kept);
    }
    // A removal is possible at a node that does not know the time.
    if is_removal && *lifetime == Lifetime::OfBucket && core.now().is_none() {
        return Ok(MapExpiry::Kept);
    }
    Ok(match expiry(core, context, bucket, *lifetime)? {
        Some(until_ms) if *is_window => MapExpiry::Window(until_ms),
        Some(until_ms) => MapExpiry::Sliding(until_ms),
        None if *is_window => {
            return invalid("a window needs a ttl: give one, or set that of the bucket".into());
        }
        None if *lifetime == Lifetime::Unlimited => MapExpiry::Never,
        None => MapExpiry::Kept,
    })
}

/// Coordinates the change that writes back an exported key.
pub(super) async fn restore(
    core: Arc<Core>,
    context: Context,
    request: Restore,
    body: Bytes,
    answer: Answer,
) {
    let bytes = body.len();
    let checked = check(&core, &context, &request.change).and_then(|(key, covered, quorum)| {
        let state = request.state(covered.context, body).map_err(|error| error.to_string());
        let state = state.and_then(|state| check_restored(&state).map(|()| state));
        let invalid = |reason| {
            let message = format!("no key can hold these versions ({reason}): export it again");
            failure(&context.view, FailureCode::Invalid, message)
        };
        let mut state = state.map_err(invalid)?;
        if context.view.buckets.has_lives(&request.change.bucket) {
            state = with_life(state, request.change.id);
        }
        Ok(((key, quorum), Edit::Restore(state)))
    });
    match checked {
        Ok((to, edit)) => write(&core, context, to, (request.change.id, edit, bytes), answer).await,
        Err(failure) => answer.failed(&failure),
    }
}

/// Begins a life for the restored values. The time of the id is not below the floor.
fn with_life(state: State, id: ChangeId) -> State {
    let (mut context, mut versions) = Siblings::from(state).into_parts();
    let mut lives = Lives::of(&context);
    lives.begun = lives.present().max(id.time_ms());
    lives.add_to(&mut context);
    let values = versions.iter_mut().filter(|(_, it)| !it.tombstone && !it.is_element());
    values.for_each(|(_, version)| version.set_life(lives.begun));
    Siblings::from_parts(context, versions).into()
}

/// Checks the limits that hold for every version in every bucket.
fn check_restored(state: &State) -> Result<(), String> {
    for version in state.siblings().values() {
        let own = version.meta.iter().filter(|(name, _)| !name.starts_with(RESERVED_META_PREFIX));
        let meta_bytes: usize = own.map(|(name, text)| name.len() + text.len()).sum();
        let field_bytes = Element::of(version).map_or(1, |element| element.field.len());
        for (what, bytes, allowed) in [
            ("a value", version.value.len(), 0..=VALUE_BYTES_MAX as usize),
            (
                "the metadata of a value",
                meta_bytes + version.content_type.len(),
                0..=META_BYTES_MAX,
            ),
            ("the name of a field", field_bytes, 1..=FIELD_BYTES_MAX),
        ] {
            if !allowed.contains(&bytes) {
                return Err(format!("{what} has {bytes} bytes"));
            }
        }
    }
    Ok(())
}

/// Writes and replicates a change of about `bytes` that has passed all checks.
async fn write(
    core: &Core,
    mut context: Context,
    (key, quorum): (Key, BucketProperties),
    (id, edit, bytes): (ChangeId, Edit, usize),
    answer: Answer,
) {
    context.is_once = edit.is_once();
    if context.is_once
        && let Err(failure) = once::check_partners(core, &context, &key, &quorum).await
    {
        return answer.failed(&failure);
    }
    let write_queue = context.write_queue.clone();
    let Some(permit) = write_queue.enter(bytes, context.deadline).await else {
        return answer.failed(&overloaded(core, &context));
    };
    let (has_read, counts) = match &edit {
        // A lifetime concerns all elements, also those that this node has missed.
        Edit::Map(MapEdit { expiry, counts, .. }) => {
            (matches!(expiry, MapExpiry::Sliding(_) | MapExpiry::Window(_)), *counts)
        }
        Edit::Restore(_) => (false, false),
    };
    // Taken before the read: an element that expires meanwhile may be prolonged meanwhile.
    let now = core.now();
    let mut has_majority = false;
    if has_read {
        match try_catch_up(core, &mut context, &key, &quorum).await {
            Ok(read) => has_majority = read,
            Err(failure) => return answer.failed(&failure),
        }
    }
    let (conflict, now) = (quorum.conflict, now.or_else(|| core.now()));
    let may_be_touched = context.view.features.is_enabled(Feature::Counters);
    let new = ToWrite::Change(ChangeToWrite { id, edit, conflict, now, has_read, may_be_touched });
    let new = if has_read { new.after_read(has_majority) } else { new };
    let place = context.place(core.cluster.me.id);
    let durability = local_durability(&quorum);
    let write = Write { key, place, new, durability, quorum, applied_before: false };
    let reply = |put: PutReply, counted: Counted| match counts {
        true => Frame::new(&EditMapReply::new(put, counted.quantities), Bytes::new()),
        false => Frame::new(&put, Bytes::new()),
    };
    write_and_replicate(core, context, write, answer, permit, reply).await;
}

/// A time that the id of a change may have. A wrong one causes refusals, and no wrong map.
///
/// A node that does not know the time names its own, as it would for the timestamp of a put.
pub(super) fn clock(core: &Core, partition: u32) -> FullClockReply {
    let after = |floor_ms: u64| floor_ms + CLOCK_ERROR_MS_MAX / 2;
    let marks = &core.replica.marks;
    let now = core.now();
    let now_ms = now.map_or_else(|| core.env.wall_ms(), |now| now.earliest_ms);
    let mut reply = FullClockReply::new(now_ms.max(after(marks.promised(partition).floor_ms())));
    if let Some(now) = now {
        reply.passed_ms = Some(now.earliest_ms);
        reply.agreed_ms = reply.passed_ms.filter(|_| now.is_agreed());
        reply.is_for_all = after(marks.latest_floor_ms()) <= now.earliest_ms;
    }
    reply
}

fn check(
    core: &Core,
    context: &Context,
    request: &ChangeMap,
) -> Result<(Key, ContextToken, BucketProperties), Failure> {
    let refuse = |code, message: String| Err(failure(&context.view, code, message));
    // The limits of the bucket stop neither a removal nor a restore, which has no elements here.
    let is_limited = !request.elements.is_empty();
    let key = writable_key(context, &request.bucket, &request.key, is_limited)?;
    if request.elements.len() > ELEMENTS_MAX {
        let count = request.elements.len();
        let message = format!("the change adds {count} elements, but a map holds {ELEMENTS_MAX}");
        return refuse(FailureCode::TooLarge, message);
    }
    let mut lengths = request.elements.iter().map(|element| element.field.len());
    if let Some(bytes) = lengths.find(|bytes| !(1..=FIELD_BYTES_MAX).contains(bytes)) {
        let message = format!(
            "a field or member has a name of {bytes} bytes: give it 1 to {FIELD_BYTES_MAX} bytes"
        );
        return refuse(FailureCode::Invalid, message);
    }
    // No round could forget such an id before its time.
    let floor_ms = core.replica.marks.promised(key.partition.0).floor_ms();
    if let Some(good_ms) =
        core.now().map(|now| now.latest_ms.max(floor_ms + CLOCK_ERROR_MS_MAX / 2))
        && request.id.time_ms() > good_ms.saturating_add(CLOCK_ERROR_MS_MAX)
    {
        let message = format!(
            "the id of the change has the time {} ms since 1970, but the cluster has {good_ms}: correct the clock that made the id",
            request.id.time_ms()
        );
        return refuse(FailureCode::ChangeTime, message);
    }
    let covered = ContextToken::decode_for(&request.covered, key.position)
        .map_err(|error| failure(&context.view, FailureCode::Context, error.to_string()))?;
    let quorum = write_quorum(core, context, &key, (request.w, request.dw, request.pw))?;
    Ok((key, covered, quorum))
}
