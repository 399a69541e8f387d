//! Which node leads a conditional write (`docs/protocols/conditions.md`).
//!
//! With the feature `resilience`, any home replica [leads](super::lead) under promises. Without it,
//! only the first home replica that is up leads, and nodes that disagree about it can let one
//! writer each pass.

use std::time::Duration;

use dynkv_net::Class;
use dynkv_proto::{Failure, FailureCode, Feature, Frame};
use dynkv_ring::NodeId;

use crate::{
    coordinator::request::Context,
    core::Core,
    peers::{Patience, PeerError},
    planted::{self, Bug},
};

/// How often a node that waits for the leader looks whether it is still up.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// Whether the replicas order conditional writes by their promises.
pub(super) fn has_promises(context: &Context) -> bool {
    let bugs = [Bug::ConditionAtAnyReplica, Bug::ConditionWithoutRead, Bug::FullLeaderKept];
    context.view.features.is_enabled(Feature::Resilience) && !bugs.into_iter().any(planted::is)
}

/// The reachable home replicas that lead before this node, in their order.
pub(super) fn ahead_of_me(core: &Core, context: &Context) -> Vec<NodeId> {
    let homes = context.members.homes.iter().copied();
    let ahead = homes.take_while(|home| *home != core.cluster.me.id);
    let mut ahead: Vec<NodeId> = ahead.filter(|home| core.peers.is_reachable(*home)).collect();
    if has_promises(context) {
        ahead.sort_by_key(|home| core.peers.is_failing(*home));
    }
    ahead
}

/// Whether this node leads if it is a home replica.
pub(super) fn leads(core: &Core, context: &Context) -> bool {
    has_promises(context)
        || planted::is(Bug::ConditionAtAnyReplica)
        || ahead_of_me(core, context).is_empty()
}

/// Whether the next home replica should lead after this refusal, which concerns only its sender.
pub(super) fn passes_over(context: &Context, refusal: &Failure) -> bool {
    use FailureCode::{Quorum, Stale, Storage, Timeout};
    has_promises(context)
        && refusal.outcome == dynkv_proto::Outcome::NotDone
        && matches!(refusal.code, Quorum | Stale | Storage | Timeout)
}

/// Forwards a write to a leader. Without promises, it waits until the leader answers or counts as
/// down. A short silence is not enough then: the leader may be deciding other writes.
pub(super) async fn ask_leader(
    core: &Core,
    context: &Context,
    leader: NodeId,
    frame: Frame,
) -> Result<Frame, PeerError> {
    let timeout = context.time_left();
    if has_promises(context) {
        let patience = Patience::WhileHeard;
        return core.peers.call_with(leader, Class::Foreground, frame, timeout, patience).await;
    }
    let mut call = Box::pin(core.peers.call(leader, Class::Foreground, frame, timeout));
    loop {
        match tokio::time::timeout(LOOK_PERIOD, &mut call).await {
            Ok(answered) => return answered,
            Err(_) if core.peers.is_reachable(leader) => {}
            Err(_) => {
                let message = format!("node {leader} went down while it had this write");
                return Err(PeerError::Refused(Failure::unknown(FailureCode::NoAnswer, message)));
            }
        }
    }
}
