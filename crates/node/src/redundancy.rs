//! Tells whether data lacks copies, and decides when a new disk has made up for a lost one.
//!
//! Invariant: when a refill ends, each write that the lost disk held is on all home replicas, if
//! any other disk had it. To copy the partitions is not enough: the other copy may be a hint, and
//! the lost one may have been. See `docs/protocols/lost-disks.md`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{FailureCode, Frame, Redundancy, RedundancyReply};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::sleep};

use crate::{
    anti_entropy::AntiEntropy,
    cluster::disk::REFILLING,
    core::Core,
    data_dir::DataDir,
    peers::PeerError,
    placement::{all_placed, losses},
    planted::{self, Bug},
    storage::{DiskProblem, Space, write_durably},
};

const PERIOD: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// For each node with a new disk: its id, and whether this node has spread its data since.
type Spreads = BTreeMap<NodeId, (u64, bool)>;

pub(crate) struct RedundancyWatch {
    core: Arc<Core>,
    anti_entropy: Arc<AntiEntropy>,
    spreads: Mutex<Spreads>,
    spread_wanted: Notify,
}

impl RedundancyWatch {
    pub(crate) fn new(core: Arc<Core>, anti_entropy: Arc<AntiEntropy>) -> RedundancyWatch {
        RedundancyWatch {
            core,
            anti_entropy,
            spreads: Mutex::default(),
            spread_wanted: Notify::new(),
        }
    }

    fn spreads(&self) -> MutexGuard<'_, Spreads> {
        self.spreads.lock()
    }

    /// Reports missing copies. Begins to spread this node's data if `new_disk` is new to it.
    pub(crate) fn answer(&self, new_disk: Option<(NodeId, u64)>) -> RedundancyReply {
        let core = &self.core;
        let view = core.cluster.view();
        let mut spreads = self.spreads();
        if let Some((node, disk)) = new_disk
            && spreads.get(&node).is_none_or(|(known, _)| *known != disk)
        {
            spreads.insert(node, (disk, false));
            self.spread_wanted.notify_one();
        }
        let is_spreading = spreads.values().any(|(_, done)| !done);
        drop(spreads);
        let hints = match core.replica.hints.targets() {
            None => Some("it does not know its hints at the moment".into()),
            Some(targets) => targets.first().map(|target| format!("it keeps hints for {target}")),
        };
        let (waiting, awaited) = losses::waiting(core, &view);
        let moves = if waiting > 0 {
            "partitions wait for lost disks"
        } else {
            "partitions are being copied"
        };
        // A full store lacks no copy by itself, and the remedy is to replace its disk.
        let disk_problem = core.replica.storage.problem().filter(|problem| {
            !matches!(problem, DiskProblem::NearlyFull { .. } | DiskProblem::MemoryFull { .. })
        });
        let obstacles = [
            core.cluster.serving(&view).err().map(|reason| reason.to_string()),
            disk_problem.map(|problem| problem.to_string()),
            (!all_placed(core)).then(|| moves.into()),
            hints.filter(|_| !planted::is(Bug::RefilledDespiteHints)),
            is_spreading.then(|| "it sends other replicas what they lack".into()),
        ];
        let is_refilling = self.is_refilling();
        let data_dir = core.data_dir.lock();
        RedundancyReply {
            view: view.digest,
            obstacles: obstacles.into_iter().flatten().collect(),
            is_refilling,
            waiting,
            awaited,
            set_aside: data_dir.as_ref().map(DataDir::stores_aside).unwrap_or_default(),
        }
    }

    fn is_refilling(&self) -> bool {
        !matches!(self.core.replica.storage.get(Space::Meta, &REFILLING), Ok(None))
    }

    /// Ends this node's refill, and helps those of others, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.end_refill(), self.spread_when_wanted());
    }

    async fn end_refill(&self) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        while !core.cluster.is_admitted() {
            changes.changed().await;
        }
        // First all hints reach a home replica, then the home replicas pass them on.
        let spread_for =
            Some(core.cluster.me.disk).filter(|_| !planted::is(Bug::RefilledWithoutSpreading));
        while self.is_refilling() {
            sleep(PERIOD).await;
            if self.all_are_clear(None).await
                && self.all_are_clear(spread_for).await
                && write_durably(&*core.replica.storage, vec![(Space::Meta, REFILLING, None)])
                    .await
                    .is_ok()
            {
                tracing::info!("this node's disk is refilled");
            }
        }
    }

    /// Whether all members have this node's view, and know of no missing copy.
    async fn all_are_clear(&self, spread_for: Option<u64>) -> bool {
        let core = &self.core;
        let (view, me) = (core.cluster.view(), core.cluster.me.id);
        let is_clear =
            |reply: RedundancyReply| reply.obstacles.is_empty() && reply.view == view.digest;
        let others = view.membership.members().map(|state| state.member.id).filter(|id| *id != me);
        let asked: Vec<_> = others
            .map(|other| {
                let frame = Frame::new(&Redundancy { spread_for }, Bytes::new());
                core.peers.request::<RedundancyReply>(other, Class::Background, frame, CALL_TIMEOUT)
            })
            .collect();
        is_clear(self.answer(spread_for.map(|disk| (me, disk))))
            && join_all(asked).await.into_iter().all(|answer| match answer {
                Ok((reply, _)) => is_clear(reply),
                // An older version cannot tell, and an upgrade must not wait for itself.
                Err(PeerError::Refused(failure)) => failure.code == FailureCode::UnknownKind,
                Err(_) => false,
            })
    }

    async fn spread_when_wanted(&self) {
        loop {
            self.spread_wanted.notified().await;
            let wanted = self.spreads().clone();
            for partition in self.core.cluster.view().membership.partitions().ids() {
                while !self.spread(partition).await {
                    sleep(PERIOD).await;
                }
            }
            for (node, (disk, done)) in self.spreads().iter_mut() {
                *done = wanted.get(node).is_some_and(|(before, _)| before == disk);
            }
        }
    }

    /// Sends the other replicas of a partition what they lack. Returns whether they have it.
    async fn spread(&self, partition: PartitionId) -> bool {
        let (me, members) = (self.core.cluster.me.id, self.core.configurations.members(partition));
        if !members.homes.contains(&me) {
            return true;
        }
        let others = members.homes.iter().filter(|home| **home != me);
        let pushed =
            join_all(others.map(|home| self.anti_entropy.push_all(*home, partition.0))).await;
        pushed.iter().all(|pushed| matches!(pushed, Ok(true)))
    }
}
