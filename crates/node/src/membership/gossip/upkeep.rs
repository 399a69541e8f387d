//! Keeps all members connected, even without requests. So a node that has recovered is used again
//! without an operator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join;
use tokio::time::sleep;

use crate::{
    membership::gossip::{
        rounds::{exchange_over, others, spawn_exchange},
        service::Gossip,
    },
    placement::exchange,
    tasks,
};

/// How often connections are checked if nothing happens before.
const PERIOD: Duration = Duration::from_millis(250);

/// While all peers are connected, the period grows with their number, up to this limit.
const PERIOD_PER_PEER: Duration = Duration::from_millis(25);
const PERIOD_MAX: Duration = Duration::from_secs(1);

impl Gossip {
    /// Adopts the configurations that gossip receives, until the node stops.
    pub(crate) async fn adopt_configurations(self: Arc<Self>) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        loop {
            exchange::adopt(core, core.gossip.later_configurations()).await;
            tokio::select! {
                biased;
                () = core.gossip.configured.notified() => {}
                // Configurations that arrived before the founding can be adopted after it.
                () = changes.changed() => {}
            }
        }
    }

    /// Connects to peers until this node stops.
    pub(crate) async fn keep_connected(self: Arc<Self>) {
        let core = &self.core;
        // Each node may have missed news while they were disconnected.
        let greet = |id| {
            if core.cluster.view().membership.member(&id).is_some() {
                spawn_exchange(core, id);
            }
        };
        join(self.review_connections(), core.peers.run_dials(greet)).await;
    }

    /// Finds lost and outdated connections until this node stops its gossip.
    async fn review_connections(&self) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        let mut boots = BTreeMap::new();
        while !core.gossip.is_silent() {
            changes.mark_unchanged();
            let others = others(&core.cluster);
            let mut period = (PERIOD_PER_PEER * others.len() as u32).clamp(PERIOD, PERIOD_MAX);
            let mut missing = Vec::new();
            for info in &others {
                if let Some(old) = core.peers.leave_old_address(info) {
                    // If a process still runs at the old address, it must learn that its node runs
                    // elsewhere now.
                    let (core, id) = (core.clone(), info.id);
                    tasks::spawn(async move {
                        if let Err(error) = exchange_over(&core, id, &old).await {
                            tracing::debug!(peer = %id, %error, "no answer from the old address");
                        }
                    });
                }
                let has_restarted =
                    boots.insert(info.id, info.boot).is_some_and(|boot| boot != info.boot);
                if !core.peers.is_connected(info.id) {
                    period = PERIOD;
                    missing.push(info.id);
                } else if has_restarted {
                    // The connection may lead to the former process. A message reveals that, and
                    // the next ping may be seconds away.
                    spawn_exchange(core, info.id);
                } else if core.peers.begin_resize(info.id) {
                    let (core, id) = (core.clone(), info.id);
                    tasks::spawn(async move {
                        if let Err(error) = core.peers.resize(id).await {
                            tracing::debug!(peer = %id, %error, "the connection keeps its windows");
                        }
                    });
                }
            }
            core.peers.reconnect(&missing);
            core.peers.review(others.iter().map(|info| info.id));
            tokio::select! {
                biased;
                () = changes.changed() => {}
                () = core.peers.trouble() => {}
                () = sleep(period) => {}
            }
        }
    }
}
