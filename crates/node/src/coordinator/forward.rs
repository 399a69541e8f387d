//! Forwards a request to a home replica (paper, section 4.3), or coordinates it if none is
//! reachable.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{FailureCode, Frame, Hops, PutId};
use dynkv_ring::NodeId;

use crate::{
    coordinator::{
        answer::Answer,
        request::{Context, Coordinated, Envelope, failure, unknown, wait_for_next_members},
        write::{condition, retry::refusal},
    },
    core::Core,
    metrics::RequestOutcome,
    peers::{Patience, PeerError},
};

/// How often a request follows its partition to new home replicas.
const MOVES_MAX: usize = 4;

/// Tries the home replicas one by one.
///
/// A put is tried at the next one only if the previous one certainly did nothing. If it may have
/// been applied, only the client may repeat it, because it marks the repetition as a retry.
pub(super) async fn forward<R: Coordinated>(
    core: Arc<Core>,
    mut context: Context,
    mut request: R,
    body: Bytes,
    answer: Answer,
) {
    let envelope = request.envelope();
    let (conditional, is_write) = (envelope.conditional, envelope.is_write());
    let falls_back = envelope.key().is_some();
    let is_turn = envelope.is_turn;
    let Some(partition) = context.partition else {
        let message = "there is no such partition: refresh the view of the cluster".to_owned();
        return answer.failed(&failure(&context.view, FailureCode::Invalid, message));
    };
    *envelope.hops = Hops(1);
    let (me, mut errors, mut moves) = (core.cluster.me.id, Vec::new(), 0);
    let mut homes = in_order(&core, &context, &request.envelope());
    while let Some(home) = homes.pop_front() {
        *request.envelope().timeout_ms = context.time_left().as_millis() as u32;
        let frame = Frame::new(&request, body.clone());
        if let Some((put_id, attempt)) = conditional
            && let Err(superseded) = core.replica.forwards.begin(put_id, attempt, home)
        {
            return answer.failed(&refusal(&core, &context, &superseded.into()));
        }
        match ask(&core, &context, home, frame, conditional.map(|(id, _)| id), is_turn).await {
            Ok(frame) => return answer.end(RequestOutcome::Forwarded, frame),
            Err(PeerError::Refused(refusal))
                if refusal.code == FailureCode::NotHome && moves < MOVES_MAX =>
            {
                moves += 1;
                let before = context.members.epoch;
                wait_for_next_members(&core, &mut context, partition, vec![home]).await;
                if context.members.epoch != before {
                    homes = in_order(&core, &context, &request.envelope());
                }
                errors.push(format!("{home}: {refusal}"));
            }
            Err(PeerError::Refused(refusal))
                if conditional.is_some()
                    && (!homes.is_empty() || context.members.homes.contains(&me))
                    && condition::passes_over(&refusal) => {}
            Err(PeerError::Refused(refusal))
                if is_turn
                    && context.members.homes.contains(&me)
                    && (condition::passes_over(&refusal)
                        || refusal.code == FailureCode::NoAnswer) => {}
            Err(PeerError::Refused(refusal)) if refusal.code != FailureCode::NotServing => {
                return answer.failed(&refusal);
            }
            Err(error) if error.is_not_done() || !is_write => {
                errors.push(format!("{home}: {error}"));
            }
            Err(error) => {
                let message =
                    format!("node {home}, to which this was forwarded, gave no answer: {error}");
                return answer.failed(&unknown(&context.view, FailureCode::NoAnswer, message));
            }
        }
    }
    if falls_back && core.partitions.look(partition.0, |part| part.rules.keeps()) {
        // No home replica has begun, so this node may coordinate as a fallback: writes stay
        // possible.
        return request.run(core, context, body, answer).await;
    }
    errors.extend(falls_back.then(|| format!("{me} is none of the key's fallbacks")));
    let message =
        format!("no replica of this key can be reached ({}): see `dyn status`", errors.join("; "));
    answer.failed(&failure(&context.view, FailureCode::Quorum, message));
}

/// Sends the request to `home`. A conditional write has its id in `conditional`.
async fn ask(
    core: &Core,
    context: &Context,
    home: NodeId,
    mut frame: Frame,
    conditional: Option<PutId>,
    is_turn: bool,
) -> Result<Frame, PeerError> {
    context.trace.add(core.cluster.me.id, || format!("forwards the request to {home}"));
    if let Some(scope) = &context.demand.scope {
        frame = scope.wrap(frame);
    }
    if is_turn || context.demand.turn().is_some() {
        return condition::ask_while_heard(core, home, frame, context.time_left()).await;
    }
    let Some(put_id) = conditional else {
        let (left, patience) = (context.time_left(), Patience::WhileAlive);
        return core.peers.call_with(home, Class::Foreground, frame, left, patience).await;
    };
    let answered = condition::ask_leader(core, context, home, frame).await;
    if answered.as_ref().is_err_and(PeerError::is_not_done) {
        core.replica.forwards.undo(put_id, home);
    }
    answered
}

/// The home replicas to try. A read goes to the fastest one. A write goes to the leader, at which
/// other clients count in the same key.
///
/// If this node can coordinate the request itself, unreachable replicas are left out. Waiting for
/// them could take all the time that the request has.
fn in_order(core: &Core, context: &Context, envelope: &Envelope<'_>) -> VecDeque<NodeId> {
    if let Some(leader) = condition::turn_leader(core, context, envelope) {
        return [leader].into();
    }
    // A home replica that has not enrolled cannot lead, and has to ask those behind it, too.
    let cannot_lead = context.members.homes.contains(&core.cluster.me.id) && !context.is_kept(core);
    if envelope.conditional.is_some() && !cannot_lead {
        return condition::ahead_of_me(core, context).into();
    }
    let mut homes: Vec<NodeId> = (context.members.homes.iter().copied())
        .filter(|home| {
            *home != core.cluster.me.id
                && (envelope.key().is_none() || core.peers.is_reachable(*home))
        })
        .collect();
    if envelope.serves_write() {
        homes.sort_by_key(|home| core.peers.is_failing(*home));
    } else {
        core.peers.sort_by_latency(&mut homes);
    }
    context.near_first(&mut homes);
    homes.into()
}
