//! Notes which members have outgrown the former, smaller quorums of the cluster.
//!
//! Invariant: a member has passed a stage only if it can no longer acknowledge a write with the
//! quorums of that stage, and has handed on the writes that it has acknowledged so. If it has lost
//! a disk before that, it passes only after the disk has returned or was given up. A member
//! that has counted singly beside the other nodes of its host must catch up once in the same way.
//! See `docs/internals/protocols/verdicts.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_datadir::disk::CAUGHT_UP;
use dynkv_net::Class;
use dynkv_proto::{Frame, Holder, Holding, HoldingReply, Holdings, Request, Status, Transfers};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_store::{Space, write_durably};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    cluster::{View, notes},
    core::Core,
    placement::{
        has_its_disk, holder, is_up,
        losses::{Fate, fate},
    },
};

const PASSED: Bytes = Bytes::from_static(b"stages-passed");

const PERIOD: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// For each member: the disk with which it was seen, and the number of stages that it had passed.
type Passed = BTreeMap<NodeId, (u64, u32)>;

pub(crate) struct Laggards {
    core: Arc<Core>,
    passed: Mutex<Passed>,
    /// The members that have counted singly, and have caught up since.
    caught_up: Mutex<BTreeSet<NodeId>>,
}

impl Laggards {
    pub(crate) fn load(core: Arc<Core>) -> Laggards {
        let passed = Mutex::new(notes::load(&*core.replica.storage, &PASSED));
        let caught_up = Mutex::new(notes::load(&*core.replica.storage, &CAUGHT_UP));
        Laggards { core, passed, caught_up }
    }

    /// Adds the laggards, their former disks and the members that have caught up to a reply.
    pub(crate) fn report(&self, view: &View, reply: &mut HoldingReply) {
        let laggards = self.list(view);
        let passed = self.passed.lock();
        let former = |(node, _): &(NodeId, u32)| {
            let (disk, stages) = *passed.get(node)?;
            Some((Holder { node: *node, disk }, stages)).filter(|(it, _)| !has_its_disk(view, it))
        };
        reply.former_disks = laggards.iter().filter_map(former).collect();
        reply.laggards = Some(laggards);
        reply.caught_up = Some(self.caught_up.lock().iter().copied().collect());
    }

    /// The members that have not passed all stages, each with the number that it has passed. This
    /// node is among them, because only the others vouch for it.
    fn list(&self, view: &View) -> Vec<(NodeId, u32)> {
        let passed = self.passed.lock();
        let lagging = |Holder { node, disk }: Holder| {
            // A new disk begins with the configurations of the founding.
            let seen = passed.get(&node).filter(|(seen_with, _)| *seen_with == disk);
            let stages = seen.map_or(0, |(_, stages)| *stages);
            (stages < view.former_quorums.stages()).then_some((node, stages))
        };
        let members = view.membership.members().map(|state| state.member.id);
        members.filter_map(|node| lagging(holder(view, &node)?)).collect()
    }

    fn may_count_singly(&self, view: &View, node: &NodeId) -> bool {
        view.former_quorums.has_counted_singly(node) && !self.caught_up.lock().contains(node)
    }

    /// The other members that this node has yet to see catch up.
    fn awaited(&self, view: &View) -> Vec<NodeId> {
        let mut awaited = BTreeSet::from_iter(self.list(view).into_iter().map(|(node, _)| node));
        let members = view.membership.members().map(|state| state.member.id);
        awaited.extend(members.filter(|node| self.may_count_singly(view, node)));
        awaited.remove(&self.core.cluster.me.id);
        Vec::from_iter(awaited)
    }

