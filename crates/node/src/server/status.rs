//! Reports the state of this node and its view of the cluster.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use dynkv_datadir::disk::is_refilling;
use dynkv_net::{PeerName, RequestBytes};
use dynkv_proto::{
    Digest, Failure, HealthReply, Holding, HoldingReply, Overdue, OverdueCause, PackedHistory,
    StatusReply, ViewReply, Warning, WarningKind, lacks_majority, regions_without_copy,
};
use dynkv_ring::{NodeId, PartitionId};
use tokio::{task::spawn_blocking, time::Instant};

use crate::{
    cluster::View,
    core::Core,
    gc::GarbageCollector,
    membership::gossip::others,
    metrics::{CauseLabel, CredentialLabels, RegionLabel},
    moves::{
        admission::is_disk_checked,
        redundancy::{Laggards, Spread},
    },
    peers::expiry_s,
    placement::{all_placed, is_up, losses},
    repair::anti_entropy::AntiEntropy,
    space::set_size_metrics,
};

/// A history with more entries takes milliseconds to pack, so another thread does that.
const PACKED_AT_ONCE_MAX: usize = 2000;

/// The view and the addresses by which a client finds the home replicas of a key.
pub(super) fn view(core: &Core, known: Digest) -> ViewReply {
    let view = core.cluster.view();
    let history = (view.digest != known).then(|| view.history.to_bytes().into());
    ViewReply { view: view.digest, history, nodes: core.cluster.addresses.all() }
}

/// Like [`view`], with the history in the body. It is packed only once.
pub(super) async fn packed_view(
    core: Arc<Core>,
    request: dynkv_proto::View,
) -> Result<(ViewReply, Bytes), Failure> {
    let known = core.cluster.view();
    let pack = {
        let known = known.clone();
        move || known.packed.get_or_init(|| PackedHistory::new(&known.history.to_bytes())).clone()
    };
    let packed = match known.packed.get() {
        _ if known.digest == request.view => None,
        Some(packed) => Some(packed.clone()),
        // Not on the threads of the store: a client must get its view while the disk hangs.
        None if known.history.len() > PACKED_AT_ONCE_MAX => spawn_blocking(pack).await.ok(),
        None => Some(pack()),
    };
    let Some(PackedHistory(body)) = packed else {
        return Ok((view(&core, request.view), Bytes::new()));
    };
    Ok((ViewReply { view: known.digest, history: None, nodes: core.cluster.addresses.all() }, body))
}

/// The status of this node. `gc_paused`: why garbage collection has paused.
pub(super) fn status(core: &Core, started: Instant, gc_paused: String) -> StatusReply {
    let view = core.cluster.view();
    let reason = core.cluster.serving(&view).err().map(|reason| reason.to_string());
    let (stats, load) = (core.replica.storage.stats(), core.gossip.own_load());
    // `addresses` has the current boot counter, which this run may have raised since its start.
    let me =
        core.cluster.addresses.get(&core.cluster.me.id).unwrap_or_else(|| core.cluster.me.clone());
    let identity = core.peers.identity();
    StatusReply {
        node: me,
        cluster: core.cluster.name.clone(),
        serving: reason.is_none(),
        reason: reason.unwrap_or_default(),
        uptime_ms: started.elapsed().as_millis() as u64,
        view: view.digest,
        records: core.replica.trees.records().unwrap_or(stats.records),
        disk_bytes: stats.disk_bytes,
        peers: others(&core.cluster).iter().map(|info| core.peers.status(info.id)).collect(),
        hints: load.hints,
        oldest_hint_s: load.oldest_hint_s,
        gc_paused,
        level: core.cluster.knows,
        live_bytes: stats.live_bytes,
        disk_problem: core
            .replica
            .storage
            .problem()
            .map(|problem| problem.to_string())
            .unwrap_or_default(),
        warnings: core.warnings().into_iter().map(|warning| warning.text).collect(),
        certificate_expiry_s: Some(expiry_s(identity.not_after())),
        ca_expiry_s: Some(expiry_s(identity.ca_not_after())),
    }
}

/// The state of this node's disk, and the replicas of some partitions.
pub(super) fn holding(
    core: &Core,
    laggards: &Laggards,
    spread: &Spread,
    request: &Holding,
) -> HoldingReply {
    let (view, storage) = (core.cluster.view(), &*core.replica.storage);
    // Before the mark of a refill, which a new disk gets just before it begins to serve.
    let is_serving = core.cluster.serving(&view).is_ok() && is_disk_checked(core, &view);
    let mut reply = match &request.partitions {
        Some(partitions) => core.partitions.report(partitions.iter()),
        None => core.partitions.report(core.partitions.own().into_iter().map(|it| it.0)),
    };
    (reply.view, reply.is_serving, reply.is_placed) = (view.digest, is_serving, all_placed(core));
    reply.is_refilling = is_refilling(storage);
    reply.is_in_memory = storage.is_in_memory();
    reply.is_restored = core.cluster.is_admitted()
        && core.cluster.awaits_most_hosts()
        && core.cluster.refused().is_none();
    reply.basis = Some(view.basis().clone());
    reply.must_spread = spread.is_due(&view);
    laggards.report(&view, &mut reply);
    reply
}

/// The problems that this node knows of.
pub(super) fn health(core: &Core) -> HealthReply {
    let is_unsure = losses::report(core, &core.cluster.view()).is_unsure;
    let unsure = is_unsure.then(|| Warning::new(WarningKind::Other, losses::UNSURE.into()));
    HealthReply {
        warnings: [core.warnings(), key_warnings(core), Vec::from_iter(unsure)].concat(),
        partitions_without_majority: without_majority(core, &core.cluster.view()) as u64,
        records_unhealed: core.replica.metrics.records_unhealed.get() as u64,
        puts_refused_siblings: core.replica.metrics.puts_refused_siblings.get(),
        requests_refused_memory: core.peers.request_bytes().refused,
    }
}

