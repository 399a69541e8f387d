//! A member's part in the refills of new disks: it delivers its hints, and then spreads its data.
//!
//! The progress is kept in memory. After a restart the member begins again, which only costs time.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_proto::{RedundancyReply, Refill};
use dynkv_ring::NodeId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

use crate::{
    background::Work,
    placement::is_up,
    planted::{self, Bug},
    redundancy::{HINTS_UNKNOWN, PERIOD, RedundancyWatch, SPREADING, keeps_hints},
    replica::hints::Moment,
};

/// The work of this node for the latest refill of each member.
#[derive(Default)]
pub(super) struct Duties {
    /// The id of the refill, and when it first asked about hints.
    asked: Mutex<BTreeMap<NodeId, (u64, Moment)>>,
    /// The id of the refill, and whether this node has spread its data for it.
    spreads: Mutex<BTreeMap<NodeId, (u64, bool)>>,
    spread_wanted: Notify,
}

impl Duties {
    /// Begins to spread this node's data, once for each refill. Returns whether that is done.
    pub(super) fn spread_for(&self, node: NodeId, id: u64) -> bool {
        let mut spreads = self.spreads.lock();
        match spreads.get(&node) {
            Some((known, is_done)) if *known == id => *is_done,
            _ => {
                spreads.insert(node, (id, false));
                self.spread_wanted.notify_one();
                false
            }
        }
    }

    pub(super) fn is_spreading(&self) -> bool {
        self.spreads.lock().values().any(|(_, is_done)| !is_done)
    }
}

impl RedundancyWatch {
    /// Answers a question of the refill of `node`. This node passes if there are no obstacles.
    pub(crate) async fn answer_refill(&self, node: NodeId, refill: &Refill) -> RedundancyReply {
        let obstacle = match refill.spreads {
            true => (!self.duties.spread_for(node, refill.id)).then(|| SPREADING.into()),
            false => self.undelivered_hints(node, refill.id).await,
        };
        self.reply(obstacle)
    }

    /// Names hints from before the refill's first question. Later hints hold writes that the lost
    /// disk never had.
    async fn undelivered_hints(&self, node: NodeId, id: u64) -> Option<String> {
        if planted::is(Bug::RefilledDespiteHints) {
            return None;
        }
        let hints = &self.core.replica.hints;
        let Some(targets) = hints.targets() else { return Some(HINTS_UNKNOWN.into()) };
        let asked = {
            let mut asked = self.duties.asked.lock();
            asked.retain(|other, (known, _)| *other != node || *known == id);
            asked.entry(node).or_insert_with(|| (id, hints.now())).1
        };
        let owed = self.core.read_apart(Work::HintDelivery, move |replica| {
            targets.into_iter().find(|target| replica.hints.owes(target, asked).unwrap_or(true))
        });
        owed.await.map_or(Some(HINTS_UNKNOWN.into()), |target| target.as_ref().map(keeps_hints))
    }

    pub(super) async fn spread_when_wanted(&self) {
        loop {
            self.duties.spread_wanted.notified().await;
            let wanted = self.duties.spreads.lock().clone();
            let mut pushed = BTreeSet::new();
            while !self.spread(&mut pushed).await {
                sleep(PERIOD).await;
            }
            for (node, (id, is_done)) in self.duties.spreads.lock().iter_mut() {
                *is_done = wanted.get(node).is_some_and(|(before, _)| before == id);
            }
        }
    }

    /// Sends the other replicas of this node's partitions what they lack, and notes each success in
    /// `pushed`. So the replicas need not be up at the same time. Returns whether none is left.
    async fn spread(&self, pushed: &mut BTreeSet<(u32, NodeId)>) -> bool {
        let core = &self.core;
        let (me, mut is_done) = (core.cluster.me.id, true);
        for partition in core.cluster.view().membership.partitions().ids() {
            let members = core.configurations.members(partition);
            if !members.homes.contains(&me) {
                continue;
            }
            let is_left = |home: &&NodeId| **home != me && !pushed.contains(&(partition.0, **home));
            let pushes = members.homes.iter().filter(is_left).map(|&home| async move {
                let push = self.anti_entropy.push_all(home, partition.0);
                let is_pushed = match is_up(core, &home) {
                    true => matches!(push.await, Ok(true)),
                    false => planted::is(Bug::RefillSkipsAbsent),
                };
                is_pushed.then_some(home)
            });
            for home in join_all(pushes).await {
                is_done &= home.is_some();
                pushed.extend(home.map(|home| (partition.0, home)));
            }
        }
        is_done
    }
}
