//! `GET` and `PUT /v1/buckets/BUCKET`: the properties of a bucket.

use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;
use dynkv_admin::nodes::{answer_time, late_after_change};
use dynkv_client::proto::BucketChange;
use serde_json::{Map, Value, json};

use crate::address::Query;
use crate::gateway::Inner;
use crate::json::{self, json_response};
use crate::limits::read_body;
use crate::problem::Problem;

const BODY_BYTES_MAX: usize = 64 * 1024;

/// How long a change may take to reach the nodes. A node that is down learns it later.
const KNOWN_TIME: Duration = Duration::from_secs(2);

/// `GET /v1/buckets`
pub(crate) async fn list(gateway: &Inner, request: &Parts) -> Result<Response<Body>, Problem> {
    Query::parse(&request.uri, &[])?;
    let client = &gateway.client;
    let found = client.list_buckets().timeout(answer_time(client)).await?;
    let buckets = json::buckets(&found, client.view().buckets());
    Ok(json_response(&json!({"buckets": buckets, "complete": found.complete})))
}

pub(crate) fn get(
    gateway: &Inner,
    bucket: &str,
    request: &Parts,
) -> Result<Response<Body>, Problem> {
    Query::parse(&request.uri, &[])?;
    let view = gateway.client.view();
    Ok(json_response(&json::bucket(bucket, view.buckets().get(bucket))))
}

pub(crate) async fn put(
    gateway: &Inner,
    bucket: &str,
    request: &Parts,
    body: Body,
) -> Result<Response<Body>, Problem> {
    Query::parse(&request.uri, &[])?;
    let advice = "Give the properties as one JSON object.";
    let (body, _part) =
        read_body(&gateway.budget, &request.headers, body, BODY_BYTES_MAX, advice).await?;
    let change = parse_change(bucket, &body)?;
    let (client, view) = (&gateway.client, gateway.client.view());
    if view.membership().is_founded() {
        let preview = view.buckets().preview(&change, view.membership().replicas());
        preview.map_err(|error| Problem::invalid(error.to_string()))?;
    }
    client.propose(change.to_change(), vec![]).await?;
    late_after_change(client, KNOWN_TIME).await;
    get(gateway, bucket, request)
}

/// Reads `{"r": 2, "conflict": "lww"}`. The output of `GET` can be put, too.
fn parse_change(bucket: &str, body: &[u8]) -> Result<BucketChange, Problem> {
    let properties: Map<String, Value> =
        serde_json::from_slice(json::without_mark(body)).map_err(|error| {
            Problem::invalid(format!(
                "the body is not a JSON object of properties, for example {{\"r\": 2}}: {error}"
            ))
        })?;
    let mut change = BucketChange::new(bucket);
    for (name, value) in &properties {
        let text = match value {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        match name.as_str() {
            "bucket" if text == bucket => {}
            "bucket" => {
                return Err(Problem::invalid(format!("the body is for the bucket {text:?}")));
            }
            name => {
                change.set(name, &text).map_err(|error| Problem::invalid(error.to_string()))?;
            }
        }
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_numbers_or_text() {
        let parse = |text: &str| parse_change("b", text.as_bytes()).map_err(|error| error.detail);
        let change = parse(r#"{"bucket":"b","r":1,"w":"2","conflict":"lww"}"#).unwrap();
        assert_eq!((change.r, change.w, change.dw), (Some(1), Some(2), None));
        for (text, expected) in [
            ("", "JSON object"),
            ("[1]", "JSON object"),
            (r#"{"bucket":"c"}"#, "\"c\""),
            (r#"{"q":1}"#, "no bucket property 'q'"),
            (r#"{"r":null}"#, "'null'"),
            (r#"{"r":-1}"#, "'-1'"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
