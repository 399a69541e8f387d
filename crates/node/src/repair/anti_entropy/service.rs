//! The state of anti-entropy, and its requests to peers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, Message, Request};
use dynkv_ring::NodeId;
use tokio::sync::Semaphore;

use crate::{
    background::{Permit, Work},
    cluster::View,
    core::Core,
    repair::anti_entropy::{
        error::CompareError,
        progress::Repairs,
        schedule::Schedule,
        shares::{Shares, SharesCache},
    },
    transfers::Transfers,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Concurrent comparisons for operators.
pub(super) const DIFFS_MAX: usize = 4;

/// The anti-entropy of one node.
pub(crate) struct AntiEntropy {
    pub(super) core: Arc<Core>,
    pub(super) transfers: Arc<Transfers>,
    pub(super) schedule: Schedule,
    shares: SharesCache,
    /// One permit per comparison for operators.
    pub(super) diffs: Semaphore,
    pub(super) repairs: Repairs,
}

impl AntiEntropy {
    pub(crate) fn new(core: Arc<Core>, transfers: Arc<Transfers>) -> AntiEntropy {
        AntiEntropy {
            core,
            transfers,
            schedule: Schedule::new(),
            shares: SharesCache::default(),
            diffs: Semaphore::new(DIFFS_MAX),
            repairs: Repairs::default(),
        }
    }

    /// Starts comparisons with all peers now.
    pub(crate) fn compare_now(&self) {
        self.schedule.compare_now();
    }

    /// The time since the latest complete comparison with the peer for which it is longest ago.
    /// `None` if this node shares no partitions.
    pub(crate) fn comparison_age(&self) -> Option<Duration> {
        self.schedule.oldest(self.shares(&self.core.cluster.view()).keys())
    }

    /// The partitions that this node shares with each peer.
    pub(super) fn shares(&self, view: &View) -> Shares {
        self.shares.get(&self.core, view)
    }
}

/// A permit for one piece of background work.
pub(super) async fn permit(core: &Core, work: Work) -> Result<Permit<'_>, CompareError> {
    core.background.permit(work).await.ok_or(CompareError::Busy)
}

/// Sends one message of anti-entropy to `peer`, and counts it.
pub(super) async fn ask<R: Request>(
    core: &Core,
    peer: NodeId,
    request: &R,
    body: Bytes,
) -> Result<(R::Reply, Bytes), CompareError>
where
    R::Reply: Message,
{
    let frame = Frame::new(request, body);
    core.metrics.tree_message_sent(frame.wire_len());
    let answer = core.peers.request::<R::Reply>(peer, Class::Background, frame, CALL_TIMEOUT).await;
    answer.map_err(|error| CompareError::of_peer(peer, error))
}

/// Those `partitions` that can be compared now. At the end of a garbage collection round, members
/// remove versions at slightly different times, so their replicas would differ.
pub(super) fn comparable(core: &Core, partitions: &[u32]) -> Vec<u32> {
    partitions.iter().copied().filter(|partition| !core.partitions.is_quiet(*partition)).collect()
}
