//! Coordinates a get: reads this node's copy and those of other replicas, merges and repairs them.
//!
//! If the home replicas cannot meet the quorum, fallbacks answer with their hints. They count as
//! replicas but not as home replicas, and read repair leaves them out.

use std::sync::Arc;

use dynkv_proto::{BucketProperties, Content, Get};
use dynkv_replica::record::{Key, shown};

use crate::{
    coordinator::{
        answer::Answer,
        queue::{allows_long_values, stored_bytes},
        quorum::Need,
        read::{Missed, Read},
        request::{
            Context, checked_key, cluster_time, effective_properties, wait_for_next_members,
        },
    },
    core::Core,
};

pub(crate) async fn get(core: Arc<Core>, mut context: Context, request: Get, answer: Answer) {
    context.note_coordination(core.cluster.me.id);
    let key = match checked_key(&context, request.bucket, request.key.0) {
        Ok(key) => key,
        Err(failure) => return answer.failed(&failure),
    };
    let properties = effective_properties(&context, |properties| {
        properties.r = request.r.unwrap_or(properties.r);
        properties.pr = request.pr.unwrap_or(properties.pr.min(properties.r));
    });
    let properties = match properties {
        Ok(properties) => properties,
        Err(failure) => return answer.failed(&failure),
    };
    let need = read_quorum(&properties);
    let bytes = if allows_long_values(&context) {
        Box::pin(stored_bytes(&core, &context, &key)).await
    } else {
        0
    };
    loop {
        let mut read = match Read::of_get(&core, &context, &key, need, bytes).await {
            Ok(read) => read,
            Err(failure) => return answer.failed(&failure),
        };
        match read.until_met().await {
            Ok(()) => {
                read.note_outcome();
                answer_with(&core, &context, &key, &read, answer);
                return read.repair().await;
            }
            Err(Missed::Failed(failure)) => return answer.failed(&failure),
            Err(Missed::Sealed(sealed)) => {
                drop(read);
                // Boxed, so that the task of a plain get stays small.
                Box::pin(wait_for_next_members(&core, &mut context, key.partition, sealed)).await;
            }
        }
    }
}

/// A read needs `r` replicas, `pr` of them home replicas.
pub(crate) fn read_quorum(properties: &BucketProperties) -> Need {
    Need { replicas: properties.r, durable: 0, homes: properties.pr }
}

fn answer_with(core: &Core, context: &Context, key: &Key, read: &Read<'_>, answer: Answer) {
    let state = &read.merged.state;
    let now_ms = match state.has_expiry().then(|| cluster_time(core, &context.view)).transpose() {
        Ok(now) => now.map_or(0, |now| now.earliest_ms),
        Err(failure) => return answer.failed(&failure),
    };
    let (mut reply, body) = shown(state, key.position, now_ms, read.fastest, context.view.digest);
    // The elements of a map are no conflict that a client should merge.
    let siblings =
        state.visible_at(now_ms).filter(|(dot, it)| it.content(dot) == Content::Value).count();
    core.metrics.siblings_read.observe(siblings as f64);
    core.unusual_keys.note_siblings(&key.bucket, &key.key, siblings);
    reply.replicas = read.decisions.quorum().got().replicas;
    reply.homes = read.homes_to_report();
    reply.coordinator = context.forwarded.then_some(core.cluster.me.id);
    reply.trace = context.trace.steps();
    answer.done(&reply, body);
}
