//! The issuer's part in garbage collection rounds. The first home replica of a partition issues its
//! rounds, one at a time, and those of different partitions overlap. A single issuer only avoids
//! duplicate work: rounds of several issuers are safe.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use dynkv_proto::{GcKey, Overdue, OverdueCause};
use dynkv_replica::{
    record::{Key, parse_record_key},
    trees::index::RecordSummary,
};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_state::Garbage;
use dynkv_store::StorageError;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    cluster::View,
    core::Core,
    gc::{
        batch::{Batch, Batches, round_size},
        candidates::{Walk, expected_cutoff_ms, is_due},
        overdue::USUAL_MS_MAX,
        refusals::Refusals,
        rounds::collect,
        service::GarbageCollector,
        urgency::Debt,
    },
    placement::{
        all_placed, is_up,
        losses::{disk_that_may_return, with_missing_disks},
        wanted::{awaited, wanted},
    },
};

/// Limits for the time between two passes over all partitions. Between them, it is a sixteenth of
/// the shortest grace period.
const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(600);

/// In between, the partitions with expired keys are searched at this interval.
const PERIOD_OF_EXPIRIES: Duration = Duration::from_secs(15);

/// After a pass, the node rests this many times as long as it has searched, up to [`PERIOD_MAX`]. A
/// little garbage in each partition must not keep a large node busy.
const REST_FACTOR: u32 = 50;

/// The period is at least this long for each member, so that a larger cluster runs fewer and fuller
/// batches.
const PERIOD_PER_MEMBER: Duration = Duration::from_millis(125);

/// The pause before the rounds for crowded keys. It lets the write that asked for them reach all
/// replicas, and limits their rate.
const CROWDED_PAUSE: Duration = Duration::from_millis(500);

