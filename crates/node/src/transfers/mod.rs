//! Progress and rate limit of partitions that move to this node or away from it.
//!
//! The ring and the configurations determine which partitions have to move. Anti-entropy copies the
//! states, and records here what it has copied.

pub(crate) mod copied;
mod limit;
mod meter;
mod pace;
mod reason;
mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use dynkv_proto::{
    Failure, FailureCode, LimitTransfersReply, ProgressReply, Transfer, TransferState,
    TransfersReply,
};
use dynkv_ring::{NodeId, PartitionId};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use self::{
    copied::CopiedPartitions,
    limit::Limit,
    meter::Meter,
    pace::Pace,
    reason::{reason, recent_error},
    survey::{Partitions, Survey, TransferKey},
};
use crate::{
    cluster::View,
    core::Core,
    placement::{all_placed, misplaced, receives, target},
};

/// How often the gauges are updated.
const PERIOD: Duration = Duration::from_secs(1);

/// A transfer without progress for this long is reported as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// The lowest limit that can be set, in bytes per second.
const LIMIT_MIN: u64 = 1024;

type Meters = BTreeMap<TransferKey, Meter>;

/// The transfers of partitions between this node and others.
pub(crate) struct Transfers {
    core: Arc<Core>,
    pub(crate) copied: CopiedPartitions,
    /// The limit on bytes received in a second.
    pub(crate) limit: Limit,
    pub(crate) pace: Pace,
    meters: Mutex<Meters>,
    /// For each source, the partitions to copy since there was last nothing to receive.
    begun: Mutex<BTreeMap<NodeId, BTreeSet<u32>>>,
}

impl Transfers {
    pub(crate) fn new(core: Arc<Core>) -> Transfers {
        Transfers {
            core,
            copied: CopiedPartitions::default(),
            limit: Limit::new(),
            pace: Pace::default(),
            meters: Mutex::default(),
            begun: Mutex::default(),
        }
    }

