//! Asks nodes which disks hold the partitions now.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dynkv_proto::{Answer, Basis, FormerQuorums, Holding, HoldingReply, Holdings};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::calls::attempts::RetryPolicy::Read;
use crate::inner::{Inner, deadline};
use crate::operators::admin::Recipient;
use crate::operators::maintenance::ask_node;
use crate::{Client, Error};

/// How often the nodes are asked again while a change is spreading, and the pause before that.
const REPETITIONS_MAX: usize = 3;
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) type Replies = BTreeMap<NodeId, HoldingReply>;

impl Client {
    /// Asks `nodes` which disks hold each partition. The result says whether some nodes have all
    /// writes, can serve a bucket, or may be lost.
    ///
    /// Name all members that may be up. The call waits `timeout` for a silent one, and the answers
    /// of the result take its silence into account.
    pub async fn holdings(&self, nodes: &[NodeId], timeout: Duration) -> Holdings {
        let inner = &self.inner;
        let mut nodes = nodes.to_vec();
        let mut repetitions = 0;
        loop {
            let until = deadline(inner, Some(timeout));
            let asked = Vec::from_iter(nodes.iter().map(|node| reply_of(inner, *node, until)));
            let answers = nodes.iter().copied().zip(join_all(asked).await);
            let replies: Replies =
                answers.filter_map(|(node, it)| Some((node, it.ok()?))).collect();
            nodes = replies.keys().copied().collect();
            let usable = replies.iter().filter(|(_, reply)| reply.has_usable_disk());
            let usable = Vec::from_iter(usable.map(|(node, _)| *node));
            let holdings = complete(inner, replies, Some(timeout)).await;
            let agree = usable.iter().all(|node| holdings.has_report_of(node));
            if agree && !holdings.is_changing() || repetitions == REPETITIONS_MAX {
                return holdings;
            }
            repetitions += 1;
            sleep(PAUSE).await;
        }
    }

    /// Whether the members that do not answer within `timeout`, or have missed the end of a move,
    /// can have acknowledged no write of `bucket` by a [former quorum](dynkv_proto::FormerQuorums).
    /// Readers of all writes need this, because their coordinators count with the present quorums.
    pub async fn rules_out_former_quorums(&self, bucket: &str, timeout: Duration) -> Answer {
        let view = self.view();
        let former = FormerQuorums::fold(view.history(), view.membership());
        if former.is_empty() {
            return Answer::Yes;
        }
        // Usually the first two replies vouch for all members, and a silent one delays nothing.
        let members = Vec::from_iter(view.membership().members().map(|it| it.member.id));
        let basis = Basis::of(view.history(), view.buckets());
        let until = deadline(&self.inner, Some(timeout));
        let ask = async |node: &NodeId| {
            ask_node(&self.inner, &Recipient::Node(*node), until, Read, &Holding::of([])).await
        };
        let mut replies = FuturesUnordered::from_iter(members.iter().map(ask));
        let mut lagging = members.clone();
        let mut singly = members.clone();
        singly.retain(|node| former.has_counted_singly(node));
        while let Some(reply) = replies.next().await {
            let reply = reply.ok().filter(|reply| reply.has_members_of(view.digest(), &basis));
            let Some(reply) = reply else { continue };
            singly.retain(|node| !reply.has_seen_catch_up(node));
            let Some(laggards) = reply.laggards else { continue };
            lagging.retain(|node| laggards.iter().any(|(laggard, _)| laggard == node));
            // A node always lists itself. But it cannot tell what a former disk has missed.
            lagging.retain(|node| laggards.len() > 1 || former.stages_before_disk(node) > 0);
            if lagging.is_empty() && singly.is_empty() {
                return Answer::Yes;
            }
        }
        drop(replies);
        let holdings = self.holdings(&members, timeout).await;
        holdings.rules_out_former_quorums(&[bucket], &holdings.out_of_touch())
    }

    /// The nodes that hold a partition now, as far as one node knows. While the partition moves,
    /// they differ from its home replicas on the ring.
    ///
    /// `None` if no node tells it within `timeout`.
    pub async fn holders(&self, partition: PartitionId, timeout: Duration) -> Option<Vec<NodeId>> {
        (partition.0 < self.view().ring().partitions().get()).then_some(())?;
        let (request, until) = (Holding::of([partition.0]), deadline(&self.inner, Some(timeout)));
        let reply = ask_node(&self.inner, &Recipient::AnyNode, until, Read, &request).await.ok()?;
        let configuration = reply.configurations().next().filter(|_| reply.is_serving)?;
        Some(configuration.members.iter().map(|holder| holder.node).collect())
    }
}

/// Like [`combine`], but also finds the holders of which none has answered. Each node knows them.
async fn complete(inner: &Arc<Inner>, mut replies: Replies, timeout: Option<Duration>) -> Holdings {
    let holdings = combine(inner, &replies, timeout).await;
    let partitions = inner.view().ring().partitions().get();
    let is_usable = |node: &NodeId| holdings.reply(node).is_some();
    let lacks_some = holdings.iter().count() < partitions as usize;
    let Some(node) = replies.keys().copied().find(is_usable).filter(|_| lacks_some) else {
        return holdings;
    };
    let (request, until) = (Holding::of(0..partitions), deadline(inner, timeout));
    let reply = ask_node(inner, &Recipient::Node(node), until, Read, &request).await;
    replies.extend(reply.map(|reply| (node, reply)));
    combine(inner, &replies, timeout).await
}

/// Combines the replies under the merge of all histories.
pub(crate) async fn combine(
    inner: &Arc<Inner>,
    replies: &Replies,
    timeout: Option<Duration>,
) -> Holdings {
    let usable = replies.iter().filter(|(_, reply)| reply.has_usable_disk());
    let histories: BTreeMap<u128, NodeId> = usable.map(|(node, it)| (it.view.0, *node)).collect();
    let until = deadline(inner, timeout);
    for (digest, node) in histories {
        if digest != inner.view().digest().0 {
            // If this fails, the reply does not count.
            drop(inner.refresh(Some(node), until).await);
        }
    }
    let view = inner.view();
    Holdings::new(view.history(), view.membership().clone(), replies.clone())
}

/// Asks a node about its own partitions.
pub(crate) async fn reply_of(
    inner: &Arc<Inner>,
    node: NodeId,
    until: Instant,
) -> Result<HoldingReply, Error> {
    ask_node(inner, &Recipient::Node(node), until, Read, &Holding::default()).await
}