impl GarbageCollector {
    /// Collects garbage until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        // When the latest pass over all partitions has ended.
        let mut searched_all_at: Option<Instant> = None;
        loop {
            let view = core.cluster.view();
            if core.cluster.serving(&view).is_err() {
                sleep(PERIOD_MIN).await;
                continue;
            }
            let searches_all = searched_all_at.is_none_or(|at| at.elapsed() >= period_of(&view));
            let partitions = self.partitions(&view, searches_all);
            let reading = self.pass(view, &partitions).await;
            let ended_at = Instant::now();
            let all_at = searched_all_at.filter(|_| !searches_all).unwrap_or(ended_at);
            searched_all_at = Some(all_at);
            let next = || {
                let due = all_at + period_of(&core.cluster.view());
                let rest = (reading * REST_FACTOR).min(PERIOD_MAX);
                due.min(ended_at + PERIOD_OF_EXPIRIES).max(ended_at + rest)
            };
            // A shorter grace period takes effect at once.
            while timeout_at(next(), changes.changed()).await.is_ok() {}
        }
    }

    /// The partitions that this node issues rounds for: all, or only those with expired keys.
    fn partitions(&self, view: &View, searches_all: bool) -> Vec<u32> {
        let core = &self.core;
        let is_issued = |partition: &u32| is_issuer(core, *partition);
        let mut partitions = core.replica.records.ending.take_due(expected_cutoff_ms(core));
        if searches_all {
            partitions = (0..view.membership.partitions().get()).filter(is_issued).collect();
            self.delays.retain(&partitions);
            self.paused.lock().retain(is_issued);
        }
        partitions.retain(is_issued);
        partitions
    }

    /// Collects the old changes and marks that cannot wait for the next pass, until the node stops.
    pub(crate) async fn run_for_crowded_keys(self: Arc<Self>) {
        let core = &self.core;
        loop {
            core.replica.crowded.wake.notified().await;
            sleep(CROWDED_PAUSE).await;
            for record in core.replica.crowded.take() {
                let view = core.cluster.view();
                let Some((bucket, key)) = parse_record_key(&record) else { continue };
                let key = Key::new(bucket, key, view.membership.partitions());
                if let Err(error) = self.collect_key(&view, &key, |_| true).await {
                    tracing::debug!(%error, "the old entries of a context were not collected");
                }
            }
        }
    }

    /// Collects the garbage of these sorted partitions. Returns the time for which it has searched.
    ///
    /// Each batch runs under the latest view, because members refuse the rounds of any other.
    async fn pass(&self, mut view: Arc<View>, partitions: &[u32]) -> Duration {
        let core = &self.core;
        self.drain_pool().await;
        if !partitions.is_empty() {
            // The first batch shows whether a clock is still behind.
            self.delays.set_clock_lag_ms(0);
        }
        let walks = partitions.iter().filter_map(|partition| Walk::new(&view, *partition));
        let mut batches = Batches::new(walks, &self.delays);
        let mut debt = Debt::new(core);
        let refusals = Refusals::default();
        let mut running = FuturesUnordered::new();
        let mut paused = Vec::new();
        loop {
            let urgency = debt.update(core, &view, partitions.len());
            let mut ended = Vec::new();
            if running.len() < urgency.batches && batches.has_next() {
                let gap = if running.is_empty() { Duration::ZERO } else { urgency.gap() };
                let gather = async {
                    if !gap.is_zero() {
                        sleep(gap).await;
                    }
                    batches.next(core, &view, urgency).await
                };
                let mut batch = beside(gather, &mut running, &mut ended).await;
                let searched = std::mem::replace(&mut view, core.cluster.view());
                if searched.digest != view.digest {
                    // The keys were chosen by the former grace periods.
                    let grace_ms =
                        |view: &View, key: &GcKey| view.buckets.get(&key.bucket).grace_ms;
                    batches
                        .retain(&mut batch, |key| grace_ms(&view, key) <= grace_ms(&searched, key));
                }
                let is_serving = core.cluster.serving(&view).is_ok();
                let is_foreign = |(it, _): &mut (u32, _)| !is_serving || !is_issuer(core, *it);
                for (partition, _) in batch.rounds.extract_if(.., is_foreign) {
                    batches.skip(partition);
                }
                let all_wait = disk_that_may_return(core, &view).is_some();
                let waits =
                    |(it, _): &mut (u32, _)| all_wait || absent(core, &view, &[*it]).is_some();
                for (partition, _) in batch.rounds.extract_if(.., waits) {
                    paused.push(partition);
                    batches.skip(partition);
                }
                running.push(self.run_batch(view.clone(), batch, &refusals));
            } else {
                let Some(partitions) = running.next().await else { break };
                ended = partitions;
            }
            batches.release(&ended);
        }
        let mut all_paused = self.paused.lock();
        all_paused.retain(|partition| partitions.binary_search(partition).is_err());
        all_paused.extend(paused);
        core.metrics.gc_paused.set((all_paused.len() + batches.unreadable) as i64);
        batches.reading
    }

    /// Runs a batch, or leaves it to the pool. Returns its partitions.
    async fn run_batch(&self, view: Arc<View>, batch: Batch, refusals: &Refusals) -> Vec<u32> {
        let partitions = Vec::from_iter(batch.rounds.iter().map(|(partition, _)| *partition));
        // The pool would not tell this node why its garbage is overdue.
        let may_pool = self.delays.longest().is_none_or(|it| it.overdue_ms <= USUAL_MS_MAX);
        if !(partitions.is_empty() || may_pool && self.offer(&view, &batch).await) {
            let outcome = collect(&self.core, &view, batch.rounds).await;
            let is_refused = |it: &u32| outcome.hindered.contains(&(*it, OverdueCause::Refusal));
            let are_all_refused = partitions.iter().all(is_refused);
            self.delays.note_outcome(outcome);
            refusals.after_batch(are_all_refused).await;
        }
        partitions
    }

    /// The oldest garbage whose time had come when this node last searched.
    pub(crate) fn overdue(&self) -> Option<Overdue> {
        let longest = self.delays.longest()?;
        if self.paused().is_empty() {
            return Some(longest);
        }
        Some(Overdue::new(longest.overdue_ms, OverdueCause::Member))
    }

    /// Why the garbage of some partitions cannot be collected now. Empty if all can.
    pub(crate) fn paused(&self) -> String {
        // The next pass may be minutes away, and the member may be back by now.
        let paused = self.paused.lock().clone();
        missing(&self.core, &self.core.cluster.view(), &paused).unwrap_or_default()
    }

    /// Collects `key` if this node has a damaged record of it that consists of garbage only, and
    /// the grace period is over. The other replicas may have removed theirs, so the first home
    /// replica would not start a round.
    pub(crate) async fn collect_damaged(
        &self,
        view: &Arc<View>,
        key: &Key,
    ) -> Result<(), StorageError> {
        let core = &self.core;
        let is_time = |garbage: Garbage| match garbage.leaves_nothing {
            true => is_due(view, &key.bucket, garbage, core.now()),
            false => garbage.leaves_nothing_at(expected_cutoff_ms(core)),
        };
        self.collect_key(view, key, is_time).await
    }

    /// Runs a round for one record of this node.
    async fn collect_key(
        &self,
        view: &Arc<View>,
        key: &Key,
        is_time: impl Fn(Garbage) -> bool,
    ) -> Result<(), StorageError> {
        let core = &self.core;
        let Some(RecordSummary { digest, garbage }) =
            core.replica.trees.committed_summary(&key.at())?
        else {
            return Ok(());
        };
        if is_time(garbage)
            && core.cluster.serving(view).is_ok()
            && missing(core, view, &[key.partition.0]).is_none()
        {
            let asked = GcKey { bucket: key.bucket.clone(), key: key.key.clone().into(), digest };
            collect(core, view, vec![(key.partition.0, vec![asked])]).await;
        }
        Ok(())
    }
}