    fn meters(&self) -> MutexGuard<'_, Meters> {
        // Changes are plain arithmetic: a panic leaves no partial one.
        self.meters.lock()
    }

    fn count(&self, state: TransferState, peer: NodeId, records: u64, bytes: u64) {
        let now = Instant::now();
        self.meters()
            .entry((state, peer))
            .or_insert_with(|| Meter::new(now))
            .moved(now, records, bytes);
    }

    /// Counts states that this node has received from `peer`.
    pub(crate) fn count_received(
        &self,
        peer: NodeId,
        partition: PartitionId,
        records: u64,
        bytes: u64,
    ) {
        let core = &self.core;
        if receives(core, &core.cluster.view(), partition, core.cluster.me.id) {
            core.metrics.transfer_bytes_received.inc_by(bytes);
            self.begun.lock().entry(peer).or_default().insert(partition.0);
            self.count(TransferState::Receiving, peer, records, bytes);
        }
    }

    /// Counts a state that `peer` has received from this node.
    pub(crate) fn count_given(&self, peer: NodeId, partition: PartitionId, bytes: u64) {
        let core = &self.core;
        if !core.partitions.members(partition).homes.contains(&core.cluster.me.id) {
            self.count(TransferState::HandingOver, peer, 1, bytes);
        }
    }

    /// Records why the latest attempt with `peer` has failed.
    pub(crate) fn failed(&self, state: TransferState, peer: NodeId, error: impl ToString) {
        let now = Instant::now();
        let mut meters = self.meters();
        meters.entry((state, peer)).or_insert_with(|| Meter::new(now)).error =
            Some((now, error.to_string()));
    }

    /// Records that the latest attempt with `peer` has succeeded.
    pub(crate) fn succeeded(&self, state: TransferState, peer: NodeId) {
        if let Some(meter) = self.meters().get_mut(&(state, peer)) {
            meter.error = None;
        }
    }

    /// Whether `peer` is copying a partition, or this node is copying it from `peer`. Ordinary
    /// comparisons leave the partition alone until the copy is complete.
    pub(crate) fn is_being_copied(
        &self,
        view: &View,
        partition: PartitionId,
        peer: NodeId,
    ) -> bool {
        let core = &self.core;
        receives(core, view, partition, peer)
            || receives(core, view, partition, core.cluster.me.id)
                && !self.copied.is_copied(partition, &peer)
    }

    /// Updates the gauges until the node stops. A node that joins takes the pace of the others.
    pub(crate) async fn run(self: Arc<Self>) {
        let cluster = &self.core.cluster;
        let mut is_new = cluster.view().membership.member(&cluster.me.id).is_none();
        loop {
            self.review();
            if is_new && cluster.serving(&cluster.view()).is_ok() {
                is_new = false;
                self.pace.adopt(&self.core).await;
            }
            sleep(PERIOD).await;
        }
    }

    fn review(&self) {
        let core = &self.core;
        let survey =
            if all_placed(core) { Survey::default() } else { Survey::new(core, &self.copied) };
        let now = Instant::now();
        self.note_begun(&survey);
        let mut stalled = 0;
        let mut meters = self.meters();
        meters.retain(|key, _| survey.by.contains_key(key));
        for (key, partitions) in &survey.by {
            let meter = meters.entry(*key).or_insert_with(|| Meter::new(now));
            let counted = (partitions.all.len(), partitions.read.len());
            if meter.counted != counted {
                meter.counted = counted;
                meter.moved_at = now;
            }
            stalled += i64::from(self.is_stalled(key.0, now.duration_since(meter.moved_at)));
        }
        core.metrics.partitions_to_receive.set(survey.to_receive.into());
        core.metrics.partitions_to_give_up.set(survey.to_give_up.into());
        core.metrics.transfers_stalled.set(stalled);
    }

    fn note_begun(&self, survey: &Survey) {
        let mut begun = self.begun.lock();
        if survey.to_receive == 0 {
            begun.clear();
        }
        for ((state, peer), partitions) in &survey.by {
            if *state == TransferState::Receiving {
                begun.entry(*peer).or_default().extend(&partitions.all);
            }
        }
    }

    /// Answers [`Progress`](dynkv_proto::Progress).
    pub(crate) fn progress(&self) -> ProgressReply {
        let (core, view) = (&self.core, self.core.cluster.view());
        let survey = Survey::new(core, &self.copied);
        self.note_begun(&survey);
        let open = survey.by.iter().filter(|((state, _), _)| *state == TransferState::Receiving);
        let open: BTreeSet<u32> = open.flat_map(|(_, open)| open.all.iter().copied()).collect();
        // A later change may have given a partition to another node.
        let is_mine = |partition: &u32| {
            target(&view, PartitionId(*partition)).iter().any(|it| it.node == core.cluster.me.id)
        };
        let begun = self.begun.lock();
        let finished = begun
            .iter()
            .map(|(peer, all)| (*peer, all.difference(&open).copied().filter(is_mine).collect()));
        ProgressReply { finished: finished.collect(), pace: self.pace.get() }
    }

    /// Whether an idle transfer is stalled. It is not if it waits for the limit, or if the peer
    /// does the work and reports on it.
    fn is_stalled(&self, state: TransferState, idle: Duration) -> bool {
        let waits = match state {
            TransferState::Serving => true,
            TransferState::Receiving => self.limit.is_waited_for(),
            TransferState::Received | TransferState::HandingOver => false,
        };
        idle >= STALLED_AFTER && !waits
    }

    /// Answers [`Transfers`](dynkv_proto::Transfers) with the progress of each transfer.
    pub(crate) fn status(&self) -> TransfersReply {
        let core = &self.core;
        let Survey { to_receive, to_give_up, by } = Survey::new(core, &self.copied);
        let now = Instant::now();
        let meters = self.meters();
        let transfer = |((state, peer), partitions): (TransferKey, Partitions)| {
            let meter = meters.get(&(state, peer));
            let idle = meter.map_or(Duration::ZERO, |meter| now.duration_since(meter.moved_at));
            let error = meter.and_then(|meter| recent_error(meter, now));
            Transfer {
                state,
                peer,
                reason: reason(core, self.limit.is_waited_for(), state, peer, &partitions, error),
                partitions: partitions.all,
                read: partitions.read,
                records: meter.map_or(0, |meter| meter.records),
                bytes: meter.map_or(0, |meter| meter.bytes),
                rate_bytes: meter.map_or(0, |meter| meter.rate(now)),
                idle_ms: idle.as_millis() as u64,
                stalled: self.is_stalled(state, idle),
            }
        };
        TransfersReply {
            node: core.cluster.me.id,
            limit_bytes: self.limit.get(),
            to_receive,
            to_give_up,
            transfers: by.into_iter().map(transfer).collect(),
            // Before the other members know of a new disk, it seems to have its data.
            misplaced: misplaced(core).is_some() || !core.cluster.is_admitted(),
            background_share: core.background.share(),
            // No partition is given up before an operator has acknowledged the loss.
            lost: 0,
        }
    }

    /// Answers [`LimitTransfers`](dynkv_proto::LimitTransfers).
    pub(crate) fn set_limit(&self, bytes: Option<u64>) -> Result<LimitTransfersReply, Failure> {
        if bytes.is_some_and(|bytes| bytes < LIMIT_MIN) {
            let message = format!(
                "a limit of less than {LIMIT_MIN} bytes per second would stop the transfers: set a higher one"
            );
            return Err(Failure::not_done(FailureCode::Invalid, message));
        }
        Ok(LimitTransfersReply { before_bytes: self.limit.set(bytes) })
    }
}
