//! `GET /v1/load/buckets` and `GET /v1/load/keys`: the load that clients cause.

use axum::http::request::Parts;
use dynkv_admin::load;
use dynkv_client::net::{PeerName, Right};
use serde_json::json;

use super::reports::{problem, report_error};
use crate::access::Caller;
use crate::address::Query;
use crate::gateway::Inner;
use crate::json::json_response;
use crate::problem::{Answer, Problem};

pub(crate) async fn buckets(gateway: &Inner, caller: &Caller, request: &Parts) -> Answer {
    caller.check(Right::Inspect)?;
    Query::parse(&request.uri, &[])?;
    Ok(json_response(&json!(load::buckets(&gateway.client).await)))
}

pub(crate) async fn keys(gateway: &Inner, caller: &Caller, request: &Parts) -> Answer {
    let query = Query::parse(&request.uri, &["bucket", "limit"])?;
    // Nodes see only the gateway's certificate. So the request names the buckets of the caller, and
    // no node sends a key of another one.
    let buckets = match query.text("bucket") {
        Some(bucket) => vec![bucket],
        None => limited_to(caller),
    };
    if buckets.is_empty() {
        caller.check(Right::Inspect)?;
    }
    buckets.iter().try_for_each(|bucket| caller.check(Right::Read(bucket)))?;
    let limit = query.text("limit").map_or(Ok(load::KEYS_DEFAULT), |text| {
        let wrong = format!("limit is {text:?}: write a number from 1 to {}", load::KEYS_MAX);
        text.parse().map_err(|_| Problem::invalid(wrong))
    })?;
    let report = load::keys(&gateway.client, &buckets, limit).await;
    Ok(json_response(&json!(report.map_err(|error| problem(report_error(error)))?)))
}

/// The buckets to which the role of a caller is limited; none if it has no such limit.
fn limited_to(caller: &Caller) -> Vec<String> {
    let Caller::Peer(credential) = caller else { return Vec::new() };
    match &**credential.name() {
        PeerName::Client { buckets, .. } => buckets.iter().cloned().collect(),
        PeerName::Node { .. } => Vec::new(),
    }
}
