//! The health of this process, and its metrics.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{Response, StatusCode};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use crate::gateway::{Inner, WAITING_MAX};
use crate::json::json_response;
use crate::metrics::merge;

/// How long a node of this process may take to answer.
const OWN_NODE_TIME: Duration = Duration::from_secs(1);

/// `GET /livez`: this process runs.
pub(crate) fn livez() -> Response<Body> {
    json_response(&json!({"live": true}))
}

/// `GET /readyz`
pub(crate) async fn readyz(gateway: &Inner) -> Response<Body> {
    verdict("ready", &not_ready(gateway).await)
}

/// `GET /removable`: whether the nodes of this process and their disks may be taken away now.
pub(crate) async fn removable(Inner { client, options, .. }: &Inner) -> Response<Body> {
    verdict("removable", &client.removal_obstacles(&options.nodes, OWN_NODE_TIME).await)
}

fn verdict(question: &str, reasons: &[String]) -> Response<Body> {
    let mut response = json_response(&json!({question: reasons.is_empty(), "reasons": reasons}));
    if !reasons.is_empty() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}

/// Why this process is not ready: none if its nodes serve and have their data. A gateway without
/// nodes is ready as soon as it knows its cluster.
pub(crate) async fn not_ready(gateway: &Inner) -> Vec<String> {
    let Inner { client, options, .. } = gateway;
    let view = client.view();
    if options.nodes.iter().any(|node| view.node(node).is_none()) {
        // They may have joined since the client has asked for the members. If the question fails,
        // the answer below says why.
        let _ = timeout(OWN_NODE_TIME, client.refresh()).await;
    }
    let statuses = options.nodes.iter().map(|node| async move {
        Some(format!("{node}: {}", client.why_unready(*node, OWN_NODE_TIME).await?))
    });
    let mut reasons: Vec<String> = join_all(statuses).await.into_iter().flatten().collect();
    if options.nodes.is_empty() && !client.view().membership().is_founded() {
        reasons.push("no node that answers belongs to the cluster yet".into());
    }
    reasons
}

/// `GET /metrics`: the metrics of the gateway and of the nodes in this process.
pub(crate) async fn metrics(gateway: &Inner) -> Response<Body> {
    let Inner { client, options, budget, metrics, waiting, events, watchers, .. } = gateway;
    metrics.body_bytes.set(budget.used() as i64);
    metrics.watches.set(watchers.count() as i64);
    metrics.viewers.set(events.viewers() as i64);
    metrics.waiting.set((WAITING_MAX - waiting.available_permits()) as i64);
    let texts = options.nodes.iter().map(|node| async move {
        // A node that does not answer is missing, and an alert can see that.
        let text = client.metrics(*node).timeout(OWN_NODE_TIME).await.ok()?;
        Some((node.to_string(), text))
    });
    let texts: Vec<_> = join_all(texts).await.into_iter().flatten().collect();
    let text = merge(&texts) + &metrics.text();
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8"),
    );
    response
}
