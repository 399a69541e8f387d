//! Copies partitions to this node before it becomes a member of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use dynkv_proto::TransferState;
use dynkv_ring::NodeId;
use dynkv_store::{Purpose, StorageError};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use thiserror::Error;
use tokio::time::Instant;

use crate::{
    gc::keepers::succeed::take_lists,
    moves::reconfig::service::Reconfiguration,
    placement::{all_placed, holder},
    repair::anti_entropy::CompareError,
    transfers::copied::sources,
};

/// The time to copy the latest writes while the partition is sealed.
const READ_MAX: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How often to check for members that have become reachable.
const PERIOD: Duration = Duration::from_secs(1);

/// Partitions copied from one member at a time.
const AT_ONCE: usize = 2;

impl Reconfiguration {
    /// Copies the partitions that the ring assigns to this node, until the node stops.
    ///
    /// It copies in bulk from several members at once, as background work. An interrupted copy
    /// continues where it stopped.
    ///
    /// Only two partitions at a time are copied from each member, in the same order from all. This
    /// node becomes a member of them while it copies the next ones. Writes that arrive in between
    /// have to be copied again, so fewer partitions at a time mean less work and less delay for
    /// clients.
    pub(crate) async fn run_copies(self: Arc<Self>) {
        let core = &self.core;
        let mut passes = FuturesUnordered::new();
        let mut copying = BTreeSet::new();
        // For each peer whose copy has failed: the last partition that was tried.
        let mut after = BTreeMap::<NodeId, u32>::new();
        let mut changed = core.partitions.subscribe();
        loop {
            for (peer, uncopied) in self.uncopied() {
                if copying.insert(peer) {
                    let partitions = next_partitions(&uncopied, after.get(&peer).copied());
                    let reconfig = &self;
                    passes.push(async move {
                        match reconfig.copy_partitions(peer, &partitions).await {
                            Ok(copied) => {
                                let all = copied.len() == partitions.len();
                                reconfig.transfers.copied.insert(peer, copied);
                                if all {
                                    reconfig.transfers.succeeded(TransferState::Receiving, peer);
                                    return (peer, None);
                                }
                                let building = format!(
                                    "{peer} or this node is building its trees or collecting garbage"
                                );
                                reconfig.transfers.failed(TransferState::Receiving, peer, building);
                            }
                            Err(error) => {
                                tracing::debug!(%peer, %error, "partitions could not be copied from a member");
                                reconfig.transfers.failed(TransferState::Receiving, peer, error);
                            }
                        }
                        // The member may still be building its trees.
                        tokio::time::sleep(PERIOD).await;
                        (peer, partitions.last().copied())
                    });
                }
            }
            tokio::select! {
                biased;
                Some((peer, failed)) = passes.next() => {
                    copying.remove(&peer);
                    match failed {
                        Some(last) => after.insert(peer, last),
                        None => after.remove(&peer),
                    };
                }
                () = changed.changed() => {}
                () = tokio::time::sleep(PERIOD) => {}
            }
        }
    }

    /// Copies some partitions from `peer`. Returns those that are complete.
    async fn copy_partitions(
        &self,
        peer: NodeId,
        partitions: &BTreeSet<u32>,
    ) -> Result<Vec<u32>, CompareError> {
        let uncopied: Vec<u32> = {
            let copied = self.transfers.copied.lock();
            partitions.iter().copied().filter(|partition| !copied.contains_key(partition)).collect()
        };
        let copies = uncopied.into_iter().map(|partition| self.copy_in_bulk(peer, partition));
        // An error must not interrupt the other copies.
        for copied in join_all(copies).await {
            copied?;
        }
        self.anti_entropy.copy_partitions(peer, partitions).await
    }

    /// The partitions to copy next from each reachable member.
    ///
    /// A partition is copied from one member first, and the nearest members take turns. The others
    /// then only add the few states that the first one lacked.
    fn uncopied(&self) -> BTreeMap<NodeId, BTreeSet<u32>> {
        let core = &self.core;
        let view = core.cluster.view();
        let mut uncopied = BTreeMap::<NodeId, BTreeSet<u32>>::new();
        if core.cluster.serving(&view).is_err() || all_placed(core) {
            return uncopied;
        }
        let Some(me) = holder(&view, &core.cluster.me.id) else { return uncopied };
        let copied = self.transfers.copied.lock();
        let nothing = BTreeSet::new();
        for partition in core.partitions.own() {
            let (members, may_store) = core.partitions.look(partition.0, |part| {
                (part.members.clone(), part.rules.holds() && part.rules.keeps())
            });
            let is_assigned = view.membership.ring().homes(partition).contains(&me.node);
            if !may_store || !is_assigned || members.holders.contains(&me) {
                continue;
            }
            let sources_done = copied.get(&partition.0).unwrap_or(&nothing);
            let up: Vec<NodeId> = sources(core, &view, &members)
                .filter(|home| core.peers.is_reachable(*home))
                .collect();
            let next = match up.iter().any(|home| sources_done.contains(home)) {
                true => up,
                false => {
                    let near = core.peers.nearest(&up);
                    Vec::from_iter(near.get(partition.0 as usize % near.len().max(1)).copied())
                }
            };
            for home in next.iter().filter(|home| !sources_done.contains(home)) {
                uncopied.entry(*home).or_default().insert(partition.0);
            }
        }
        uncopied
    }

