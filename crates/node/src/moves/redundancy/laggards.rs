//! Notes which members have outgrown the former, smaller quorums of the cluster.
//!
//! Invariant: a member has passed a stage only if it can no longer acknowledge a write with the
//! quorums of that stage, and has handed on the writes that it has acknowledged so. A lost note
//! only makes verdicts more cautious. See `docs/internals/protocols/verdicts.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, Holder, Holding, HoldingReply, Request, Status, Transfers};
use dynkv_ring::{NodeId, PartitionId};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    cluster::View,
    core::{
        Core,
        placement::{holder, is_up},
    },
    support::storage::{Space, write_durably},
};

const PASSED: Bytes = Bytes::from_static(b"stages-passed");

const PERIOD: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// For each member: the disk with which it was seen, and the number of stages that it had passed.
type Passed = BTreeMap<NodeId, (u64, u32)>;

pub(crate) struct Laggards {
    core: Arc<Core>,
    passed: Mutex<Passed>,
}

impl Laggards {
    pub(crate) fn load(core: Arc<Core>) -> Laggards {
        let stored = core.replica.storage.get(Space::Meta, &PASSED).ok().flatten();
        let passed = stored.and_then(|bytes| ciborium::from_reader(&bytes[..]).ok());
        Laggards { core, passed: Mutex::new(passed.unwrap_or_default()) }
    }

    /// The members that have not passed all stages, each with the number that it has passed. This
    /// node is among them, because only the others vouch for it.
    pub(crate) fn list(&self, view: &View) -> Vec<(NodeId, u32)> {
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

    /// Asks the laggards that are up, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        loop {
            changes.mark_unchanged();
            let view = core.cluster.view();
            let mut laggards = self.list(&view);
            laggards.retain(|(node, _)| *node != core.cluster.me.id);
            if laggards.is_empty() {
                changes.changed().await;
                continue;
            }
            // While its own configurations are too small, those of the others are, too.
            let own = core.partitions.report(0..view.membership.partitions().get());
            if core.cluster.serving(&view).is_ok() && has_present_quorums(&view, &own) {
                self.ask(&view, laggards.into_iter().map(|(node, _)| node)).await;
            }
            sleep(PERIOD).await;
        }
    }

    async fn ask(&self, view: &View, laggards: impl Iterator<Item = NodeId>) {
        let stages = view.former_quorums.stages();
        let mut news = Passed::new();
        for node in laggards.filter(|node| is_up(&self.core, node)) {
            // Unless its former disk had passed, that may have writes which no other disk has.
            let may_refill = self.passed.lock().get(&node).is_some_and(|seen| seen.1 >= stages);
            if let Some(Holder { disk, .. }) = holder(view, &node)
                && has_caught_up(&self.core, view, node, may_refill).await == Some(true)
            {
                news.insert(node, (disk, stages));
            }
        }
        if news.is_empty() {
            return;
        }
        let mut bytes = Vec::new();
        {
            let mut passed = self.passed.lock();
            passed.retain(|node, _| view.membership.member(node).is_some());
            passed.extend(news);
            // Names and numbers only: this cannot fail.
            drop(ciborium::into_writer(&*passed, &mut bytes));
        }
        let note = vec![(Space::Meta, PASSED, Some(bytes.into()))];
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
            && (may_refill || !holding.is_refilling)
            && holding.view == view.digest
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
