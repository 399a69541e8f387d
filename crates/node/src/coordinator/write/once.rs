//! Keeps a sick node from leaving writes unknown that the client cannot repeat.
//!
//! A node that is cut off, or whose disk hangs, would begin such a write and never finish it. So it
//! refuses the write while that is still certain, and the client asks another node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dynkv_net::{Liveness, slack::slack};
use dynkv_proto::{BucketProperties, Failure, FailureCode};
use dynkv_replica::record::Key;
use dynkv_ring::NodeId;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    coordinator::{
        request::{Context, failure, fallbacks},
        write::decisions::disk_late_after,
    },
    core::Core,
};

/// A node that has answered so recently needs no further question.
const HEARD_WITHIN: Duration = Duration::from_millis(40);

/// A write that has begun waits at least so long for its partners. To give it up makes its client
/// change the leader, and may leave it unknown.
const PARTNERS_WAIT: Duration = Duration::from_millis(220);

/// The number of nodes that are asked whether they react.
const PARTNERS_MAX: usize = 3;

/// Some nodes that would be sent the write.
fn partners(core: &Core, context: &Context, key: &Key) -> Vec<NodeId> {
    let mut homes = context.members.homes.to_vec();
    context.near_first(&mut homes);
    let homes = homes.into_iter().filter(|home| *home != core.cluster.me.id);
    let all = homes.chain(fallbacks(core, context, key));
    all.filter(|node| core.peers.is_reachable(*node)).take(PARTNERS_MAX).collect()
}

/// Whether the write cannot be repeated, and needs other nodes.
pub(super) fn needs_partners(context: &Context, quorum: &BucketProperties) -> bool {
    context.is_once
        && context.groups(true).greatest().max(quorum.w.min(context.quorum_max()).into()) >= 2
}

/// Refuses the write if no other node reacts.
pub(super) async fn check_partners(
    core: &Core,
    context: &Context,
    key: &Key,
) -> Result<(), Failure> {
    let was_heard = |home: &NodeId| core.peers.has_answered_within(*home, HEARD_WITHIN);
    if context.members.homes.iter().any(was_heard) {
        return Ok(());
    }
    let partners = partners(core, context, key);
    let asked: FuturesUnordered<_> = partners.iter().map(|node| core.peers.reacts(*node)).collect();
    if asked.any(std::future::ready).await {
        Ok(())
    } else {
        Err(cut_off(core, context, &partners))
    }
}

fn cut_off(core: &Core, context: &Context, partners: &[NodeId]) -> Failure {
    let silent: Vec<&str> = partners.iter().map(NodeId::as_str).collect();
    let message = format!(
        "node {} hears nothing from {}: nothing was written; see `dyn status`",
        core.cluster.me.id,
        silent.join(", ")
    );
    failure(&context.view, FailureCode::Quorum, message)
}

/// Returns a refusal if this node is cut off while the write waits for other nodes.
pub(super) async fn until_cut_off(core: &Core, context: &Context, key: &Key) -> Failure {
    let soonest = Instant::now() + PARTNERS_WAIT;
    let refusal = until_partners_are(core, context, key, Liveness::Gone).await;
    sleep_until(soonest).await;
    refusal
}

/// Returns a refusal when all nodes that could help have this `liveness`, or a worse one.
pub(super) async fn until_partners_are(
    core: &Core,
    context: &Context,
    key: &Key,
    liveness: Liveness,
) -> Failure {
    // Most writes end before they would need the list of fallbacks.
    sleep(HEARD_WITHIN / 2).await;
    let partners = partners(core, context, key);
    if partners.is_empty() {
        return std::future::pending().await;
    }
    join_all(partners.iter().map(|it| core.peers.until(*it, liveness))).await;
    cut_off(core, context, &partners)
}

/// Takes back a write that the disk is late to begin, if another home replica can take it. Never
/// returns otherwise. The first party to set `decided` decides whether the write is carried out.
pub(super) async fn withdraw(
    core: &Core,
    context: &Context,
    decided: Option<Arc<AtomicBool>>,
) -> Failure {
    if let Some(decided) = decided {
        let refusal = until_disk_is_late(core, context).await;
        if !decided.swap(true, Ordering::SeqCst) {
            return refusal;
        }
    }
    std::future::pending().await
}

/// Returns a refusal when a step of the disk that begins now is late. Never returns if the client
/// can repeat the write, or if no other home replica can take it.
pub(super) fn until_disk_is_late(
    core: &Core,
    context: &Context,
) -> impl Future<Output = Failure> + use<> {
    let me = core.cluster.me.id;
    let view = context.view.clone();
    let homes = context.read_homes();
    let others = homes.iter().filter(|home| context.is_once && **home != me);
    let others = others.filter(|home| core.peers.is_reachable(**home));
    let usual = others.map(|home| core.peers.write_latency(*home)).max();
    async move {
        let Some(usual) = usual else { return std::future::pending().await };
        sleep(disk_late_after(usual) + slack()).await;
        let message =
            format!("the disk of node {me} is slow, so nothing was written: see `dyn diag`");
        failure(&view, FailureCode::Storage, message)
    }
}