    /// Notes the disks of the laggards, and asks those that are up, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        loop {
            changes.mark_unchanged();
            let view = core.cluster.view();
            let laggards = self.awaited(&view);
            if laggards.is_empty() {
                changes.changed().await;
                continue;
            }
            if core.cluster.serving(&view).is_ok() {
                self.note(&view, self.unnoted_disks(&view, &laggards)).await;
                // While its own configurations are too small, those of the others are, too.
                let own = core.partitions.report(0..view.membership.partitions().get());
                if has_present_quorums(&view, &own) {
                    self.note(&view, self.ask(&view, laggards).await).await;
                }
            }
            sleep(PERIOD).await;
        }
    }

    /// The present disks of these laggards that are not noted yet. A disk that has replaced another
    /// one after the growth is left out, and so is one whose former disk is still missed.
    fn unnoted_disks(&self, view: &View, laggards: &[NodeId]) -> Passed {
        let passed = self.passed.lock();
        let unnoted = |&node: &NodeId| {
            // A node acknowledges nothing before the history names its disk.
            view.membership.member(&node)?.disk?;
            let before_disk = view.former_quorums.stages_before_disk(&node);
            let stays = |&(disk, stages): &(u64, u32)| match fate(view, &Holder { node, disk }) {
                Fate::Present => true,
                Fate::Missing => stages < before_disk,
                _ => false,
            };
            let is_due =
                before_disk < view.former_quorums.stages() && !passed.get(&node).is_some_and(stays);
            holder(view, &node).filter(|_| is_due).map(|present| (node, (present.disk, 0)))
        };
        laggards.iter().filter_map(unnoted).collect()
    }

    /// Returns the laggards that have passed now, and the missed disks that other nodes know of.
    async fn ask(&self, view: &View, mut laggards: Vec<NodeId>) -> Passed {
        let stages = view.former_quorums.stages();
        let passed = |node: &NodeId| self.passed.lock().get(node).map_or(0, |(_, stages)| *stages);
        laggards.retain(|node| is_up(&self.core, node));
        let mut news = Passed::new();
        if laggards.iter().any(|node| passed(node) < view.former_quorums.stages_before_disk(node)) {
            for Holder { node, disk } in self.missed_disks(view).await {
                laggards.retain(|laggard| *laggard != node);
                if self.passed.lock().get(&node).is_none_or(|(noted, _)| *noted != disk) {
                    news.insert(node, (disk, 0));
                }
            }
        }
        for node in laggards {
            // Unless its former disk had passed, that may have writes which no other disk has.
            let may_count_singly = self.may_count_singly(view, &node);
            let may_refill = passed(&node) >= stages && !may_count_singly;
            if let Some(Holder { disk, .. }) = holder(view, &node)
                && has_caught_up(&self.core, view, node, may_refill).await == Some(true)
            {
                news.insert(node, (disk, stages));
                if may_count_singly {
                    self.caught_up.lock().insert(node);
                }
            }
        }
        news
    }

    /// The missed disks by the notes of all members that are up. This node may be too new to have
    /// seen such a disk, or may have been down when it passed.
    async fn missed_disks(&self, view: &View) -> Vec<Holder> {
        let core = &self.core;
        let me = core.cluster.me.id;
        let members = view.membership.members().map(|state| state.member.id);
        let others = members.filter(|node| *node != me && is_up(core, node));
        let asked = others.map(async |node| Some((node, ask(core, node, Holding::of([])).await?)));
        let mut replies = BTreeMap::from_iter(join_all(asked).await.into_iter().flatten());
        let mut own = HoldingReply::default();
        own.view = view.digest;
        own.is_serving = true;
        self.report(view, &mut own);
        replies.insert(me, own);
        Holdings::new(&view.history, view.membership.clone(), replies).missed_disks().to_vec()
    }

    async fn note(&self, view: &View, news: Passed) {
        if news.is_empty() {
            return;
        }
        let passed = {
            let mut passed = self.passed.lock();
            passed.retain(|node, _| view.membership.member(node).is_some());
            passed.extend(news);
            notes::encode(&*passed)
        };
        let caught_up = notes::encode(&*self.caught_up.lock());
        let note =
            vec![(Space::Meta, PASSED, Some(passed)), (Space::Meta, CAUGHT_UP, Some(caught_up))];
        if let Err(error) = write_durably(&*self.core.replica.storage, note).await {
            tracing::warn!(%error, "the members that have caught up were not noted on the disk");
        }
    }
}

/// Whether each configuration has as many replicas, on as many hosts, as the ring plans.
fn has_present_quorums(view: &View, reply: &HoldingReply) -> bool {
    let hosts =
        |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().map(|node| view.hosts.of(*node))).len();
    reply.configurations().all(|configuration| {
        let planned = view.membership.ring().homes(PartitionId(configuration.partition));
        let homes = Vec::from_iter(configuration.members.iter().map(|holder| holder.node));
        homes.len() >= planned.len() && hosts(&homes) >= hosts(planned)
    })
}

/// `None` if the member does not answer.
async fn has_caught_up(core: &Core, view: &View, node: NodeId, may_refill: bool) -> Option<bool> {
    // This comes first, because the member may acknowledge further writes alone until then.
    let holding = ask(core, node, Holding::of(0..view.membership.partitions().get())).await?;
    Some(
        holding.is_serving
            && !holding.must_spread
            && (may_refill || !holding.is_refilling)
            && holding.has_members_of(view.digest, view.basis())
            && has_present_quorums(view, &holding)
            && ask(core, node, Status { reserved: 1 }).await?.hints == 0
            && ask(core, node, Transfers { reserved: 0 }).await?.to_give_up == 0,
    )
}

async fn ask<R: Request>(core: &Core, node: NodeId, request: R) -> Option<R::Reply> {
    let frame = Frame::new(&request, Bytes::new());
    let answer = core.peers.request(node, Class::Background, frame, CALL_TIMEOUT).await;
    answer.ok().map(|(reply, _)| reply)
}
