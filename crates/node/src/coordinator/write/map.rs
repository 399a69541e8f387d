//! Turns the messages of changes and restores into operations.
//!
//! Their coordinator never asks about earlier attempts: with an id, all attempts write the same
//! versions, and without one, there is a single attempt.

use bytes::Bytes;
use dynkv_proto::{
    BucketProperties, ChangeMap, ClockReply, ContextToken, ELEMENTS_MAX, EditMap, Element,
    FIELD_BYTES_MAX, Failure, FailureCode, Level, Lifetime, Replaced, Restore, State,
    VALUE_BYTES_MAX,
};
use dynkv_replica::{env::CLOCK_ERROR_MS_MAX, record::Key};
use dynkv_state::{Change, MapExpiry, Operation};

use crate::{
    coordinator::{
        request::{Context, failure},
        write::{
            check::{META_BYTES_MAX, Write, expiry, writable_key, write_quorum},
            reply::Reply,
        },
    },
    core::Core,
};

/// Deadlines can count from the earlier bound of the time if the later bound is this close.
const AGREED_WITHIN_MS: u64 = 250;

pub(crate) fn change(
    core: &Core,
    context: &Context,
    request: EditMap,
    body: &[u8],
) -> Result<Write, Failure> {
    let (key, token, quorum) = check(core, context, &request.change)?;
    let has_safety = context.view.features.level() >= Level::SAFETY;
    let mut change = Change::new(request.change.id, request.delivery);
    change.spares_unread = request.spares_unread || has_safety && request.is_rewrite;
    let replaced = (!body.is_empty()).then(|| Replaced::decode(body)).transpose();
    change.replaced = replaced
        .map_err(|error| failure(&context.view, FailureCode::Invalid, error.to_string()))?;
    change.expiry = map_expiry(core, context, &request)?;
    change.expected_tag = request.expected_tag;
    change.is_ordered = request.is_ordered;
    change.is_rewrite = request.is_rewrite;
    change.unread = request.unread;
    change.late_from_ms = request.late_from_ms;
    let is_default = request.is_default || request.lifetime == Lifetime::OfBucket;
    (change.seen, change.elements) = (token.context, request.change.elements);
    let values = change.elements.iter().filter_map(|element| element.value.as_ref());
    let bytes = request.change.covered.len() + values.map(|value| value.len()).sum::<usize>();
    let mut write = Write::new(context, key, quorum, Operation::Change(change), bytes);
    write.new.facts.is_default = is_default;
    write.new.facts.one_life |= request.has_life;
    Ok(Write { reply: Reply::Quantities, ..write })
}

/// What the change and its bucket say about the lifetime of the map.
fn map_expiry(core: &Core, context: &Context, request: &EditMap) -> Result<MapExpiry, Failure> {
    let EditMap { change, lifetime, is_window, .. } = request;
    let (view, bucket, is_removal) = (&context.view, &change.bucket, change.elements.is_empty());
    let invalid = |message: String| Err(failure(view, FailureCode::Invalid, message));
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

/// The change that writes back an exported key.
pub(crate) fn restore(
    core: &Core,
    context: &Context,
    request: &Restore,
    body: Bytes,
) -> Result<Write, Failure> {
    let (bytes, (key, token, quorum)) = (body.len(), check(core, context, &request.change)?);
    let invalid = |reason| {
        let message = format!("no key can hold these versions ({reason}): export it again");
        failure(&context.view, FailureCode::Invalid, message)
    };
    let state = request.state(token.context, body).map_err(|error| invalid(error.to_string()))?;
    check_restored(&state).map_err(invalid)?;
    let operation = Operation::Restore(request.change.id, state);
    let mut write = Write::new(context, key, quorum, operation, bytes);
    write.new.facts.is_default = request.is_default;
    Ok(write)
}

/// Checks the limits that hold for every version in every bucket.
fn check_restored(state: &State) -> Result<(), String> {
    for version in state.siblings().values() {
        let meta_bytes: usize =
            version.user_meta().map(|(name, text)| name.len() + text.len()).sum();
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

/// A time that the id of a change may have. A wrong one causes refusals, and no wrong map.
///
/// A node that does not know the time names its own, as it would for the timestamp of a put.
pub(crate) fn clock(core: &Core, partition: u32) -> ClockReply {
    let after = |floor_ms: u64| floor_ms + CLOCK_ERROR_MS_MAX / 2;
    let table = &core.partitions;
    let now = core.now();
    let now_ms = now.map_or_else(|| core.env.wall_ms(), |now| now.earliest_ms);
    let mut reply = ClockReply::new(now_ms.max(after(table.promised(partition).floor_ms())));
    if let Some(now) = now {
        reply.passed_ms = Some(now.earliest_ms);
        reply.agreed_ms =
            reply.passed_ms.filter(|ms| now.latest_ms.saturating_sub(*ms) <= AGREED_WITHIN_MS);
        reply.is_for_all = after(table.latest_floor_ms()) <= now.earliest_ms;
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
    let floor_ms = core.partitions.promised(key.partition.0).floor_ms();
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
