//! Reads a key from all its home replicas, or names those that are missing.
//!
//! Invariant: an import writes increments only in place of those on *all* home replicas. An earlier
//! import may have stored them on one replica, which then failed. No other node has a trace of that
//! write, so a second one would be added to it when the replica returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dynkv_admin::address::Address;
use dynkv_client::proto::FailureCode;
use dynkv_client::ring::{NodeId, Position};
use dynkv_client::{Client, Error, Fetched};
use futures_util::future::join_all;
use parking_lot::Mutex;

/// The time limit of a first read, and of a probe.
const BRIEF_WAIT: Duration = Duration::from_secs(1);

/// A replica is down if it fails all probes for so long. A busy one may miss a few.
const DOWN_AFTER: Duration = Duration::from_secs(5);

/// For so long, further keys do not wait for a replica that is down.
const DOWN_FOR: Duration = Duration::from_secs(30);

/// The members that were found down, each with the time.
#[derive(Default)]
pub(crate) struct Replicas(Mutex<BTreeMap<NodeId, Instant>>);

impl Replicas {
    /// Waits long for a replica that is slow, but not for one that is down. The inner error has the
    /// missing replicas, or all of them if each answers this client.
    pub(super) async fn read_all(
        &self,
        client: &Client,
        address: &Address,
        timeout: Duration,
    ) -> Result<Result<Fetched, BTreeSet<NodeId>>, Error> {
        let has_found_any = self.0.lock().values().any(|at| at.elapsed() < DOWN_FOR);
        if has_found_any && let Some(down) = self.down_among(&homes(client, address).await) {
            return Ok(Err(down));
        }
        let get = client.get(&address.bucket, address.key.clone()).all_but(0);
        let lacks_replica = |error: &Error| error.code() == Some(FailureCode::Quorum);
        let limit = match get.clone().timeout(timeout.min(BRIEF_WAIT)).await {
            Ok(fetched) => return Ok(Ok(fetched)),
            Err(error) if lacks_replica(&error) => timeout.min(DOWN_AFTER),
            Err(_) => timeout,
        };
        let homes = homes(client, address).await;
        join_all(homes.iter().map(|home| self.probe(client, *home))).await;
        if let Some(down) = self.down_among(&homes) {
            return Ok(Err(down));
        }
        match get.timeout(limit).await {
            Err(error) if lacks_replica(&error) => Ok(Err(homes)),
            read => read.map(Ok),
        }
    }

    async fn probe(&self, client: &Client, node: NodeId) {
        let begun = Instant::now();
        while !client.status(node).timeout(BRIEF_WAIT).await.is_ok_and(|status| status.serving) {
            if begun.elapsed() >= DOWN_AFTER {
                self.0.lock().insert(node, Instant::now());
                return;
            }
            tokio::time::sleep(BRIEF_WAIT / 4).await;
        }
    }

    fn down_among(&self, homes: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let found = self.0.lock();
        let is_down = |node: &NodeId| found.get(node).is_some_and(|at| at.elapsed() < DOWN_FOR);
        Some(BTreeSet::from_iter(homes.iter().copied().filter(is_down))).filter(|it| !it.is_empty())
    }
}

/// The present home replicas of a key.
pub(crate) async fn homes(client: &Client, Address { bucket, key }: &Address) -> BTreeSet<NodeId> {
    let view = client.view();
    let partition = Position::of(bucket, key).partition(view.ring().partitions());
    let holders = client.holders(partition, BRIEF_WAIT).await;
    holders.as_deref().unwrap_or(view.ring().homes(partition)).iter().copied().collect()
}
