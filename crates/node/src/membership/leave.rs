//! Lets this node leave its cluster, once the other members have all of its data.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Digest, Frame, View as ViewRequest, ViewReply};
use dynkv_ring::{Change, History, Membership, NodeId, Status};
use dynkv_store::write_durably;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::{cluster::View, core::Core, membership::service::MembershipChanges};

const PERIOD: Duration = Duration::from_secs(1);

/// How long a departed node waits until the other members know of its departure.
const DEPARTURE_KNOWN_MAX: Duration = Duration::from_secs(15);

/// How often a departed node asks whether they know it.
const ASK_PERIOD: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

impl MembershipChanges {
    /// Leaves the cluster when this node is told to and has no data left. Runs until then, or until
    /// the node stops.
    pub(crate) async fn leave_when_empty(self: Arc<Self>) {
        let core = &self.core;
        let mut cluster = core.cluster.subscribe();
        loop {
            let view = core.cluster.view();
            if is_leaving(core, &view) {
                core.replica.hints.close();
                if may_leave(core, &view).await {
                    match self.commit(&[Change::Left(core.cluster.me.id)], |_| Ok(())).await {
                        Ok(_) => return tracing::info!("this node has left the cluster"),
                        Err(error) => {
                            tracing::warn!(%error, "this node could not record that it has left");
                        }
                    }
                }
            }
            drop(timeout(PERIOD, cluster.changed()).await);
        }
    }

    /// Waits until all reachable members know that this node has departed, at least one. Otherwise
    /// the departure could be lost with this node's disk.
    pub(crate) async fn departure_known(&self) {
        let core = &self.core;
        let until = Instant::now() + DEPARTURE_KNOWN_MAX;
        loop {
            let view = core.cluster.view();
            let members = view.membership.members().map(|state| state.member.id);
            let reachable: Vec<NodeId> =
                members.filter(|other| core.peers.is_reachable(*other)).collect();
            let known = join_all(reachable.iter().map(|other| knows(core, *other))).await;
            if !known.is_empty() && known.iter().all(|known| *known)
                || view.membership.members().len() == 0
            {
                return;
            }
            if Instant::now() >= until {
                return tracing::warn!("some members may not know that this node has departed");
            }
            self.gossip.exchange_with_all();
            sleep(ASK_PERIOD).await;
        }
    }
}

fn is_leaving(core: &Core, view: &View) -> bool {
    view.membership.member(&core.cluster.me.id).is_some_and(|state| state.status == Status::Leaving)
}

/// Whether this node has no partition and no hint left. It does not get new ones then.
async fn may_leave(core: &Core, view: &View) -> bool {
    // Waits for hints that were being written when new ones were first refused.
    if write_durably(&*core.replica.storage, Vec::new()).await.is_err() {
        return false;
    }
    let me = core.cluster.me.id;
    let is_free = |partition: dynkv_ring::PartitionId| {
        core.partitions.look(partition.0, |it| !it.rules.holds() && !it.members.homes.contains(&me))
    };
    core.replica.hints.targets().is_some_and(|targets| targets.is_empty())
        && view.membership.partitions().ids().all(is_free)
        // After a restart it must not hold a partition again.
        && core.partitions.save().await.is_ok()
}

async fn knows(core: &Core, other: NodeId) -> bool {
    let frame = Frame::new(&ViewRequest { view: Digest::default() }, Bytes::new());
    let answer =
        core.peers.request::<ViewReply>(other, Class::Background, frame, CALL_TIMEOUT).await;
    let history = answer.ok().and_then(|(reply, _)| History::from_bytes(&reply.history?).ok());
    history
        .is_some_and(|history| Membership::fold(&history).departure(&core.cluster.me.id).is_some())
}
