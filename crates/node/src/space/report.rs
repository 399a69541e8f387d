//! Tells operators how much a node keeps for absent members, and how fast its data grows.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use dynkv_proto::{DiskUseReply, Failure, FailureCode, TreePosition};
use dynkv_replica::{Replica, trees::index};
use dynkv_ring::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{background::Work, core::Core, gc::GarbageCollector, placement::is_up};

/// How often the size of the data is noted, and how many notes are kept: those of ten minutes.
const PERIOD: Duration = Duration::from_secs(15);
const SIZES_MAX: usize = 40;

/// Entries of the index that are counted. It is ordered by a hash, so they are a random sample.
const SAMPLE: usize = 4096;

/// Answers [`dynkv_proto::DiskUse`].
pub(crate) struct DiskReport {
    core: Arc<Core>,
    /// The live bytes of the store, the oldest first.
    sizes: Mutex<VecDeque<(Instant, u64)>>,
    gc: Arc<GarbageCollector>,
}

impl DiskReport {
    pub(crate) fn new(core: Arc<Core>, gc: Arc<GarbageCollector>) -> DiskReport {
        DiskReport { core, sizes: Mutex::default(), gc }
    }

    /// Measures the growth until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut had_all = true;
        loop {
            sleep(PERIOD).await;
            // The data grows at another rate while a member is absent.
            let has_all = self.absent().is_empty();
            if std::mem::replace(&mut had_all, has_all) != has_all {
                self.sizes.lock().clear();
            }
            let size = (Instant::now(), self.core.replica.storage.stats().live_bytes);
            let mut sizes = self.sizes.lock();
            if sizes.len() == SIZES_MAX {
                sizes.pop_front();
            }
            sizes.push_back(size);
        }
    }

    fn absent(&self) -> Vec<NodeId> {
        let view = self.core.cluster.view();
        let members = view.membership.members().map(|state| state.member.id);
        members.filter(|member| !is_up(&self.core, member)).collect()
    }

    pub(crate) async fn reply(&self) -> Result<DiskUseReply, Failure> {
        let (mut reply, replica) = (DiskUseReply::default(), &self.core.replica);
        reply.absent = self.absent();
        reply.overdue = self.gc.overdue();
        let stats = replica.storage.stats();
        reply.free_bytes = Some(stats.free_bytes).filter(|bytes| *bytes < u64::MAX);
        let oldest = self.sizes.lock().front().copied().filter(|(at, _)| at.elapsed() >= PERIOD);
        reply.growth_bytes_per_s = oldest
            .map(|(at, bytes)| stats.live_bytes.saturating_sub(bytes) / at.elapsed().as_secs());
        if reply.absent.is_empty() {
            return Ok(reply);
        }
        let totals = replica.hints.totals();
        for totals in reply.absent.iter().filter_map(|target| totals.get(target)) {
            reply.hints += totals.hints;
            reply.hint_bytes += totals.bytes;
        }
        let read = |replica: &Arc<Replica>| {
            index::page(&*replica.storage, TreePosition(0), TreePosition(u128::MAX), SAMPLE)
        };
        let (sample, is_all) =
            self.core.read_apart(Work::GarbageCollection, read).await.flatten().map_err(
                |error| {
                    let message = format!("node {}: {error}", self.core.cluster.me.id);
                    Failure::not_done(FailureCode::Storage, message)
                },
            )?;
        let records = replica.trees.records().unwrap_or(stats.records);
        let scaled = |count: u64| match is_all {
            true => count,
            false => count.saturating_mul(records) / SAMPLE as u64,
        };
        let garbage = || sample.iter().map(|entry| entry.summary.garbage);
        reply.tombstones = scaled(garbage().filter(|it| it.leaves_nothing).count() as u64);
        reply.hollow_versions = scaled(garbage().map(|it| u64::from(it.hollow)).sum());
        Ok(reply)
    }
}
