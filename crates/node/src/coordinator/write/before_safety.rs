//! Ends the ordered changes of the Redis port before its turns begin. The next release deletes this
//! file, together with `crates/redis/src/before_safety`.
//!
//! Invariant: a leader writes no ordered change between the read of a turn and its write. Both
//! would reply the same number.

use std::{sync::Arc, time::Duration};

use dynkv_net::slack::slack;
use dynkv_proto::{Failure, FailureCode, Level};
use dynkv_state::Operation;
use tokio::time::{Instant, sleep};

use crate::{
    coordinator::{
        answer::Answer,
        request::{Context, failure},
    },
    core::Core,
};

const PAUSE: Duration = Duration::from_millis(2);

/// By the latest history, because that of a request may be older.
fn has_safety(core: &Core) -> bool {
    core.cluster.view().features.level() >= Level::SAFETY
}

pub(super) fn is_ordered(operation: &Operation) -> bool {
    let Operation::Change(change) = operation else { return false };
    change.is_ordered || change.expected_tag.is_some() || change.unread.is_some()
}

/// Refuses an ordered change, or counts it until its `answer`.
pub(super) fn admit_ordered(
    core: &Core,
    context: &Context,
    answer: &mut Answer,
) -> Result<(), Failure> {
    // This comes first, so that a turn which finds the level also finds this change.
    let counted = context.queues.ordered.clone();
    if has_safety(core) {
        let message = "a cluster with the feature safety takes no ordered changes: \
            upgrade this gateway or client to dynkv 0.2";
        return Err(failure(&context.view, FailureCode::Invalid, message.into()));
    }
    answer.ordered = Some(counted);
    Ok(())
}

/// Waits until this node can write no further ordered change. After `patience` it counts as failed,
/// and the next replica leads.
pub(super) async fn until_ordered_changes_end(
    core: &Core,
    context: &Context,
    patience: Duration,
) -> Result<(), Failure> {
    let until = Instant::now() + patience + slack();
    while !has_safety(core) || Arc::strong_count(&context.queues.ordered) > 1 {
        if Instant::now() >= until {
            let me = core.cluster.me.id;
            let message = format!("node {me} is still enabling the feature safety: try again");
            return Err(failure(&context.view, FailureCode::Stale, message));
        }
        sleep(PAUSE).await;
    }
    Ok(())
}
