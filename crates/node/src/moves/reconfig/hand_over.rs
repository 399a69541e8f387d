//! Hands over partitions that this node should no longer hold.
//!
//! A node that is not a member of a partition, and will not become one, sends its states to all
//! members. Then it stops to hold the partition in one transaction, and deletes the records.
//!
//! Invariant: every deleted state is on the disks of all members. Three interleavings could break
//! it:
//!
//! - A write arrives between the last comparison and the transaction. So the transaction checks
//!   that the root has not changed.
//! - A write arrives while records are being deleted. So every write and every deletion checks in
//!   its own transaction whether the partition is held.
//! - The members change and rely on this node again. So the transaction checks the epoch.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_merkle::Span;
use dynkv_proto::{Digest, TransferState, TreePosition};
use dynkv_replica::{
    Replica,
    record::{Key, RecordAt, parse_record_key, partition_prefix},
    records::RecordChange,
    trees::index::{self, Indexed},
};
use dynkv_ring::{NodeId, PartitionCount, PartitionId, Position};
use dynkv_store::{Apply, Done, Durability, Space, StorageError};
use futures_util::{StreamExt, stream};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};

use crate::{
    background::Work, core::Core, moves::reconfig::service::Reconfiguration, placement::all_placed,
};

const PERIOD: Duration = Duration::from_millis(500);

/// Partitions handed over at once: most of the time they wait for answers.
const HAND_OVERS_MAX: usize = 16;

/// Records deleted in one transaction.
const DELETIONS_MAX: usize = 128;

impl Reconfiguration {
    /// Hands over partitions until the node stops.
    pub(crate) async fn run_hand_over(self: Arc<Self>) {
        let core = &self.core;
        loop {
            let view = core.cluster.view();
            let held = core.partitions.held();
            let all_placed = all_placed(core);
            // Only while serving: a disk that is not admitted must not take part in comparisons.
            let unneeded = held.iter().copied().map(PartitionId).filter(|partition| {
                !all_placed && core.cluster.serving(&view).is_ok() && is_unneeded(core, *partition)
            });
            let unneeded: Vec<PartitionId> = unneeded.collect();
            stream::iter(unneeded)
                .for_each_concurrent(HAND_OVERS_MAX, |partition| self.give_up(partition))
                .await;
            // Beside clients, it takes minutes to delete many partitions. Meanwhile others have to
            // be given up.
            let until = Instant::now() + PERIOD;
            for partition in core.partitions.unswept() {
                if core.partitions.holds(partition.0) {
                    continue;
                }
                if Instant::now() >= until {
                    break;
                }
                match sweep(core, partition).await {
                    Ok(()) => core.partitions.change(partition.0, |part| part.rules.note_swept()),
                    Err(error) => {
                        tracing::warn!(%error, "the records of a partition could not be deleted yet");
                    }
                }
            }
            sleep_until(until).await;
        }
    }

    async fn give_up(&self, partition: PartitionId) {
        let core = &self.core;
        let members = core.partitions.members(partition);
        let Some(root) = core.replica.trees.root(partition.0) else { return };
        // A partition is dropped only after all members have what this node holds.
        for home in members.homes.iter() {
            if !self.give(*home, partition).await {
                return;
            }
        }
        let trees = core.replica.trees.clone();
        let same = move || trees.root(partition.0) == Some(root);
        match core.partitions.end_to_hold(partition.0, members.epoch, same).await {
            Ok(true) => {
                core.metrics.partitions_given_up.inc();
                tracing::debug!(%partition, "a partition was handed over, and its records are deleted");
            }
            // A write or a change of members came in between: try again in the next period.
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "a partition could not be given up"),
        }
    }

    async fn give(&self, home: NodeId, partition: PartitionId) -> bool {
        match self.anti_entropy.push_all(home, partition.0).await {
            Ok(equal) => {
                self.transfers.succeeded(TransferState::HandingOver, home);
                equal
            }
            Err(error) => {
                tracing::debug!(%home, %partition, %error, "a partition was not handed over yet");
                self.transfers.failed(TransferState::HandingOver, home, error);
                false
            }
        }
    }
}

/// Whether this node holds a partition that the ring does not assign to it.
fn is_unneeded(core: &Core, partition: PartitionId) -> bool {
    let me = core.cluster.me.id;
    let view = core.cluster.view();
    !core.partitions.members(partition).homes.contains(&me)
        && !view.membership.ring().homes(partition).contains(&me)
        && core.replica.trees.root(partition.0).is_some()
}

