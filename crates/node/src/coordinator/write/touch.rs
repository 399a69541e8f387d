//! Turns the message of a touch into an operation.

use dynkv_proto::{AttemptTimes, Failure, FailureCode, Lifetime, Touch};
use dynkv_state::Operation;

use crate::{
    coordinator::{
        request::{Context, checked_key, effective_properties, failure},
        write::{
            check::{Write, expiry, write_quorum},
            reply::Reply,
        },
    },
    core::Core,
};

/// Also sets the read quorums of the request in `context`.
pub(crate) fn touch(
    core: &Core,
    context: &mut Context,
    Touch { get, lifetime, w, deadline_ms, .. }: &Touch,
) -> Result<Write, Failure> {
    let key = checked_key(context, get.bucket.clone(), get.key.0.clone())?;
    let Some(until_ms) = expiry(core, context, &get.bucket, *lifetime)? else {
        let message = match lifetime {
            Lifetime::OfBucket => {
                format!("bucket '{}' has no ttl: give the touch a ttl of its own", get.bucket)
            }
            _ => "a touch cannot take an expiry away: put the value again with the ttl none".into(),
        };
        return Err(failure(&context.view, FailureCode::Invalid, message));
    };
    context.properties = effective_properties(context, |it| {
        it.r = get.r.unwrap_or(it.r);
        it.pr = get.pr.unwrap_or(it.pr.min(it.r));
    })?;
    // Its reply is that of a get.
    context.demand.is_before_write = false;
    let quorum = write_quorum(core, context, &key, (*w, None, None))?;
    let mut write = Write::new(context, key, quorum, Operation::Touch(until_ms), 0);
    write.new.facts.is_default = *lifetime == Lifetime::OfBucket;
    let times = deadline_ms.map(|ms| AttemptTimes::new(ms, Some(ms)));
    Ok(Write { reply: Reply::Values, times, ..write })
}
