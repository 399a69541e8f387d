//! The issuer's part in garbage collection rounds. The first home replica of a partition issues its
//! rounds, one at a time. This only avoids duplicate work: rounds of several issuers are safe.

use std::{sync::Arc, time::Duration};

use dynkv_proto::GcKey;
use dynkv_ring::NodeId;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    cluster::View,
    core::Core,
    gc::{
        batch::{Batches, permit},
        candidates::{Walk, expected_cutoff_ms, is_due},
        rounds::collect,
        service::GarbageCollector,
    },
    placement::losses::disk_that_may_return,
    planted::{self, Bug},
    record::{Key, parse_record_key},
    replica::{
        garbage::{CUTOFF_MARGIN_MS, Garbage},
        trees::index::RecordSummary,
    },
    storage::StorageError,
};

/// Limits for the time between two passes over all partitions. Between them, it is a sixteenth of
/// the shortest grace period.
const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(600);

/// The period is at least this long for each member, so that a larger cluster runs fewer and fuller
/// batches.
const PERIOD_PER_MEMBER: Duration = Duration::from_millis(125);

/// The pause before the rounds for crowded maps. It lets the change that asked for them reach all
/// replicas, and limits their rate.
const CROWDED_PAUSE: Duration = Duration::from_millis(500);

impl GarbageCollector {
    /// Collects garbage until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        loop {
            let mut changes = core.cluster.subscribe();
            let period = self.pass().await;
            let begun = Instant::now();
            let mut next = begun + period;
            // A shorter grace period takes effect at once.
            while timeout_at(next, changes.changed()).await.is_ok() {
                next = next.min(begun + period_of(&core.cluster.view()));
            }
        }
    }

    /// Collects the old changes of maps that cannot wait for the next pass, until the node stops.
    pub(crate) async fn run_for_crowded_maps(self: Arc<Self>) {
        let core = &self.core;
        loop {
            core.replica.crowded.wake.notified().await;
            sleep(CROWDED_PAUSE).await;
            for record in core.replica.crowded.take() {
                let view = core.cluster.view();
                let Some((bucket, key)) = parse_record_key(&record) else { continue };
                let key = Key::new(bucket, key, view.membership.partitions());
                if let Err(error) = self.collect_key(&view, &key, |_| true).await {
                    tracing::debug!(%error, "the old changes of a map were not collected");
                }
            }
        }
    }

    /// Collects the garbage of all partitions that this node issues rounds for. Returns the time
    /// until the next pass.
    async fn pass(&self) -> Duration {
        let core = &self.core;
        let view = core.cluster.view();
        if core.cluster.serving(&view).is_err() {
            return PERIOD_MIN;
        }
        self.drain_pool().await;
        let issued = view.membership.partitions().ids().filter(|partition| {
            core.configurations.members(*partition).homes.first() == Some(&core.cluster.me.id)
        });
        let mut batches =
            Batches::new(issued.filter_map(|partition| Walk::new(&view, partition.0)));
        let (mut paused, mut reason) = (0, String::new());
        while let Some(batch) = batches.next(core, &view).await {
            if batch.rounds.is_empty() {
                continue;
            }
            let _permit = permit(core, batch.is_backlog).await;
            match missing(core, &view) {
                Some(why) => {
                    (paused, reason) = (paused + batch.rounds.len() as i64, why);
                    batches.skip(&batch);
                }
                None if self.offer(&view, &batch).await => {}
                None => collect(core, &view, batch.rounds).await,
            }
        }
        for error in batches.unreadable {
            (paused, reason) = (paused + 1, error.to_string());
        }
        core.metrics.gc_paused.set(paused);
        self.paused.set(reason);
        period_of(&view)
    }

    /// Why no round can succeed now.
    pub(super) fn missing(&self) -> Option<String> {
        missing(&self.core, &self.core.cluster.view())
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
        if is_time(garbage) && core.cluster.serving(view).is_ok() && missing(core, view).is_none() {
            let asked = GcKey { bucket: key.bucket.clone(), key: key.key.clone().into(), digest };
            collect(core, view, vec![(key.partition.0, vec![asked])]).await;
        }
        Ok(())
    }
}

fn period_of(view: &View) -> Duration {
    let graces = view.buckets.iter().map(|(_, properties)| properties.grace_ms);
    let grace_ms = graces.chain([view.buckets.get("").grace_ms]).min().unwrap_or(u64::MAX);
    // Expired values wait for a pass at most as long as they have lived, or as the margin.
    let ttls_ms = view.buckets.ttls_ms().map(|(_, ttl_ms)| ttl_ms.max(CUTOFF_MARGIN_MS));
    let period = Duration::from_millis(ttls_ms.fold(grace_ms / 16, u64::min));
    let of_members = PERIOD_PER_MEMBER * view.membership.members().len() as u32;
    period.max(of_members).clamp(PERIOD_MIN, PERIOD_MAX)
}

/// Why no round can succeed now: a missing disk, or a member that cannot be reached.
fn missing(core: &Core, view: &View) -> Option<String> {
    if let Some(node) = disk_that_may_return(core, view) {
        return Some(format!(
            "{node} has a new disk: tombstones and old context entries stay until it is refilled"
        ));
    }
    let members = view.membership.members().map(|state| state.member.id);
    let down: Vec<NodeId> =
        members.filter(|id| *id != core.cluster.me.id && !core.peers.is_reachable(*id)).collect();
    let first = down
        .first()
        .filter(|_| !planted::is(Bug::GcReachableOnly) && !planted::is(Bug::TombstoneByTime))?;
    Some(format!(
        "{} of the members cannot be reached, {first} for one: tombstones and old context entries stay until it is back or removed",
        down.len()
    ))
}
