//! Turns the message of a put or a delete into an operation.

use bytes::Bytes;
use dynkv_proto::{
    BucketProperties, ContextToken, Failure, FailureCode, Level, Lifetime, Put, PutWith,
    RESERVED_META_PREFIX, Version, value_hash,
};
use dynkv_replica::{put_ids::Attempt, record::Key};
use dynkv_state::{Operation, Repetition};

use crate::{
    coordinator::{
        request::{Context, failure},
        write::check::{META_BYTES_MAX, Write, expiry, writable_key, write_quorum},
    },
    core::Core,
};

pub(crate) fn put(
    core: &Core,
    context: &Context,
    request: PutWith,
    value: Bytes,
) -> Result<Write, Failure> {
    let (key, token, quorum) = check(core, context, &request, &value)?;
    let (attempt, bytes) = (attempt_of(&request.put), value.len());
    let Put { put_id, tombstone, content_type, meta, hash, tried, .. } = request.put;
    let lifetime = if tombstone { Lifetime::Unlimited } else { request.lifetime };
    let mut version =
        Version { time: token.time, put_id, tombstone, content_type, meta, value, hash };
    version.set_expires_ms(expiry(core, context, &key.bucket, lifetime)?);
    let mut put = dynkv_state::Put::new(version, token.context);
    put.if_tag = request.if_tag;
    put.is_take = request.is_take;
    put.is_blind = request.put.context.is_empty() && put.if_tag.is_none();
    put.keeps_touches = matches!(lifetime, Lifetime::KeptMs(_));
    if !attempt.is_first && context.view.features.level() >= Level::SAFETY {
        // Only the call that has made the earlier attempts knows their nodes.
        let is_same_call = tried.is_some();
        put.repetition =
            Some(if is_same_call { Repetition::SameContext } else { Repetition::Resumed });
    }
    let mut write = Write::new(context, key, quorum, Operation::Put(put), bytes);
    if request.has_life {
        write.new.facts.ask_for_life();
    }
    (write.new.attempt, write.new.seen_time) = (attempt, token.time);
    (write.times, write.tried) = (request.times, tried);
    Ok(write)
}

pub(crate) fn attempt_of(request: &Put) -> Attempt {
    Attempt { number: request.attempt, is_first: !request.retry }
}

/// Checks all that can be checked before anything is written.
fn check(
    core: &Core,
    context: &Context,
    PutWith { put: request, if_tag, .. }: &PutWith,
    value: &Bytes,
) -> Result<(Key, ContextToken, BucketProperties), Failure> {
    let view = &context.view;
    let key = writable_key(context, &request.bucket, &request.key, !request.tombstone)?;
    let properties = &context.properties;
    let too_large = |what: &str, bytes: usize, limit: usize, hint: &str| {
        let message = format!(
            "the {what} has {bytes} bytes, the limit of bucket '{}' is {limit}: {hint}",
            request.bucket
        );
        Err(failure(view, FailureCode::TooLarge, message))
    };
    let value_max = properties.value_bytes_max as usize;
    if value.len() > value_max {
        return too_large(
            "value",
            value.len(),
            value_max,
            "split it, or raise value_bytes_max with `dyn bucket set`",
        );
    }
    let meta = request.content_type.len()
        + request.meta.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    if meta > META_BYTES_MAX {
        return too_large("metadata", meta, META_BYTES_MAX, "shorten it, or put it into the value");
    }
    if request.meta.keys().any(|name| name.starts_with(RESERVED_META_PREFIX)) {
        let message = "names of metadata that begin with a zero byte are reserved: rename it";
        return Err(failure(view, FailureCode::Invalid, message.into()));
    }
    if request.tombstone && !value.is_empty() {
        return Err(failure(view, FailureCode::Invalid, "a delete carries no value".into()));
    }
    if value_hash(value) != request.hash {
        return Err(failure(
            view,
            FailureCode::Invalid,
            "the value does not match its hash, it was damaged in transit: put it again".into(),
        ));
    }
    if properties.require_context && request.context.is_empty() && if_tag.is_none() {
        let message = format!(
            "bucket '{}' requires a context, so that no client writes without having read: get the key, and put with its context",
            request.bucket
        );
        return Err(failure(view, FailureCode::Context, message));
    }
    let token = ContextToken::decode_for(&request.context, key.position)
        .map_err(|error| failure(view, FailureCode::Context, error.to_string()))?;
    let properties = write_quorum(core, context, &key, (request.w, request.dw, request.pw))?;
    Ok((key, token, properties))
}
