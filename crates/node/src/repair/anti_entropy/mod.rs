//! Anti-entropy: compares replicas all the time, and repairs differences (paper, section 4.7).
//!
//! Every few seconds, two nodes with common partitions compare the roots of their Merkle trees in
//! one message. If roots differ, one of the two nodes descends in the trees ([`dynkv_merkle`]) to
//! the keys that differ. It checks them again a moment later, pulls and merges the states that it
//! lacks, and pushes those that the peer lacks. Equal replicas exchange only roots.
//!
//! # Invariants
//!
//! **Comparisons change nothing.** They only find keys. [`Replica`](dynkv_replica::Replica) merges
//! the states like any others, so a false difference, from trees that changed meanwhile, costs only
//! messages.
//!
//! **Only verified states are sent and merged.** A damaged record is neither sent nor reported as
//! absent. The node that holds it [heals](crate::repair::heal) it.
//!
//! **A difference is checked twice before states are sent.** A write reaches the replicas some
//! milliseconds apart, so under load a comparison always finds writes in progress. Therefore
//! differences are checked again after half a second. Only a full batch is repaired at once: so
//! many differences cannot be writes in progress.
//!
//! **Both nodes have the same view.** Otherwise they would disagree on their common partitions.
//!
//! **Only one node of a pair asks.** A node that was asked lately does not ask, so no difference is
//! repaired from both sides.

mod answer;
mod diff;
mod error;
mod lookup;
mod ordered_repair;
mod pass;
mod progress;
mod repair;
mod schedule;
mod service;
mod shares;
mod synchronize;

use std::{collections::BTreeSet, sync::Arc};

use dynkv_ring::NodeId;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

pub(crate) use self::service::AntiEntropy;
pub use self::{error::CompareError, lookup::KeyDifference};
use self::{ordered_repair::PASSES_MAX, schedule::PERIOD};

impl AntiEntropy {
    /// Compares this node with its peers until it stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut passes = FuturesUnordered::new();
        let mut compared = BTreeSet::new();
        let mut came_up = core.peers.watch_up();
        let mut configurations = core.partitions.subscribe();
        loop {
            let next = self.begin_due(&mut compared, |peer| {
                let anti_entropy = &self;
                passes.push(async move {
                    if let Err(error) = anti_entropy.synchronize(peer).await {
                        anti_entropy.core.metrics.comparisons_failed.inc();
                        tracing::debug!(%peer, %error, "a comparison has failed");
                    }
                    peer
                });
            });
            tokio::select! {
                biased;
                Some(peer) = passes.next() => {
                    compared.remove(&peer);
                }
                () = self.schedule.woken() => {}
                () = came_up.changed() => {}
                () = configurations.changed() => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }

    /// Starts the comparisons that are due, and returns the time of the next ones. `compared` are
    /// the peers of comparisons in progress.
    fn begin_due(&self, compared: &mut BTreeSet<NodeId>, mut begin: impl FnMut(NodeId)) -> Instant {
        let core = &self.core;
        let now = Instant::now();
        let mut next = now + PERIOD;
        let view = core.cluster.view();
        if core.cluster.serving(&view).is_err() {
            return next;
        }
        let shares = self.shares(&view);
        self.schedule.set_peers(shares.len());
        for &peer in shares.keys() {
            let due = self.schedule.due_at(&peer).unwrap_or(now);
            if due > now {
                next = next.min(due);
            } else if !compared.contains(&peer)
                && compared.len() < PASSES_MAX
                && core.peers.is_reachable(peer)
                && !self.repairs.is_at(&peer)
            {
                // The loop wakes when a peer comes up, and when a comparison ends.
                compared.insert(peer);
                begin(peer);
            }
        }
        next
    }
}
