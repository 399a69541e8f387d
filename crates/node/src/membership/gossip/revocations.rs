//! Fetches the revocations that a node has missed while it was down.
//!
//! Gossip brings them too, but a revoked client that connects first would be served meanwhile. So
//! clients wait until one other member has answered. A node that reaches none serves with the
//! revocations on its disk.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, View, ViewReply};
use dynkv_ring::History;
use tokio::time::{sleep, timeout};

use crate::{core::Core, membership::gossip::rounds::others};

/// How long clients wait for another member at most.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How often the node looks for a connected member.
const PERIOD: Duration = Duration::from_millis(5);

/// Makes clients wait from now on, until the returned future ends.
pub(crate) fn catch_up(core: Arc<Core>) -> impl Future<Output = ()> {
    let list = core.peers.revocations().clone();
    core.cluster.enforce(list.clone());
    let may_lag = !others(&core.cluster).is_empty();
    list.set_stale(may_lag);
    async move {
        if may_lag && let Ok(Some(history)) = timeout(WAIT_MAX, fetch(&core)).await {
            list.learn(&history);
            // A gateway has its own list, which it fills from the view that this node sends it.
            if let Err(error) = core.cluster.merge_history(&history).await {
                tracing::warn!(%error, "the history of another member was not stored");
            }
        }
        list.set_stale(false);
    }
}

/// The history of the first member that answers. `None` if it equals that of this node.
async fn fetch(core: &Core) -> Option<History> {
    loop {
        for id in others(&core.cluster).into_iter().map(|info| info.id) {
            // Connecting is left to the upkeep of connections, which must not be interrupted.
            if !core.peers.is_connected(id) {
                continue;
            }
            let frame = Frame::new(&View { view: core.cluster.view().digest }, Bytes::new());
            let asked = core.peers.request::<ViewReply>(id, Class::Background, frame, WAIT_MAX);
            if let Ok((reply, _)) = asked.await {
                let history = History::from_bytes(&reply.history?).ok();
                return history.filter(|it| core.cluster.take_removals(it, id));
            }
        }
        sleep(PERIOD).await;
    }
}
