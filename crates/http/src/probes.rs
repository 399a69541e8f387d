//! The health of this process, and its metrics.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse;
use dynkv_admin::hosts::nodes_ever_of;
use dynkv_client::Client;
use dynkv_client::proto::PeerStatus;
use dynkv_client::ring::{NodeId, Status};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use crate::gateway::{Inner, WAITING_MAX};
use crate::json::json_response;
use crate::metrics::merge;

/// How long a node of this process may take to answer.
const OWN_NODE_TIME: Duration = Duration::from_secs(1);

/// How long after its start a node waits for its connections: four times as long as the DNS of
/// Kubernetes keeps an old address. Without an end, one sick member could keep all others unready.
const CONNECTING_MS: u64 = 120_000;

/// A member of which gossip has no news for this long counts as down.
const SILENT_MS: u64 = 10_000;

/// `GET /livez`: this process runs.
pub(crate) fn livez() -> Response<Body> {
    json_response(&json!({"live": true}))
}

/// `GET /readyz`
pub(crate) async fn readyz(gateway: &Inner) -> Response<Body> {
    verdict("ready", &not_ready(gateway).await)
}

/// `GET /removable`: whether the nodes of this process and their disks may be taken away now.
pub(crate) async fn removable(Inner { client, nodes, .. }: &Inner) -> Response<Body> {
    let mut nodes = BTreeSet::from_iter(nodes.read().iter().copied());
    let view = client.view();
    let membership = view.membership();
    // A removed node ends, and its directory stays on the disk of its host.
    let host = |node| membership.member(node)?.member.host_name()?.parse().ok();
    let hosts: BTreeSet<NodeId> = nodes.iter().filter_map(host).collect();
    let ever = hosts.into_iter().flat_map(|host| nodes_ever_of(&view, host));
    nodes.extend(ever.filter(|node| membership.departure(node).is_some()));
    verdict("removable", &client.removal_obstacles(&Vec::from_iter(nodes), OWN_NODE_TIME).await)
}

fn verdict(question: &str, reasons: &[String]) -> Response<Body> {
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, json_response(&json!({question: reasons.is_empty(), "reasons": reasons})))
        .into_response()
}

/// Why this process is not ready: none if its nodes serve, have their data, and were connected
/// after their start. A gateway without nodes is ready as soon as it knows its cluster.
pub(crate) async fn not_ready(gateway: &Inner) -> Vec<String> {
    let mut reasons = not_serving(gateway).await;
    // Only until it was ready: the restart of another node must not take this one out of service.
    if reasons.is_empty() && !gateway.was_ready.load(Ordering::Relaxed) {
        let nodes = staying_nodes(gateway).into_iter();
        reasons = join_all(nodes.map(|node| unconnected(&gateway.client, node))).await.concat();
        gateway.was_ready.fetch_or(reasons.is_empty(), Ordering::Relaxed);
    }
    reasons
}

/// The nodes of this process that count for its readiness.
fn staying_nodes(gateway: &Inner) -> Vec<NodeId> {
    let mut nodes = gateway.nodes.read().clone();
    let view = gateway.client.view();
    // A node that leaves stops serving before it ends, and the others of its process go on.
    let stays = |node: &NodeId| match view.membership().member(node) {
        Some(state) => state.status == Status::Active,
        None => view.membership().departure(node).is_none(),
    };
    if nodes.iter().any(stays) {
        nodes.retain(stays);
    }
    nodes
}

/// Why the nodes of this process do not serve, or lack their data.
pub(crate) async fn not_serving(gateway: &Inner) -> Vec<String> {
    let (client, nodes) = (&gateway.client, staying_nodes(gateway));
    if nodes.iter().any(|node| client.view().node(node).is_none()) {
        // They may have joined since the client has asked for the members. If the question fails,
        // the answer below says why.
        let _ = timeout(OWN_NODE_TIME, client.refresh()).await;
    }
    let statuses = nodes.iter().map(|node| async move {
        Some(format!("{node}: {}", client.why_unready(*node, OWN_NODE_TIME).await?))
    });
    let mut reasons: Vec<String> = join_all(statuses).await.into_iter().flatten().collect();
    if nodes.is_empty() && !client.view().membership().is_founded() {
        reasons.push("no node that answers belongs to the cluster yet".into());
    }
    reasons
}

/// The connections that a new process of `node` lacks, to and from the members that are not down.
///
/// A node may return at another address, which its peers find only when their resolvers do. Until
/// then it is down for them, and the next node must not stop.
async fn unconnected(client: &Client, node: NodeId) -> Vec<String> {
    let own = match client.status(node).timeout(OWN_NODE_TIME).await {
        Ok(own) if own.uptime_ms >= CONNECTING_MS => return Vec::new(),
        Ok(own) => own,
        Err(error) => return vec![format!("{node}: {error}")],
    };
    let view = client.view();
    let is_up = |peer: &PeerStatus| peer.connected && !peer.suspected;
    // Without an error, the first attempt to connect has not ended yet.
    let is_down = |peer: &PeerStatus| {
        !peer.last_error.is_empty() && peer.silent_ms.is_none_or(|silent| silent >= SILENT_MS)
    };
    let awaited = |peer: &&PeerStatus| {
        view.membership().member(&peer.id).is_some() && (is_up(peer) || !is_down(peer))
    };
    let missing = own.peers.iter().filter(awaited).map(|peer| async move {
        if !is_up(peer) {
            return Some(format!("{node}: it does not reach {} yet", peer.id));
        }
        let theirs = client.status(peer.id).timeout(OWN_NODE_TIME).await;
        let peers = theirs.map(|theirs| theirs.peers).unwrap_or_default();
        let is_reached = peers.iter().any(|seen| seen.id == node && is_up(seen));
        (!is_reached).then(|| format!("{node}: {} does not reach it yet", peer.id))
    });
    join_all(missing).await.into_iter().flatten().collect()
}

/// `GET /metrics`: the metrics of the gateway and of the nodes in this process.
pub(crate) async fn metrics(gateway: &Inner) -> Response<Body> {
    let Inner { client, budget, metrics, waiting, events, watchers, .. } = gateway;
    metrics.body_bytes.set(budget.used() as i64);
    metrics.leaders_left.inner().store(client.leaders_left(), Ordering::Relaxed);
    metrics.watches.set(watchers.count() as i64);
    metrics.viewers.set(events.viewers() as i64);
    metrics.waiting.set((WAITING_MAX - waiting.available_permits()) as i64);
    let nodes = gateway.nodes.read().clone();
    let texts = nodes.iter().map(|node| async move {
        // A node that does not answer is missing, and an alert can see that.
        let text = client.metrics(*node).timeout(OWN_NODE_TIME).await.ok()?;
        Some((node.to_string(), text))
    });
    let texts: Vec<_> = join_all(texts).await.into_iter().flatten().collect();
    let text = merge(&texts) + &metrics.text();
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(CONTENT_TYPE, content_type)], text).into_response()
}
