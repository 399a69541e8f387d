//! Requests that watch and change the cluster.

pub(crate) mod events;
pub(crate) mod load;
pub(crate) mod reports;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use serde_json::Value;

use self::reports::make_report;
use crate::address::Query;
use crate::gateway::{Inner, Report};
use crate::json::{self, json_response};
use crate::limits::read_body;
use crate::playground::Playground;
use crate::problem::{Answer, Problem};

const BODY_BYTES_MAX: usize = 64 * 1024;

/// `GET /v1/status` and the other reports.
pub(crate) async fn report(gateway: &Inner, report: Report, request: &Parts) -> Answer {
    Query::parse(&request.uri, &[])?;
    Ok(json_response(&make_report(gateway, report).await?))
}

/// `GET /v1/snapshots`. It is no [`Report`], because programs match all variants of that.
pub(crate) async fn snapshots(gateway: &Inner, request: &Parts) -> Answer {
    Query::parse(&request.uri, &[])?;
    let nodes = dynkv_admin::nodes::member_ids(&gateway.client.view());
    let report = dynkv_admin::snapshots::report(&gateway.client, &nodes).await;
    Ok(json_response(&serde_json::json!(report)))
}

/// `GET /v1/locate/BUCKET/KEY`, or `BUCKET?key=KEY`, which browsers and proxies leave as it is.
pub(crate) async fn locate(
    gateway: &Inner,
    bucket: String,
    key: Option<Bytes>,
    request: &Parts,
) -> Answer {
    let query = Query::parse(&request.uri, &["versions", "key"])?;
    let key = match (key, query.bytes("key")) {
        (Some(key), None) => key,
        (None, Some(key @ [_, ..])) => Bytes::copy_from_slice(key),
        _ => return Err(Problem::invalid("give one key: write /v1/locate/BUCKET/KEY")),
    };
    let report = Report::Locate { bucket, key, versions: query.flag("versions")? };
    Ok(json_response(&make_report(gateway, report).await?))
}

/// `POST /v1/cluster/plan` and `apply`: passes the changes on as the report that `of` makes.
pub(crate) async fn change(
    gateway: &Inner,
    request: &Parts,
    body: Body,
    of: fn(Value) -> Report,
) -> Answer {
    let changes = read_json(gateway, request, body, r#"{"leave": ["n3"]}"#).await?;
    Ok(json_response(&make_report(gateway, of(changes)).await?))
}

/// `/v1/dev`: the state of a development cluster, after the action of a `POST`.
pub(crate) async fn play(gateway: &Inner, dev: &Playground, request: &Parts, body: Body) -> Answer {
    let action = match request.method {
        Method::POST => Some(read_json(gateway, request, body, r#"{"action": "heal"}"#).await?),
        _ => None,
    };
    let advice = "`GET /v1/dev` shows what is possible.";
    let refused = |why| Problem::new(StatusCode::CONFLICT, "not_possible", why, advice);
    Ok(json_response(&dev.act(action).await.map_err(refused)?))
}

async fn read_json(
    gateway: &Inner,
    request: &Parts,
    body: Body,
    example: &str,
) -> Result<Value, Problem> {
    Query::parse(&request.uri, &[])?;
    let advice = "Give one JSON object.";
    let (body, _part) =
        read_body(&gateway.budget, &request.headers, body, BODY_BYTES_MAX, advice).await?;
    json::parse(&body, format!("the body is not a JSON object, for example {example}"))
}
