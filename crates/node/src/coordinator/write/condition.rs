//! Which node leads a conditional write (`docs/internals/protocols/conditions.md`).
//!
//! The first home replica that is up leads. With the feature `resilience`, that is only a
//! preference: any home replica may [lead](super::lead) under promises. Without it, nodes that
//! disagree about the leader can let one writer each pass.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{Class, Liveness};
use dynkv_proto::{Clock, Failure, FailureCode, Feature, Frame};
use dynkv_ring::NodeId;

use crate::{
    coordinator::request::Context,
    core::Core,
    peers::{Patience, PeerError},
    replica::put_ids::Attempt,
};

/// How often a node that waits for the leader looks whether it is still up.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// Whether the replicas order conditional writes by their promises.
pub(crate) fn has_promises(context: &Context) -> bool {
    context.view.features.is_enabled(Feature::Resilience)
}

/// The reachable home replicas that lead before this node, in their order.
pub(crate) fn ahead_of_me(core: &Core, context: &Context) -> Vec<NodeId> {
    let mut homes = context.members.homes.to_vec();
    context.near_first(&mut homes);
    let ahead = homes.into_iter().take_while(|home| *home != core.cluster.me.id);
    let mut ahead: Vec<NodeId> = ahead.filter(|home| core.peers.is_reachable(*home)).collect();
    if has_promises(context) {
        ahead.sort_by_key(|home| core.peers.is_failing(*home));
        if context.members.homes.contains(&core.cluster.me.id) {
            ahead.retain(|home| !core.peers.is_failing(*home));
        }
    }
    ahead
}

/// Whether this node leads `attempt` if it is a home replica. With promises it leads all but first
/// attempts, because the client has come from the preferred leader.
pub(crate) fn leads(core: &Core, context: &Context, attempt: Attempt) -> bool {
    has_promises(context) && attempt.number > 0 || ahead_of_me(core, context).is_empty()
}

/// Whether the next home replica should lead after this refusal, which concerns only its sender.
pub(crate) fn passes_over(context: &Context, refusal: &Failure) -> bool {
    use FailureCode::{Quorum, Stale, Storage, Timeout};
    has_promises(context)
        && refusal.outcome == dynkv_proto::Outcome::NotDone
        && matches!(refusal.code, Quorum | Stale | Storage | Timeout)
}

/// Forwards a write to a leader. Without promises, it waits until the leader answers or counts as
/// down. A short silence is not enough then: the leader may be deciding other writes.
pub(crate) async fn ask_leader(
    core: &Core,
    context: &Context,
    leader: NodeId,
    frame: Frame,
) -> Result<Frame, PeerError> {
    let timeout = context.time_left();
    if has_promises(context) {
        // A leader that is already silent must not get the write, whose outcome would be unknown.
        let (probe, patience) =
            (Frame::new(&Clock { partition: 0 }, Bytes::new()), Patience::Suspicious);
        let probed =
            core.peers.call_with(leader, Class::Foreground, probe, timeout, patience).await;
        probed.map_err(|error| PeerError::Unreachable(error.to_string()))?;
        if !core.peers.settles(leader).await {
            return Err(PeerError::Unreachable("it hardly reacts".into()));
        }
        let call =
            core.peers.call_with(leader, Class::Foreground, frame, timeout, Patience::WhileHeard);
        return tokio::select! {
            biased;
            answered = call => answered,
            () = core.peers.until(leader, Liveness::Faltering) => Err(has_failed(leader)),
        };
    }
    let mut call = Box::pin(core.peers.call(leader, Class::Foreground, frame, timeout));
    loop {
        match tokio::time::timeout(LOOK_PERIOD, &mut call).await {
            Ok(answered) => return answered,
            Err(_) if core.peers.is_reachable(leader) => {}
            Err(_) => return Err(has_failed(leader)),
        }
    }
}

fn has_failed(leader: NodeId) -> PeerError {
    let message = format!("node {leader} stopped answering while it had this write");
    PeerError::Refused(Failure::unknown(FailureCode::NoAnswer, message))
}