/// Deletes the records of a partition that is not held.
///
/// Each scan starts after the deleted records: to skip thousands of deleted entries takes the store
/// milliseconds, during which clients wait. For the same reason, records without an index entry are
/// deleted first, while the others still exist.
async fn sweep(core: &Core, partition: PartitionId) -> Result<(), StorageError> {
    core.replica.forget_copy(partition.0).await?;
    sweep_unnamed(core, partition).await?;
    sweep_named(core, partition).await
}

async fn sweep_unnamed(core: &Core, partition: PartitionId) -> Result<(), StorageError> {
    let partitions = core.cluster.view().membership.partitions();
    let mut from = Bytes::new();
    loop {
        let _permit = core.background.permit(Work::TreeUpkeep).await;
        let max = core.background.piece(DELETIONS_MAX);
        let find =
            move |replica: &Arc<Replica>| find_unnamed(replica, partition, partitions, &from, max);
        let (unnamed, next) = core.read_apart(Work::TreeUpkeep, find).await??;
        let Some(next) = next else { return Ok(()) };
        from = next;
        if !unnamed.is_empty() && delete(core, partition, Vec::new(), unnamed).await? {
            return Ok(());
        }
    }
}

/// The records without an index entry among the `max` records from `from` on, and where the next
/// ones begin; `None`: there are no more.
fn find_unnamed(
    replica: &Replica,
    partition: PartitionId,
    partitions: PartitionCount,
    from: &[u8],
    max: usize,
) -> Result<(Vec<Bytes>, Option<Bytes>), StorageError> {
    let mut records = Vec::new();
    let prefix = partition_prefix(partition);
    replica.storage.scan(Space::Records, &prefix, from, &mut |record, _| {
        records.push(record);
        if records.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let next = records.last().map(|last| [last, &[0][..]].concat().into());
    let mut unnamed = Vec::new();
    for record in records {
        let named = match parse_record_key(&record) {
            Some((bucket, key)) => {
                replica.trees.committed_summary(&Key::new(bucket, key, partitions).at())?
            }
            None => None,
        };
        if named.is_none() {
            unnamed.push(record);
        }
    }
    Ok((unnamed, next))
}

async fn sweep_named(core: &Core, partition: PartitionId) -> Result<(), StorageError> {
    let bits = core.cluster.view().membership.partitions().bits() as u8;
    let Some(span) = Span::new(bits, partition.0) else { return Ok(()) };
    let last = TreePosition(span.last());
    let mut next = Some(TreePosition(span.first()));
    while let Some(first) = next {
        let _permit = core.background.permit(Work::TreeUpkeep).await;
        let max = core.background.piece(DELETIONS_MAX);
        let read = move |replica: &Arc<Replica>| index::page(&*replica.storage, first, last, max);
        let (page, complete) = core.read_apart(Work::TreeUpkeep, read).await??;
        let behind = page.last().and_then(|entry| entry.place.0.checked_add(1)).map(TreePosition);
        next = behind.filter(|_| !complete);
        let named = page.into_iter().map(|Indexed { place, summary, record }| {
            (RecordAt { record, position: Position(place.0) }, summary.digest)
        });
        let named: Vec<_> = named.collect();
        if !named.is_empty() && delete(core, partition, named, Vec::new()).await? {
            return Ok(());
        }
    }
    Ok(())
}

/// Deletes records with index entries (`named`) and without (`unnamed`), unless the partition is
/// held again. Returns whether it is.
async fn delete(
    core: &Core,
    partition: PartitionId,
    named: Vec<(RecordAt, Digest)>,
    unnamed: Vec<Bytes>,
) -> Result<bool, StorageError> {
    let (sender, deleted) = oneshot::channel();
    let partitions = core.partitions.clone();
    let records = core.replica.records.clone();
    let apply: Apply = Box::new(move |tx| {
        let mut changes = Vec::new();
        let held = partitions.holds(partition.0);
        if !held {
            changes.extend(named.iter().map(|(at, digest)| records.remove(tx, at, *digest, None)));
            changes.extend(unnamed.iter().map(|record| records.remove_unindexed(tx, record)));
        }
        Box::new(move |outcome: Result<(), StorageError>| {
            if outcome.is_ok() {
                changes.into_iter().for_each(RecordChange::committed);
            }
            drop(sender.send(outcome.map(|()| held)));
        }) as Done
    });
    core.replica.storage.submit(Durability::Memory, apply)?;
    deleted.await.unwrap_or(Err(StorageError::Closed))
}