/// The warnings that name keys. Only a peer that may read all buckets gets them.
pub(super) fn key_warnings(core: &Core) -> Vec<Warning> {
    core.load.hot_key().into_iter().chain(core.unusual_keys.warnings()).collect()
}

/// The node's metrics as OpenMetrics text.
pub(crate) fn metrics(core: &Core, anti_entropy: &AntiEntropy, gc: &GarbageCollector) -> String {
    let (view, metrics) = (core.cluster.view(), &core.metrics);
    set_size_metrics(core);
    set_region_lags(core, &view);
    set_credential_expiries(core);
    let outdated = core.outdated_seeds.lock().len() + usize::from(core.https_warning().is_some());
    metrics.outdated_addresses.set(outdated as i64);
    core.load.publish();
    let overdue = gc.overdue();
    let cause = overdue.as_ref().and_then(Overdue::cause).unwrap_or(OverdueCause::Backlog);
    let overdue_s = overdue.map_or(0, |it| it.overdue_ms / 1000) as i64;
    metrics.gc_overdue_seconds.clear();
    metrics.gc_overdue_seconds.get_or_create(&CauseLabel { cause: cause.name() }).set(overdue_s);
    metrics.history_entries.set(view.history.len() as i64);
    metrics.history_fill.set(dynkv_proto::history_fill(&view.history));
    metrics.serving.set(core.cluster.serving(&view).is_ok().into());
    metrics.members.set(view.membership.members().count() as i64);
    metrics.partitions_without_majority.set(without_majority(core, &view));
    metrics.store_backlog.set(f64::from(core.replica.storage.backlog_percent()) / 100.0);
    let journals = core.replica.storage.journals();
    metrics.journal_bytes.set(journals.bytes as i64);
    metrics.journal_bytes_max.set(i64::try_from(journals.bytes_max).unwrap_or(i64::MAX));
    metrics.partitions_waiting.set(losses::report(core, &view).waiting.into());
    metrics.set_disk(core.replica.storage.problem().as_ref(), core.replica.storage.stats());
    metrics.oldest_hint_seconds.set(core.gossip.own_load().oldest_hint_s.unwrap_or(0) as i64);
    let compared = anti_entropy.comparison_age().unwrap_or_default();
    metrics.comparison_age_seconds.set(compared.as_secs() as i64);
    let identity = core.peers.identity();
    metrics.certificate_expiry_time_seconds.set(expiry_s(identity.not_after()) as i64);
    metrics.ca_expiry_time_seconds.set(expiry_s(identity.ca_not_after()) as i64);
    let RequestBytes { used, max, refused } = core.peers.request_bytes();
    metrics.request_bytes.set(used as i64);
    metrics.request_bytes_max.set(i64::try_from(max).unwrap_or(i64::MAX));
    metrics.requests_refused_memory.set(refused as i64);
    metrics.text(&core.replica.metrics)
}

fn set_credential_expiries(core: &Core) {
    let expiries = &core.metrics.credential_expiry_time_seconds;
    expiries.clear();
    // The earliest credential of a client comes last, so it stays.
    for used in core.peers.revocations().expiring().all().into_iter().rev() {
        let Ok(PeerName::Client { name: client, .. }) = used.name.parse() else { continue };
        let credential = if used.is_token { "token" } else { "certificate" }.into();
        expiries.get_or_create(&CredentialLabels { client, credential }).set(used.expiry_s as i64);
    }
}

fn set_region_lags(core: &Core, view: &View) {
    let lags = &core.metrics.region_lag_seconds;
    lags.clear();
    for node in view.membership.members().map(|state| state.member.id) {
        let Some(region) = view.membership.regions().of(&node) else { continue };
        let (hints, _) = core.replica.hints.page(&node, None, 1, u64::MAX).unwrap_or_default();
        let seconds = match hints.first() {
            Some(oldest) => core.env.wall_ms().saturating_sub(oldest.since_ms) as f64 / 1000.0,
            None => core.peers.write_latency(node).as_secs_f64(),
        };
        let lag = lags.get_or_create(&RegionLabel { region: region.into() });
        lag.set(lag.get().max(seconds));
    }
    // Hints say nothing of a partition that a region has yet to copy.
    let regions = view.membership.regions();
    if !regions.is_empty() && !all_placed(core) {
        for partition in view.membership.partitions().ids() {
            let holders = core.partitions.members(partition);
            for region in regions_without_copy(&view.membership, partition, &holders.homes) {
                lags.remove(&RegionLabel { region: region.into() });
            }
        }
    }
}

/// The number of partitions of which this node reaches no majority of the replicas. If a bucket has
/// a regional quorum, the majority in this node's region is needed, too.
fn without_majority(core: &Core, view: &View) -> i64 {
    let members = view.membership.members().map(|state| state.member.id);
    let up: BTreeSet<NodeId> = members.filter(|member| is_up(core, member)).collect();
    if up.len() == view.membership.members().count() {
        return 0;
    }
    let regions = view.membership.regions();
    let is_regional = view.buckets.quorums().any(|(_, quorum)| quorum.is_regional());
    let region = regions.of(&core.cluster.me.id).filter(|_| is_regional);
    let is_short = |partition: &PartitionId| {
        let homes = &core.partitions.members(*partition).homes;
        lacks_majority(regions, homes, region, |home| up.contains(home))
    };
    view.membership.partitions().ids().filter(is_short).count() as i64
}
