//! Conditional writes: one replica of a key, its leader, decides them one after the other.
//!
//! The leader is the first home replica that is up. It merges the copies of a read quorum into its
//! own, and checks the condition in the transaction that writes. There is no consensus: nodes that
//! disagree about the leader can let one writer each pass. `docs/protocols/conditions.md` has more.

use std::time::Duration;

use dynkv_net::Class;
use dynkv_proto::{Failure, FailureCode, Frame};
use dynkv_ring::NodeId;

use crate::{
    coordinator::request::Context,
    core::Core,
    peers::PeerError,
    planted::{self, Bug},
};

/// How often a node that waits for the leader looks whether it is still up.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// The reachable home replicas that lead before this node, in their order.
pub(super) fn ahead_of_me(core: &Core, context: &Context) -> impl Iterator<Item = NodeId> {
    let homes = context.members.homes.iter().copied();
    homes
        .take_while(|home| *home != core.cluster.me.id)
        .filter(|home| core.peers.is_reachable(*home))
}

/// Whether no other home replica leads before this node.
pub(super) fn leads(core: &Core, context: &Context) -> bool {
    planted::is(Bug::ConditionAtAnyReplica) || ahead_of_me(core, context).next().is_none()
}

/// Forwards a write to the leader, and waits until it answers or counts as down. A short silence is
/// not enough: the leader may be deciding other writes.
pub(super) async fn ask_leader(
    core: &Core,
    leader: NodeId,
    frame: Frame,
    timeout: Duration,
) -> Result<Frame, PeerError> {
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
