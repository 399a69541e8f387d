//! Gossip rounds: exchanges with other members, when `dynkv-gossip` asks for them.
//!
//! A node that is not a member yet also begins exchanges. Members answer it, but do not ask it.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::{Class, Connection};
use dynkv_proto::{Failure, FailureCode, Frame, Gossip as GossipRequest, GossipReply, NodeInfo};
use dynkv_ring::{History, Member, NodeId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    cluster::{Cluster, NotServing},
    core::Core,
    membership::gossip::{removals, service::Gossip},
    peers::{PeerError, expiry_warnings, gossip::allows_comparison},
    tasks,
};

/// The period of a node that does not know all members and their addresses yet.
pub(super) const PERIOD_STARTING: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node reviews itself and its suspected peers.
const PERIOD: Duration = Duration::from_secs(1);

/// See [`relieve`].
const LAG_MIN: Duration = Duration::from_millis(10);
const PAUSE_PER_LAG: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(4);

impl Gossip {
    /// Runs until the node stops its gossip.
    pub(crate) async fn run_rounds(self: Arc<Self>) {
        let core = &self.core;
        tokio::join!(
            rounds(core),
            review(core),
            store(core),
            removals::fetch(core),
            removals::probe(core)
        );
    }

    /// Exchanges with all other members at once, so that an operator's change does not wait for the
    /// next round.
    pub(crate) fn exchange_with_all(&self) {
        let core = &self.core;
        for other in ids(&others(&core.cluster)) {
            spawn_exchange(core, other);
        }
    }

    /// Answers the message of an exchange that `from` has begun.
    pub(crate) fn answer(
        &self,
        from: NodeId,
        message: &[u8],
    ) -> Result<(GossipReply, Bytes), Failure> {
        let core = &self.core;
        // The message contains entries of the sender's history. This node must not take them,
        // because it may belong to another founding later.
        if core.cluster.founding().is_none() {
            return Err(NotServing::NotFounded(core.cluster.unfounded()).into());
        }
        let answer = core.gossip.handle(from, message);
        let answer =
            answer.map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))?;
        let (reply, body) =
            (GossipReply { wall_ms: core.env.wall_ms() }, answer.unwrap_or_default());
        core.metrics.gossip_sent(Frame::new(&reply, body.clone()).wire_len());
        Ok((reply, body))
    }
}

