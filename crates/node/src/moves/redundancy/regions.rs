//! Declares the regions ready for the quorums `local` and `remote`.
//!
//! Invariant: no such request is served while a proposer that knows no regions can still end an
//! epoch. That proposer may leave a majority of one region unsealed.

use std::{sync::Arc, time::Duration};

use dynkv_proto::REGIONS_READY_KIND;
use dynkv_ring::Change;
use tokio::time::sleep;

use crate::{membership::MembershipChanges, moves::redundancy::RedundancyWatch};

const PERIOD: Duration = Duration::from_millis(250);

impl RedundancyWatch {
    /// Adds the entry once regions are named, all members have one history, and nothing moves.
    pub(crate) async fn declare_regions_ready(self: Arc<Self>, membership: Arc<MembershipChanges>) {
        let cluster = &self.core.cluster;
        let mut changes = cluster.subscribe();
        while !cluster.view().are_regions_ready {
            let view = cluster.view();
            let first = view.membership.members().next().map(|it| it.member.id);
            if view.membership.regions().is_empty() || first != Some(cluster.me.id) {
                drop(view);
                changes.changed().await;
                continue;
            }
            let ready = [Change::Other { kind: REGIONS_READY_KIND, payload: Vec::new() }];
            let obstacle = match self.missing_copies().await {
                None => membership.commit(&ready, |_| Ok(())).await.err().map(|it| it.message),
                obstacle => obstacle,
            };
            if let Some(obstacle) = obstacle {
                tracing::debug!(obstacle, "the regions are not ready yet");
                sleep(PERIOD).await;
            }
        }
    }
}
