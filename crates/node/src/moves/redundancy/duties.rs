//! A member's part in the refills of new disks: it delivers its hints, and then spreads its data.
//!
//! The progress is kept in memory. After a restart the member begins again, which only costs time.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_proto::{RedundancyReply, Refill};
use dynkv_replica::hints::Moment;
use dynkv_ring::NodeId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

use crate::{
    background::Work,
    cluster::View,
    moves::redundancy::{
        FORMER_KEEPERS, HINTS_UNKNOWN, PERIOD, RedundancyWatch, SPREADING, keeps_hints,
    },
    placement::{
        is_up,
        wanted::{awaited, wanting},
    },
};

/// The work of this node for the latest refill of each member.
#[derive(Default)]
pub(super) struct Duties {
    /// The id of the refill, and when it first asked about hints.
    asked: Mutex<BTreeMap<NodeId, (u64, Moment)>>,
    spreads: Mutex<BTreeMap<NodeId, Spread>>,
    spread_wanted: Notify,
}

/// The partitions that a refill concerns. `None` stands for all.
type Concerned = Option<BTreeSet<u32>>;

#[derive(Clone)]
struct Spread {
    /// The id of the refill.
    id: u64,
    partitions: Concerned,
    is_done: bool,
}

impl Duties {
    /// Begins to spread this node's data, once for each refill. Returns whether that is done.
    fn spread_for(&self, node: NodeId, id: u64, partitions: Concerned) -> bool {
        let mut spreads = self.spreads.lock();
        match spreads.get(&node) {
            Some(known) if known.id == id => known.is_done,
            _ => {
                spreads.insert(node, Spread { id, partitions, is_done: false });
                self.spread_wanted.notify_one();
                false
            }
        }
    }

    pub(super) fn is_spreading(&self) -> bool {
        self.spreads.lock().values().any(|spread| !spread.is_done)
    }
}

impl RedundancyWatch {
    /// Answers a question of the refill of `node`. This node passes if there are no obstacles.
    pub(crate) async fn answer_refill(
        &self,
        node: NodeId,
        refill: &Refill,
        is_narrow: bool,
    ) -> RedundancyReply {
        let view = self.core.cluster.view();
        let partitions = is_narrow.then(|| wanting(&view, node));
        let obstacle = if partitions.as_ref().is_some_and(|it| self.lists_others(&view, node, it)) {
            Some(FORMER_KEEPERS.into())
        } else if refill.spreads {
            (!self.duties.spread_for(node, refill.id, partitions)).then(|| SPREADING.into())
        } else {
            self.undelivered_hints(node, refill.id, partitions).await
        };
        self.reply(obstacle)
    }

    /// Whether the lost disk of `node` may have kept other partitions than those `wanting` it, or
    /// these may have other keepers than they want.
    fn lists_others(&self, view: &View, node: NodeId, wanting: &BTreeSet<u32>) -> bool {
        let core = &self.core;
        core.partitions.held().into_iter().any(|partition| {
            let awaited = core.partitions.look(partition, |part| awaited(view, partition, part));
            awaited.contains(&node) || wanting.contains(&partition) && !awaited.is_empty()
        })
    }

    /// Names hints from before the refill's first question. Later hints hold writes that the lost
    /// disk never had.
    async fn undelivered_hints(
        &self,
        node: NodeId,
        id: u64,
        partitions: Concerned,
    ) -> Option<String> {
        let hints = &self.core.replica.hints;
        let targets = match partitions {
            None => hints.targets(),
            Some(all) => Option::from_iter(all.into_iter().map(|it| hints.targets_in(it)))
                .map(|each: Vec<_>| each.concat()),
        };
        let Some(targets) = targets else { return Some(HINTS_UNKNOWN.into()) };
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
            let is_concerned = |partition: &u32| {
                let mut open = wanted.values().filter(|spread| !spread.is_done);
                open.any(|it| it.partitions.as_ref().is_none_or(|all| all.contains(partition)))
            };
            while !self.spread(is_concerned, &mut pushed).await {
                sleep(PERIOD).await;
            }
            for (node, spread) in self.duties.spreads.lock().iter_mut() {
                spread.is_done = wanted.get(node).is_some_and(|before| before.id == spread.id);
            }
        }
    }

    /// Sends the other replicas of this node's partitions what they lack, and notes each success in
    /// `pushed`. So the replicas need not be up at the same time. Returns whether none is left.
    async fn spread(
        &self,
        is_concerned: impl Fn(&u32) -> bool,
        pushed: &mut BTreeSet<(u32, NodeId)>,
    ) -> bool {
        let core = &self.core;
        let (me, mut is_done) = (core.cluster.me.id, true);
        for partition in core.cluster.view().membership.partitions().ids() {
            let members = core.partitions.members(partition);
            if !members.homes.contains(&me) || !is_concerned(&partition.0) {
                continue;
            }
            let is_left = |home: &&NodeId| **home != me && !pushed.contains(&(partition.0, **home));
            let pushes = members.homes.iter().filter(is_left).map(|&home| async move {
                let push = self.anti_entropy.push_all(home, partition.0);
                let is_pushed = is_up(core, &home) && matches!(push.await, Ok(true));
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
