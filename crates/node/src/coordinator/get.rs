//! Coordinates a get: reads this node's copy and those of other replicas, merges and repairs them.
//!
//! If the home replicas cannot meet the quorum, fallbacks answer with their hints. They count as
//! replicas but not as home replicas, and read repair leaves them out.

use std::sync::Arc;

use bytes::BytesMut;
use dynkv_proto::{
    Actor, BucketProperties, ContextToken, FullGetReply, Get, Version, VersionHeader,
};
use dynkv_vclock::Dot;

use crate::{
    coordinator::{
        answer::Answer,
        quorum::Need,
        read::{Missed, Read},
        request::{
            Context, checked_key, cluster_time, effective_properties, wait_for_next_members,
        },
    },
    core::Core,
    planted::{self, Bug},
    record::Key,
};

pub(super) async fn get(core: Arc<Core>, mut context: Context, request: Get, answer: Answer) {
    context.note_coordination(core.cluster.me.id);
    let view = &context.view;
    let key = match checked_key(view, &request.bucket, &request.key) {
        Ok(key) => key,
        Err(failure) => return answer.failed(&failure),
    };
    let homes = context.members.homes.len();
    let properties = effective_properties(&context, homes, |properties| {
        properties.r = request.r.unwrap_or(properties.r);
        properties.pr = request.pr.unwrap_or(properties.pr.min(properties.r));
    });
    let properties = match properties {
        Ok(properties) => properties,
        Err(failure) => return answer.failed(&failure),
    };
    let need = read_quorum(&properties);
    let read = loop {
        let mut read = Read::new(&core, &context, &key, need);
        match read.until_met().await {
            Ok(()) => break read,
            Err(Missed::Failed(failure)) => return answer.failed(&failure),
            Err(Missed::Sealed(sealed)) => {
                drop(read);
                wait_for_next_members(&core, &mut context, key.partition, sealed).await;
            }
        }
    };
    read.note_outcome();
    answer_with(&core, &context, &key, &read, answer);
    read.repair().await;
}

/// A read needs `r` replicas, `pr` of them home replicas.
pub(super) fn read_quorum(properties: &BucketProperties) -> Need {
    let less = u8::from(planted::is(Bug::ReadOneFewer));
    Need {
        replicas: properties.r.saturating_sub(less),
        durable: 0,
        homes: properties.pr.saturating_sub(less),
    }
}

fn answer_with(core: &Core, context: &Context, key: &Key, read: &Read<'_>, answer: Answer) {
    let state = &read.merged.state;
    let now_ms = match state.has_expiry().then(|| cluster_time(core, &context.view)).transpose() {
        Ok(now) => now.filter(|_| !planted::is(Bug::ExpiredShown)).map_or(0, |now| now.earliest_ms),
        Err(failure) => return answer.failed(&failure),
    };
    let visible: Vec<_> = state.visible_at(now_ms).collect();
    let body = match &visible[..] {
        [(_, only)] => only.value.clone(),
        several => {
            let mut body = BytesMut::with_capacity(
                several.iter().map(|(_, version)| version.value.len()).sum(),
            );
            several.iter().for_each(|(_, version)| body.extend_from_slice(&version.value));
            body.freeze()
        }
    };
    core.metrics.siblings_read.observe(visible.len() as f64);
    core.unusual_keys.note_siblings(&key.bucket, &key.key, visible.len());
    let token =
        ContextToken::new(key.position, state.context().clone(), state.latest_time(), read.fastest);
    let got = read.quorum.got();
    let expiries = visible.iter().map(|(_, version)| version.expires_ms());
    // An older client would take the expiry for metadata, and could not put it back.
    let header = |(dot, version): &(&Dot<Actor>, &Version)| match version.expires_ms() {
        None => VersionHeader::new(dot, version),
        Some(_) => {
            let mut version = (*version).clone();
            version.set_expires_ms(None);
            VersionHeader::new(dot, &version)
        }
    };
    let has_tombstone = state.siblings().values().any(|version| version.tombstone);
    let reply = FullGetReply {
        concurrent_delete: has_tombstone
            && visible.iter().any(|(_, version)| !version.is_element()),
        expiry: (now_ms > 0).then(|| (now_ms, expiries.collect())),
        context: token.encode().into(),
        versions: visible.iter().map(header).collect(),
        replicas: got.replicas,
        homes: got.homes,
        view: context.view.digest,
        coordinator: context.forwarded.then_some(core.cluster.me.id),
        trace: context.trace.steps(),
    };
    answer.done(&reply, body);
}