/// Sends the messages of gossip. While this node does not know all members, and after each change
/// of its boot counter, it also asks all of them.
async fn rounds(core: &Arc<Core>) {
    let mut changes = core.cluster.subscribe();
    // The boot counter with which this node has told all members its address.
    let mut greeted = None;
    let survey = || (!knows_members(&core.cluster), ids(&others(&core.cluster)));
    let (mut starting, mut others) = survey();
    while !core.gossip.is_silent() {
        if changes.has_changed() {
            changes.mark_unchanged();
            (starting, others) = survey();
        }
        let boot = core.cluster.addresses.own_boot();
        if starting || greeted != Some(boot) {
            // Each new connection begins with an exchange anyway.
            let connected = others.iter().filter(|other| core.peers.is_connected(**other));
            join_all(connected.map(|&other| exchange_logged(core, other))).await;
            greeted = Some(boot);
        }
        let untried = core.peers.untried();
        let (due, next) =
            core.gossip.tick(|id| others.binary_search(id).is_ok() && !untried.contains(id));
        let has_sent = !due.is_empty();
        for (other, message) in due {
            let core = core.clone();
            tasks::spawn(async move { log(other, converse(&core, other, None, message).await) });
        }
        if has_sent {
            relieve(core).await;
        }
        let next = if starting { next.min(Instant::now() + PERIOD_STARTING) } else { next };
        tokio::select! {
            biased;
            () = changes.until_changed() => {}
            () = core.gossip.due.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Publishes this node's load, reports problems, and asks suspected members.
async fn review(core: &Arc<Core>) {
    let mut is_clock_wrong = false;
    let mut expiries = Vec::new();
    while !core.gossip.is_silent() {
        report_clock(core, &mut is_clock_wrong);
        report_expiries(core, &mut expiries);
        core.gossip.review(|| {
            let stats = core.replica.storage.stats();
            (core.replica.trees.records().unwrap_or(stats.records), stats.disk_bytes)
        });
        let others = others(&core.cluster);
        // Only an answer shows that a suspected peer is well again.
        for NodeInfo { id, .. } in &others {
            if core.peers.is_suspected(*id) && core.peers.is_connected(*id) {
                spawn_exchange(core, *id);
            }
        }
        if others.is_empty() && knows_members(&core.cluster) {
            // There is no other member that could know of another process of this node.
            core.gossip.contacted();
        }
        sleep(PERIOD).await;
        relieve(core).await;
    }
}

/// Pauses while all peers answer late. Otherwise late answers lead to suspicions and denials, whose
/// gossip keeps the machines overloaded.
async fn relieve(core: &Core) {
    let lag = core.peers.lag();
    if lag >= LAG_MIN {
        sleep((PAUSE_PER_LAG * lag).min(PAUSE_MAX)).await;
    }
}

/// Merges entries that gossip has received into the history. A long history arrives in many
/// messages, so all entries that arrive during a merge are merged together afterwards.
async fn store(core: &Core) {
    let mut has_failed = false;
    loop {
        core.gossip.grown.notified().await;
        let entries = received(core);
        let mut merge = pin!(core.cluster.merge_history(&entries));
        let mut has_grown = false;
        let stored = loop {
            tokio::select! {
                biased;
                stored = &mut merge => break stored,
                () = core.gossip.grown.notified() => has_grown |= received(core) != entries,
            }
        };
        if has_grown {
            core.gossip.grown.notify_one();
        }
        // The next round tries again. One line in the log is enough.
        if let (Err(error), false) = (&stored, has_failed) {
            tracing::warn!(%error, "entries of the membership history were not stored");
        }
        has_failed = stored.is_err();
    }
}

/// The entries that gossip has received, and the history lacks. Their revocations hold at once,
/// because the disk may hang or fail.
fn received(core: &Core) -> History {
    let entries = core.gossip.entries_missing_in(&core.cluster.view().history);
    core.peers.revocations().learn(&entries);
    entries
}

/// Logs when this node's clock begins to differ from those of the others, and when that ends.
fn report_clock(core: &Core, is_wrong: &mut bool) {
    core.metrics.clock_error_ms.set(core.clock_error_ms().unwrap_or_default());
    let warning = core.clock_warning();
    if warning.is_some() != std::mem::replace(is_wrong, warning.is_some()) {
        let node = core.cluster.me.id;
        match warning {
            Some(warning) => tracing::warn!("node {node}: {warning}"),
            None => tracing::info!("node {node}: its clock agrees with the others again"),
        }
    }
}

/// Logs once a day that certificates expire soon. `logged` has the latest warnings.
fn report_expiries(core: &Core, logged: &mut Vec<String>) {
    let warnings = expiry_warnings(&core.peers.identity(), core.env.wall_ms());
    let warnings: Vec<_> = warnings.into_iter().map(|warning| warning.text).collect();
    if warnings != *logged {
        let node = core.cluster.me.id;
        warnings.iter().for_each(|warning| tracing::warn!("node {node}: {warning}"));
        *logged = warnings;
    }
}

/// Whether the node knows all members and their addresses.
pub(super) fn knows_members(cluster: &Cluster) -> bool {
    let view = cluster.view();
    view.membership.is_founded()
        && view.membership.members().all(|state| cluster.addresses.get(&state.member.id).is_some())
}

/// The other members, as far as their addresses are known. There are none before the founding.
pub(crate) fn others(cluster: &Cluster) -> Vec<NodeInfo> {
    let view = cluster.view();
    let is_other =
        |info: &NodeInfo| info.id != cluster.me.id && view.membership.member(&info.id).is_some();
    cluster.addresses.all().into_iter().filter(is_other).collect()
}

/// The ids of `nodes`, in the same order.
fn ids(nodes: &[NodeInfo]) -> Vec<NodeId> {
    nodes.iter().map(|info| info.id).collect()
}

pub(super) fn spawn_exchange(core: &Arc<Core>, other: NodeId) {
    let core = core.clone();
    tasks::spawn(async move { exchange_logged(&core, other).await });
}

async fn exchange_logged(core: &Core, other: NodeId) {
    log(other, exchange(core, other).await);
}

fn log(other: NodeId, outcome: Result<(), PeerError>) {
    if let Err(error) = outcome {
        tracing::debug!(peer = %other, %error, "an exchange failed");
    }
}

/// Carries out an exchange with `other`.
pub(super) async fn exchange(core: &Core, other: NodeId) -> Result<(), PeerError> {
    converse(core, other, None, core.gossip.open()).await
}

/// Carries out an exchange over a given connection, even if `other` has another address by now.
pub(super) async fn exchange_over(
    core: &Core,
    other: NodeId,
    connection: &Connection,
) -> Result<(), PeerError> {
    converse(core, other, Some(connection), core.gossip.open()).await
}

/// Sends messages until the exchange is over. The gossip limits their number.
async fn converse(
    core: &Core,
    other: NodeId,
    over: Option<&Connection>,
    opening: Bytes,
) -> Result<(), PeerError> {
    let mut message = opening;
    let mut compared = core.gossip.uncompared_entries();
    while !core.gossip.is_silent() {
        let frame = Frame::new(&GossipRequest { wall_ms: core.env.wall_ms() }, message);
        core.metrics.gossip_sent(frame.wire_len());
        let asked = tokio::time::Instant::now();
        let asked_ms = core.env.uptime_ms();
        let answer = match over {
            Some(connection) => connection.call(Class::Background, frame, CALL_TIMEOUT).await?,
            None => core.peers.call(other, Class::Background, frame, CALL_TIMEOUT).await?,
        };
        let GossipReply { wall_ms } = answer.message()?;
        core.peers.note_lag(other, asked.elapsed());
        // Only answers are samples: a request may have waited for any time.
        let clocks = &core.peers.clocks;
        clocks.sample(other, wall_ms, asked_ms, &clocks.machines(&core.cluster));
        if answer.body.is_empty() {
            break;
        }
        compared = compared.filter(|_| allows_comparison(&answer.body));
        match core.gossip.handle(other, &answer.body)? {
            Some(next) => message = next,
            None => break,
        }
    }
    if other != core.cluster.me.id {
        core.gossip.contacted();
        if let Some(entries) = compared.filter(|_| knows_configurations(core, other)) {
            core.gossip.note_compared(entries);
        }
    }
    Ok(())
}

/// Whether `peer` is a source of the present configurations. A new disk is none until the history
/// names it, which takes seconds of gossip. A node of this host may have been away with this one,
/// so it is a source only while no other host is connected.
fn knows_configurations(core: &Core, peer: NodeId) -> bool {
    let view = core.cluster.view();
    let Some(state) = view.membership.member(&peer) else { return false };
    let me = view.membership.member(&core.cluster.me.id);
    let is_here = |member: &Member| me.is_some_and(|me| me.member.shares_host_with(member));
    let mut elsewhere = view.membership.members().filter(|it| !is_here(&it.member));
    core.cluster.addresses.get(&peer).is_some_and(|info| Some(info.disk) == state.disk)
        && !(is_here(&state.member) && elsewhere.any(|it| core.peers.is_connected(it.member.id)))
}
