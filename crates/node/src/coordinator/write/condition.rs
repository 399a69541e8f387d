//! Which node leads a conditional write or a turn (`docs/internals/protocols/conditions.md`).
//!
//! The first home replica that is up leads. That is only a preference: any home replica may
//! [lead](super::lead) under promises.

use std::time::Duration;

use dynkv_net::{Class, Liveness, probe};
use dynkv_proto::{Failure, FailureCode, Frame};
use dynkv_replica::put_ids::Attempt;
use dynkv_ring::NodeId;

use crate::{
    coordinator::request::{Context, Envelope},
    core::Core,
    peers::{Patience, PeerError},
};

/// The reachable home replicas that lead before this node, in their order.
pub(crate) fn ahead_of_me(core: &Core, context: &Context) -> Vec<NodeId> {
    let mut homes = context.members.homes.to_vec();
    context.near_first(&mut homes);
    let ahead = homes.into_iter().take_while(|home| *home != core.cluster.me.id);
    let mut ahead: Vec<NodeId> = ahead.filter(|home| core.peers.is_reachable(*home)).collect();
    ahead.sort_by_key(|home| core.peers.is_failing(*home));
    if context.members.homes.contains(&core.cluster.me.id) {
        ahead.retain(|home| !core.peers.is_failing(*home));
    }
    ahead
}

/// Whether this node leads `attempt` if it is a home replica. It leads all but first attempts,
/// because the client has come from the preferred leader.
pub(crate) fn leads(core: &Core, context: &Context, attempt: Attempt) -> bool {
    attempt.number > 0 || ahead_of_me(core, context).is_empty()
}

/// The node that has given the turn of a request, or to which this node leaves a new turn.
pub(crate) fn turn_leader(
    core: &Core,
    context: &Context,
    envelope: &Envelope<'_>,
) -> Option<NodeId> {
    if envelope.may_yield {
        leader_ahead(core, context)
    } else {
        context.demand.turn().map(|turn| turn.leader)
    }
}

/// The healthy node that gives the turns of the key at present, and comes before this one.
pub(super) fn leader_ahead(core: &Core, context: &Context) -> Option<NodeId> {
    let is_well = |node: &NodeId| core.peers.is_reachable(*node) && !core.peers.is_failing(*node);
    core.replica.promises.leader_ahead(context.position).filter(is_well)
}

/// Whether the next home replica should lead after this refusal, which concerns only its sender.
pub(crate) fn passes_over(refusal: &Failure) -> bool {
    use FailureCode::{Quorum, Stale, Storage, Timeout};
    refusal.outcome == dynkv_proto::Outcome::NotDone
        && matches!(refusal.code, Quorum | Stale | Storage | Timeout)
}

/// Forwards a conditional write to a leader that reacts.
pub(crate) async fn ask_leader(
    core: &Core,
    context: &Context,
    leader: NodeId,
    frame: Frame,
) -> Result<Frame, PeerError> {
    let timeout = context.time_left();
    // A leader that is already silent must not get the write, whose outcome would be unknown.
    let probed = core
        .peers
        .call_with(leader, Class::Foreground, probe(), timeout, Patience::Suspicious)
        .await;
    probed.map_err(|error| PeerError::Unreachable(error.to_string()))?;
    if !core.peers.settles(leader).await {
        return Err(PeerError::Unreachable("it hardly reacts".into()));
    }
    ask_while_heard(core, leader, frame, timeout).await
}

/// Forwards a request, and waits for its answer only while the leader reacts.
pub(crate) async fn ask_while_heard(
    core: &Core,
    leader: NodeId,
    frame: Frame,
    timeout: Duration,
) -> Result<Frame, PeerError> {
    let call =
        core.peers.call_with(leader, Class::Foreground, frame, timeout, Patience::WhileHeard);
    tokio::select! {
        biased;
        answered = call => answered,
        () = core.peers.until(leader, Liveness::Faltering) => Err(has_failed(leader)),
    }
}

fn has_failed(leader: NodeId) -> PeerError {
    let message = format!("node {leader} stopped answering while it had this write");
    PeerError::Refused(Failure::unknown(FailureCode::NoAnswer, message))
}