/// Waits for the next batch, while the `running` ones go on. Adds the partitions of those that end.
async fn beside(
    gather: impl Future<Output = Batch>,
    running: &mut FuturesUnordered<impl Future<Output = Vec<u32>>>,
    ended: &mut Vec<u32>,
) -> Batch {
    let mut gather = pin!(gather);
    loop {
        tokio::select! {
            biased;
            Some(partitions) = running.next() => ended.extend(partitions),
            batch = &mut gather => return batch,
        }
    }
}

fn is_issuer(core: &Core, partition: u32) -> bool {
    core.partitions.members(PartitionId(partition)).homes.first() == Some(&core.cluster.me.id)
}

fn period_of(view: &View) -> Duration {
    let graces = view.buckets.iter().map(|(_, properties)| properties.grace_ms);
    let grace_ms = graces.chain([view.buckets.get("").grace_ms]).min().unwrap_or(u64::MAX);
    let period = Duration::from_millis(grace_ms / 16);
    let of_members = PERIOD_PER_MEMBER * round_size(view) as u32;
    period.max(of_members).clamp(PERIOD_MIN, PERIOD_MAX)
}

/// Why a round of one of these partitions cannot succeed now.
pub(super) fn missing(core: &Core, view: &View, partitions: &[u32]) -> Option<String> {
    let node = partitions.first().and_then(|_| disk_that_may_return(core, view));
    node.map(has_new_disk).or_else(|| absent(core, view, partitions))
}

fn has_new_disk(node: NodeId) -> String {
    format!("{node} has a new disk: tombstones and old context entries stay until it is refilled")
}

/// Names a keeper of these partitions that cannot be reached, or that a round would not ask.
fn absent(core: &Core, view: &View, partitions: &[u32]) -> Option<String> {
    let (mut down, mut former) = (BTreeSet::new(), BTreeSet::new());
    for &partition in partitions {
        core.partitions.look(partition, |part| {
            down.extend(wanted(view, partition, &part.members));
            former.extend(awaited(view, partition, part));
        });
    }
    down.extend(&former);
    if view.are_keepers_limited
        && !all_placed(core)
        && let Some(node) =
            with_missing_disks(core, view, |_| true).iter().find(|it| down.contains(it))
    {
        return Some(has_new_disk(*node));
    }
    down.retain(|node| !is_up(core, node));
    let Some(first) = down.first() else {
        let node = former.iter().find(|node| **node != core.cluster.me.id)?;
        return Some(format!(
            "{node} may still hold a partition that it no longer needs: tombstones and old context entries stay until it has handed over its records and hints"
        ));
    };
    let within = if view.are_keepers_limited { "in the partitions that it may keep, " } else { "" };
    Some(format!(
        "{} of the members cannot be reached, {first} for one: {within}tombstones and old context entries stay until it is back or removed",
        down.len()
    ))
}