    /// Starts to hold the partitions that the ring assigns to this node.
    pub(crate) async fn begin_to_hold(&self) {
        let core = &self.core;
        let view = core.cluster.view();
        if core.cluster.serving(&view).is_err() {
            return;
        }
        let me = core.cluster.me.id;
        for partition in core.partitions.own() {
            if view.membership.ring().homes(partition).contains(&me)
                && !core.partitions.holds(partition.0)
                && let Err(error) = core.partitions.begin_to_hold(partition.0).await
            {
                tracing::warn!(%error, "this node cannot start to hold a partition");
                return;
            }
        }
    }

    /// Copies everything that `sources` hold of a partition. They are sealed at `epoch`.
    ///
    /// First it records durably that this node joins the partition, so that no record of it is
    /// dropped from then on. Records copied before that may have been dropped again.
    pub(crate) async fn copy_to_join(
        &self,
        partition: u32,
        epoch: u64,
        sources: Vec<NodeId>,
    ) -> Result<(), JoinError> {
        let core = &self.core;
        if !core.cluster.is_admitted() {
            return Err(JoinError::NotAdmitted);
        }
        let record_join = async || match core.partitions.join(partition, epoch).await {
            Ok(true) => Err(JoinError::Late),
            Ok(false) => Ok(()),
            Err(error) => Err(JoinError::Storage(error)),
        };
        record_join().await?;
        // It cannot resign any more, because it holds the partition.
        if !core.partitions.look(partition, |part| part.rules.is_enrolled()) {
            return Err(JoinError::NoKeeper);
        }
        if let Some(silent) = take_lists(core, partition, epoch, &sources).await? {
            return Err(JoinError::Unread(silent));
        }
        // A node joins a partition only after it has copied what the sealed members hold.
        let read = sources.iter().map(async |source| {
            tokio::select! {
                biased;
                copied = self.copy_from(*source, partition) => copied,
                () = core.peers.until_silent(*source) => Err(JoinError::Unread(*source)),
            }
        });
        for outcome in join_all(read).await {
            outcome?;
        }
        // This durable write also flushes everything copied above.
        record_join().await
    }

    async fn copy_from(&self, source: NodeId, partition: u32) -> Result<(), JoinError> {
        let until = Instant::now() + READ_MAX;
        loop {
            match self.anti_entropy.pull_all(source, partition).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if Instant::now() >= until => return Err(error.into()),
                Err(error) => {
                    tracing::debug!(%source, partition, %error, "the copy from a member is tried again");
                }
            }
            if Instant::now() >= until {
                return Err(JoinError::Unread(source));
            }
            self.core.replica.storage.check_space(Purpose::Repair).map_err(StorageError::from)?;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// The next partitions of `uncopied` after `after`, or else the first ones.
fn next_partitions(uncopied: &BTreeSet<u32>, after: Option<u32>) -> BTreeSet<u32> {
    let from = after.map_or(0, |after| after.saturating_add(1));
    uncopied.range(from..).chain(uncopied.range(..from)).take(AT_ONCE).copied().collect()
}

/// Why this node cannot become a member of a partition.
#[derive(Debug, Error)]
pub(crate) enum JoinError {
    #[error("this node is not admitted")]
    NotAdmitted,
    #[error("this node is no keeper of the partition yet")]
    NoKeeper,
    #[error("it could not copy the data of node {0} in time")]
    Unread(NodeId),
    #[error("the partition has other members by now")]
    Late,
    #[error(transparent)]
    Compare(#[from] CompareError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(uncopied: impl IntoIterator<Item = u32>, after: Option<u32>) -> Vec<u32> {
        next_partitions(&uncopied.into_iter().collect(), after).into_iter().collect()
    }

    #[test]
    fn copies_two_partitions_and_skips_failed_ones() {
        assert_eq!(next(3..11, None), [3, 4]);
        assert_eq!(next(10..50, Some(11)), [12, 13]);
        assert_eq!(next(10..50, Some(48)), [10, 49]);
        assert_eq!(next(10..50, Some(u32::MAX)), [10, 11]);
        assert_eq!(next([3], Some(3)), [3]);
        assert!(next([], Some(3)).is_empty());
    }
}
