//! Makes the replicas of this node and a peer equal, for all shared partitions or single ones.

use std::{collections::BTreeSet, time::Duration};

use dynkv_ring::{NodeId, PartitionId};

use crate::{
    placement::all_placed,
    repair::anti_entropy::{
        error::CompareError,
        lookup::{KeyDifference, name_keys},
        pass::{ALL, Exchange, Only, Pass, RootsFound},
        progress::{Moved, Progress},
        repair::Look,
        service::AntiEntropy,
    },
};

/// Differences that are repaired together.
const BATCH: usize = 1024;

/// States that one pass pushes for keys that the peer does not have at all.
///
/// The peer pulls the rest itself. That is cheaper, with a hundred states in one message, and the
/// peer can give way to its own clients.
const PUSHES_MAX: usize = 1024;

/// The pause before a difference is checked again: a write in progress has ended by then.
const RECHECK_AFTER: Duration = Duration::from_millis(500);

/// The pause before differing roots are compared again, and the limit for such comparisons.
const ROOTS_AGAIN_AFTER: Duration = Duration::from_millis(100);
const ROOTS_AGAIN_MAX: usize = 8;

/// The partitions that were compared.
pub(super) struct Compared {
    /// Those with equal roots, in ascending order.
    pub(super) equal: Vec<u32>,
    /// Those that differed, and were repaired.
    pub(super) differing: Vec<u32>,
}

impl AntiEntropy {
    /// Compares all shared partitions with `peer`, and repairs the differences.
    pub(super) async fn synchronize(&self, peer: NodeId) -> Result<(), CompareError> {
        let core = &self.core;
        self.schedule.compared(peer, &core.env);
        let (view, all_placed) = (core.cluster.view(), all_placed(core));
        let only = |partition| {
            all_placed || !self.transfers.is_being_copied(&view, PartitionId(partition), peer)
        };
        self.synchronize_partitions(peer, &only, Look::Second, PUSHES_MAX, &|_| {}).await?;
        self.schedule.completed(peer);
        Ok(())
    }

    /// Copies some partitions from `peer`. Returns those that are complete.
    pub(crate) async fn copy_partitions(
        &self,
        peer: NodeId,
        partitions: &BTreeSet<u32>,
    ) -> Result<Vec<u32>, CompareError> {
        let only = |partition| partitions.contains(&partition);
        // No pause before the check: clients do not write to a node that is not a member yet.
        let Compared { mut equal, differing } =
            self.synchronize_partitions(peer, &only, Look::Batch, 0, &|_| {}).await?;
        equal.extend(differing);
        Ok(equal)
    }

    /// Copies everything that `peer` holds of a partition now, including writes in progress.
    /// Returns whether all of it was merged; it may not be on disk yet.
    pub(crate) async fn pull_all(
        &self,
        peer: NodeId,
        partition: u32,
    ) -> Result<bool, CompareError> {
        match self.exchange(peer, partition, Exchange::Pull).await? {
            None => Ok(true),
            Some(moved) => Ok(moved.failed == 0 && moved.left_out == 0),
        }
    }

    /// Sends everything that this node holds of a partition to `peer`. Returns whether `peer` has
    /// all of it on disk.
    pub(crate) async fn push_all(
        &self,
        peer: NodeId,
        partition: u32,
    ) -> Result<bool, CompareError> {
        let Some(moved) = self.exchange(peer, partition, Exchange::Push).await? else {
            return Ok(true);
        };
        // The peer answers an exact comparison only when its earlier writes are on disk.
        Pass::exact(self, peer, partition, Exchange::Push).roots(&ALL).await?;
        Ok(moved.failed == 0 && moved.left_out == 0)
    }

