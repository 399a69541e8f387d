//! Finds out whether an earlier attempt of a retried put was applied.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Failure, FailureCode, Frame, PutId, PutLookup, PutLookupReply, PutOutcome};
use dynkv_ring::NodeId;
use dynkv_vclock::Dot;
use futures_util::{StreamExt, stream::FuturesUnordered};

use crate::{
    coordinator::request::{Context, failure},
    core::Core,
    peers::{Patience, PeerError},
    record::{Incoming, Key, Place},
    replica::{MapError, Replica, WriteError, hints::HintError, put_ids::Attempt},
    storage::{Durability, StorageError},
};

/// If a client names more nodes that it has tried, every member is asked.
const TRIED_MAX: usize = 64;

/// Looking up earlier attempts may take this fraction (one third) of the time left.
const LOOKUP_FRACTION: u32 = 3;

/// Asks all nodes that may have coordinated an earlier attempt whether it was applied: the home
/// replicas, and the nodes that the client has tried, which may have been fallbacks.
///
/// States that contain the put are merged here, so that the local write finds it. Returns whether
/// the client must expect a duplicate: the put was applied twice, or a node could not tell.
pub(super) async fn find_earlier_attempts(
    core: &Core,
    context: &Context,
    key: &Key,
    place: &Place,
    put_id: PutId,
    attempt: Attempt,
    tried: Option<&[NodeId]>,
) -> Result<bool, Failure> {
    let conflict = context.properties.conflict;
    // This node may have coordinated an earlier attempt as well. After a restart or a failed write
    // it does not know.
    let (own_key, own_place) = (key.clone(), place.clone());
    let begin = move |replica: &Replica| {
        replica.begin_retry(&own_key, &own_place, conflict, put_id, attempt)
    };
    let mine = match core.replica.read_without_delay(begin).await {
        Ok(seen) => seen,
        Err(superseded @ WriteError::Superseded) => {
            return Err(refusal(core, context, &superseded));
        }
        Err(_) => PutOutcome::Unknown,
    };
    let question = PutLookup {
        bucket: key.bucket.clone(),
        key: key.key.clone().into(),
        put_id,
        attempt: attempt.number,
        stamp: core.replica.stamp(key),
    };
    let frame = Frame::new(&question, Bytes::new());
    let timeout = context.time_left() / LOOKUP_FRACTION;
    let mut answers: FuturesUnordered<_> = coordinators(context, tried)
        .into_iter()
        .filter(|id| *id != core.cluster.me.id)
        .map(|id| lookup(core, id, frame.clone(), timeout))
        .collect();
    let is_certain = |seen| matches!(seen, PutOutcome::Applied | PutOutcome::NotApplied);
    let mut certain = is_certain(mine);
    let mut dots = BTreeSet::new();
    tracing::debug!(outcome = ?mine, "what this node knows of earlier attempts");
    while let Some(answer) = answers.next().await {
        let outcome = answer.as_ref().map(|(reply, _)| (reply.outcome, reply.actor, reply.counter));
        tracing::debug!(?outcome, "what another node knows of earlier attempts");
        match answer {
            Ok((reply, state))
                if matches!(
                    reply.outcome,
                    PutOutcome::Applied | PutOutcome::AppliedPerhapsTwice
                ) =>
            {
                certain &= is_certain(reply.outcome);
                adopt(core, context, key, place, put_id, &reply, state).await?;
                dots.insert(Dot { actor: reply.actor, counter: reply.counter });
            }
            Ok((reply, _)) => certain &= is_certain(reply.outcome),
            Err(_) => certain = false,
        }
    }
    Ok(!certain || dots.len() > 1)
}

/// Asks one node. A client waits, so a node that is down or paused counts as unable to answer soon.
async fn lookup(
    core: &Core,
    node: NodeId,
    frame: Frame,
    timeout: Duration,
) -> Result<(PutLookupReply, Bytes), PeerError> {
    let patience = Patience::WhileAlive;
    let answer = core.peers.call_with(node, Class::Foreground, frame, timeout, patience).await?;
    Ok((answer.message()?, answer.body))
}

/// The nodes that may have coordinated earlier attempts: all members, if the client does not know
/// which ones it has tried.
fn coordinators(context: &Context, tried: Option<&[NodeId]>) -> BTreeSet<NodeId> {
    let homes = context.members.homes.iter().copied();
    match tried {
        Some(tried) if tried.len() <= TRIED_MAX => homes.chain(tried.iter().copied()).collect(),
        _ => context.view.membership.members().map(|state| state.member.id).collect(),
    }
}

/// Merges the state of a node that has applied the put.
async fn adopt(
    core: &Core,
    context: &Context,
    key: &Key,
    place: &Place,
    put_id: PutId,
    reply: &PutLookupReply,
    state: Bytes,
) -> Result<(), Failure> {
    let refuse = |message: String| failure(&context.view, FailureCode::Storage, message);
    let incoming =
        Incoming::verify(state, reply.stamp.1).map_err(|error| refuse(error.to_string()))?;
    merge_here(core, context, key, place, incoming)
        .await
        .map_err(|error| refuse(error.to_string()))?;
    core.replica.remember(vec![(put_id, Dot { actor: reply.actor, counter: reply.counter })]);
    Ok(())
}

/// Merges a state into the copy to which this node is about to write.
pub(super) async fn merge_here(
    core: &Core,
    context: &Context,
    key: &Key,
    place: &Place,
    incoming: Incoming,
) -> Result<(), HintError> {
    let conflict = context.properties.conflict;
    match place {
        Place::Home => {
            let merged = core.replica.merge(key, incoming, conflict, Durability::Memory).await;
            merged.map(drop).map_err(HintError::from)
        }
        Place::Fallback(homes) => {
            let target = homes.first().copied().unwrap_or(core.cluster.me.id);
            core.replica.merge_hint(key, target, incoming, conflict).await
        }
    }
}

/// The failure of a put that was certainly not done.
pub(super) fn refusal(core: &Core, context: &Context, error: &WriteError) -> Failure {
    let code = match error {
        WriteError::SiblingLimit { .. } | WriteError::SiblingBytes { .. } => {
            FailureCode::SiblingLimit
        }
        WriteError::ContextLimit { .. } => FailureCode::TooLarge,
        WriteError::IdReused | WriteError::IsMap | WriteError::Map(MapError::IsValue) => {
            FailureCode::Invalid
        }
        WriteError::Forgotten => FailureCode::Context,
        WriteError::Unread { .. } | WriteError::Map(MapError::NoTime) => FailureCode::Stale,
        WriteError::Condition { .. } => FailureCode::Condition,
        WriteError::Map(MapError::BelowFloor { .. }) => FailureCode::ChangeTime,
        WriteError::Map(MapError::Busy) => FailureCode::MapBusy,
        WriteError::Map(MapError::Overflow(_)) => FailureCode::Overflow,
        WriteError::Map(_) => FailureCode::MapFull,
        WriteError::Superseded => FailureCode::NoAnswer,
        WriteError::NotHeld { .. } => FailureCode::NotHome,
        WriteError::Counter
        | WriteError::Hint(_)
        | WriteError::Storage(StorageError::Busy { .. }) => FailureCode::Overloaded,
        WriteError::Storage(_) => FailureCode::Storage,
    };
    failure(&context.view, code, format!("node {}: {error}", core.cluster.me.id))
}
