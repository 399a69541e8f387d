//! `POST /v1/touch/BUCKET/KEY`: prolongs a value or a map.

use axum::body::Body;
use axum::http::request::Parts;
use serde_json::json;

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::header_of_put;
use crate::json::{self, Expiry, json_response};
use crate::kv::lifetime;
use crate::kv::read::{Purpose, ReadOptions, absent, read};
use crate::limits::read_body;
use crate::problem::{Answer, Problem};

pub(crate) async fn post(gateway: &Inner, address: Address, request: &Parts, body: Body) -> Answer {
    let known = ["ttl", "expires_ms", "r", "read_quorum", "pr", "w", "quorum", "timeout"];
    let query = Query::parse(&request.uri, &known)?;
    let (ttl, expires_ms) = (query.text("ttl"), query.text("expires_ms"));
    let touch = Some(lifetime::parse(ttl.as_deref(), None, expires_ms.as_deref())?);
    if let Some(name) = header_of_put(&request.headers) {
        return Err(Problem::invalid(format!("a touch takes no header {name}: leave it out")));
    }
    // A ttl in the body would be ignored.
    let advice = "A touch has no body: give the parameter ttl.";
    drop(read_body(&gateway.budget, &request.headers, body, 0, advice).await?);
    let options = ReadOptions::of(&query, &request.headers)?;
    let options =
        ReadOptions { touch, purpose: Purpose::Change, ..options }.with_times(&request.headers)?;
    let fetched = read(&gateway.client, &address, options).await?;
    if fetched.is_absent() {
        return Err(absent(&address, &fetched));
    }
    let acknowledged = json!({"replicas": fetched.replicas, "home_replicas": fetched.homes});
    let mut object = json::merged(Expiry::to_json(Expiry::of(&fetched)), acknowledged);
    if fetched.concurrent_delete {
        object["concurrent_delete"] = true.into();
    }
    Ok(json_response(&json::of_key(&address.bucket, &address.key, object)))
}