    /// Compares the partitions in `only` with `peer`, and repairs the differences.
    ///
    /// `pushes` limits the states sent for keys that `peer` does not have at all. `last` tells how
    /// the last, incomplete batch of differences is checked. `report` receives the progress.
    pub(super) async fn synchronize_partitions(
        &self,
        peer: NodeId,
        only: &Only<'_>,
        last: Look,
        mut pushes: usize,
        report: &(dyn Fn(Progress) + Sync),
    ) -> Result<Compared, CompareError> {
        let core = &self.core;
        let mut pass = Pass::new(self, peer);
        let mut roots = pass.roots(only).await?;
        if last == Look::Second && core.background.has_clients() {
            keep_lasting(&pass, &mut roots).await?;
        }
        let RootsFound { differing, equal, .. } = roots;
        let mut compared = Compared { equal, differing: Vec::new() };
        for (partition, depth) in differing {
            let mut descent = pass.descend(partition, depth);
            let mut before = pass.found.len();
            while descent.step(&mut pass).await? {
                report(Progress::Found((pass.found.len() - before) as u64));
                if pass.found.len() >= BATCH {
                    // Too many to be writes in progress.
                    let found = std::mem::take(&mut pass.found);
                    let moved = self.repair(peer, found, Look::Batch, &mut pushes).await?;
                    report(Progress::Moved(moved));
                    if pushes == 0 && moved.pulled == 0 {
                        // `peer` pulls the rest in the comparison that it starts.
                        self.schedule.leave_to(peer, &core.env);
                        return Ok(compared);
                    }
                }
                before = pass.found.len();
            }
            if !descent.broken_off {
                compared.differing.push(partition);
            }
        }
        if !pass.found.is_empty() {
            if last == Look::Second {
                tokio::time::sleep(RECHECK_AFTER).await;
            }
            report(Progress::Moved(self.repair(peer, pass.found, last, &mut pushes).await?));
        }
        Ok(compared)
    }

    /// Returns the keys in which this node and `peer` differ, including writes in progress. It
    /// stops once it has found at least `limit` of them. Changes nothing.
    pub(crate) async fn find_differences(
        &self,
        peer: NodeId,
        limit: usize,
    ) -> Result<Vec<KeyDifference>, CompareError> {
        let core = &self.core;
        let mut pass = Pass::new(self, peer);
        let differing = pass.roots(&ALL).await?.differing;
        'partitions: for (partition, depth) in differing {
            let mut descent = pass.descend(partition, depth);
            while descent.step(&mut pass).await? {
                if pass.found.len() >= limit {
                    break 'partitions;
                }
            }
        }
        let mut named = name_keys(core, peer, &pass.found).await?;
        named.sort();
        Ok(named)
    }

    /// Compares one partition with `peer`, and moves states in one direction. `None`: it was equal.
    async fn exchange(
        &self,
        peer: NodeId,
        partition: u32,
        direction: Exchange,
    ) -> Result<Option<Moved>, CompareError> {
        let mut pass = Pass::exact(self, peer, partition, direction);
        let broken_off = || CompareError::Peer {
            peer,
            reason: format!("partition {partition} has no tree there or here now"),
        };
        let RootsFound { differing, equal, .. } = pass.roots(&ALL).await?;
        if equal.contains(&partition) {
            return Ok(None);
        }
        let Some((_, depth)) = differing.into_iter().find(|(of, _)| *of == partition) else {
            return Err(broken_off());
        };
        let mut descent = pass.descend(partition, depth);
        let mut moved = Moved::default();
        loop {
            let more = descent.step(&mut pass).await?;
            if !more || pass.found.len() >= BATCH {
                let found = std::mem::take(&mut pass.found);
                moved += match direction {
                    Exchange::Pull => self.repair(peer, found, Look::AtOnce, &mut 0).await?,
                    Exchange::Push => self.push_missing(peer, found).await?,
                };
            }
            if !more {
                break;
            }
        }
        if descent.broken_off { Err(broken_off()) } else { Ok(Some(moved)) }
    }
}

/// Compares differing roots again, as long as some of them turn out equal.
///
/// Under load many roots differ only by writes in progress, and a descent to such a write reads the
/// index on both nodes. A partition whose roots are equal at any moment lacks no earlier write. One
/// that lacks a write differs each time, and stays in `roots.differing`.
async fn keep_lasting(pass: &Pass<'_>, roots: &mut RootsFound) -> Result<(), CompareError> {
    for _ in 0..ROOTS_AGAIN_MAX {
        let suspects: BTreeSet<u32> = roots.differing.iter().map(|(it, _)| *it).collect();
        if suspects.is_empty() {
            break;
        }
        tokio::time::sleep(ROOTS_AGAIN_AFTER).await;
        let again = pass.roots(&|partition| suspects.contains(&partition)).await?;
        roots.differing = again.differing;
        roots.skipped.extend(again.skipped);
        if again.equal.is_empty() {
            break;
        }
        roots.equal.extend(again.equal);
        roots.equal.sort_unstable();
    }
    Ok(())
}
