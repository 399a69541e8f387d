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

use dynkv_net::slack::slack;
use dynkv_proto::{BucketProperties, Failure, FailureCode};
use dynkv_ring::NodeId;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::sleep;

use crate::{
    coordinator::request::{Context, failure, fallbacks},
    core::Core,
    replica::record::Key,
};

/// A node that has answered so recently needs no further question.
const HEARD_WITHIN: Duration = Duration::from_millis(40);

/// The number of nodes that are asked whether they react.
const PARTNERS_MAX: usize = 3;

/// A disk is late after this time, and after this multiple of the time that other disks take.
const LATE_MIN: Duration = Duration::from_millis(100);
const LATE_FACTOR: u32 = 4;

/// Some nodes that would be sent the write.
fn partners(core: &Core, context: &Context, key: &Key) -> Vec<NodeId> {
    let mut homes = context.members.homes.to_vec();
    context.near_first(&mut homes);
    let homes = homes.into_iter().filter(|home| *home != core.cluster.me.id);
    let all = homes.chain(fallbacks(core, context, key));
    all.filter(|node| core.peers.is_reachable(*node)).take(PARTNERS_MAX).collect()
}

/// Refuses the write if it needs other nodes, and none of them reacts.
pub(super) async fn check_partners(
    core: &Core,
    context: &Context,
    key: &Key,
    quorum: &BucketProperties,
) -> Result<(), Failure> {
    let was_heard = |home: &NodeId| core.peers.has_answered_within(*home, HEARD_WITHIN);
    let needed = context.groups(true).greatest().max(quorum.w.min(context.quorum_max()).into());
    if needed < 2 || context.members.homes.iter().any(was_heard) {
        return Ok(());
    }
    let partners = partners(core, context, key);
    let asked: FuturesUnordered<_> = partners.iter().map(|node| core.peers.reacts(*node)).collect();
    if asked.any(std::future::ready).await {
        return Ok(());
    }
    let silent: Vec<&str> = partners.iter().map(NodeId::as_str).collect();
    let message = format!(
        "node {} hears nothing from {}: nothing was written; see `dyn status`",
        core.cluster.me.id,
        silent.join(", ")
    );
    Err(failure(&context.view, FailureCode::Quorum, message))
}

/// Returns if this node is cut off while it waits for acknowledgements.
pub(super) async fn until_cut_off(core: &Core, context: &Context, key: &Key) {
    // Most writes end before they would need the list of fallbacks.
    sleep(HEARD_WITHIN / 2).await;
    match &partners(core, context, key)[..] {
        [] => std::future::pending().await,
        partners => drop(join_all(partners.iter().map(|it| core.peers.until_silent(*it))).await),
    }
}

/// Takes back a write that the disk is late to begin, if another home replica can take it. Never
/// returns otherwise. The first party to set `decided` decides whether the write is carried out.
pub(super) async fn withdraw(
    core: &Core,
    context: &Context,
    decided: Option<Arc<AtomicBool>>,
) -> Failure {
    let me = core.cluster.me.id;
    if let Some(decided) = decided {
        let homes = context.read_homes();
        let others = homes.iter().filter(|home| **home != me);
        let others = others.filter(|home| core.peers.is_reachable(**home));
        if let Some(usual) = others.map(|home| core.peers.write_latency(*home)).max() {
            sleep(LATE_MIN.max(usual * LATE_FACTOR) + slack()).await;
            if !decided.swap(true, Ordering::SeqCst) {
                let message = format!(
                    "the disk of node {me} is slow, so nothing was written: see `dyn diag`"
                );
                return failure(&context.view, FailureCode::Storage, message);
            }
        }
    }
    std::future::pending().await
}
