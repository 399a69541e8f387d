//! `GET` and `PUT /v1/buckets/BUCKET`: the properties of a bucket.

use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use dynkv_admin::bucket::BucketSettings;
use dynkv_admin::nodes::{answer_time, late_after_change};
use dynkv_admin::usage::overview;
use dynkv_client::net::Right;
use dynkv_client::proto::{Lifetime, check_bucket_name};
use serde_json::{Map, Value, json};

use crate::access::Caller;
use crate::address::Query;
use crate::gateway::Inner;
use crate::json::{self, json_response};
use crate::kv::lifetime;
use crate::limits::read_body;
use crate::problem::{Answer, Problem};

const BODY_BYTES_MAX: usize = 64 * 1024;

/// How long a change may take to reach the nodes. A node that is down learns it later.
const KNOWN_TIME: Duration = Duration::from_secs(2);

/// `GET /v1/buckets`, or with `?bucket=BUCKET` for a caller that may read only that one.
pub(crate) async fn list(gateway: &Inner, caller: &Caller, request: &Parts) -> Answer {
    let query = Query::parse(&request.uri, &["bucket", "all"])?;
    let (chosen, all) = (query.text("bucket"), query.flag("all")?);
    caller.check(chosen.as_deref().map_or(Right::Inspect, Right::Read))?;
    if let Some(bucket) = &chosen {
        check_bucket_name(bucket).map_err(|error| Problem::invalid(error.to_string()))?;
    }
    let (client, chosen) = (&gateway.client, chosen.as_slice());
    let found = overview(client, chosen, answer_time(client)).await?;
    let buckets = json::buckets_with_sizes(&found, client.view().buckets(), chosen, all);
    let (complete, why_partial) = (found.names.complete, found.usage.why_partial());
    Ok(json_response(
        &json!({"buckets": buckets, "complete": complete, "why_partial": why_partial}),
    ))
}

/// `GET /v1/buckets/BUCKET`, or with `?defaults` the properties that it has until others are set.
pub(crate) fn get(gateway: &Inner, bucket: &str, request: &Parts) -> Answer {
    let wants_defaults = Query::parse(&request.uri, &["defaults"])?.flag("defaults")?;
    // No bucket has the empty name, so that name has the defaults.
    let source = if wants_defaults { "" } else { bucket };
    let mut properties = json::bucket_with_ttl(source, gateway.client.view().buckets());
    properties["bucket"] = bucket.into();
    Ok(json_response(&properties))
}

pub(crate) async fn put(gateway: &Inner, bucket: &str, request: &Parts, body: Body) -> Answer {
    Query::parse(&request.uri, &[])?;
    let advice = "Give the properties as one JSON object.";
    let (body, _part) =
        read_body(&gateway.budget, &request.headers, body, BODY_BYTES_MAX, advice).await?;
    let (settings, client) = (parse_change(bucket, &body)?, &gateway.client);
    settings.check(&*client.refresh().await?).map_err(Problem::invalid)?;
    settings.apply(client).await?;
    late_after_change(client, KNOWN_TIME).await;
    get(gateway, bucket, request)
}

/// Reads `{"r": 2, "conflict": "lww"}`. The output of `GET` can be put, too.
fn parse_change(bucket: &str, body: &[u8]) -> Result<BucketSettings, Problem> {
    let properties: Map<String, Value> =
        json::parse(body, r#"the body is not a JSON object of properties, for example {"r": 2}"#)?;
    let mut settings = BucketSettings::new(bucket);
    for (name, value) in &properties {
        let text = json::plain_text(value);
        match name.as_str() {
            "bucket" if text == bucket => {}
            "bucket" => {
                return Err(Problem::invalid(format!("the body is for the bucket {text:?}")));
            }
            "ttl" | "ttl_ms" if settings.ttl_ms.is_some() => {
                return Err(Problem::invalid("give either ttl or ttl_ms"));
            }
            "quota" | "quota_bytes" if settings.quota_bytes.is_some() => {
                return Err(Problem::invalid("give either quota or quota_bytes"));
            }
            "ttl" | "ttl_ms" => {
                let lifetime = match (name.as_str(), value) {
                    (_, Value::Null) => Lifetime::Unlimited,
                    ("ttl", _) => lifetime::parse(Some(&text), None, None)?,
                    _ => lifetime::parse(None, Some(&text), None)?,
                };
                let ttl_ms = if let Lifetime::ForMs(ms) = lifetime { Some(ms) } else { None };
                settings.ttl_ms = Some(ttl_ms);
            }
            name => {
                settings.set(name, &text).map_err(|error| Problem::invalid(error.to_string()))?;
            }
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_numbers_or_text() {
        let parse = |text: &str| parse_change("b", text.as_bytes()).map_err(|error| error.detail);
        let change = parse(r#"{"bucket":"b","r":1,"w":"2","conflict":"lww"}"#).unwrap().change;
        assert_eq!((change.r, change.w, change.dw), (Some(1), Some(2), None));
        for (text, expected) in [
            ("", "JSON object"),
            ("[1]", "JSON object"),
            (r#"{"bucket":"c"}"#, "\"c\""),
            (r#"{"q":1}"#, "no bucket property 'q'"),
            (r#"{"ttl":"1s","ttl_ms":1000}"#, "either"),
            (r#"{"ttl_ms":0}"#, "from 1ms"),
            (r#"{"r":null}"#, "'null'"),
            (r#"{"r":-1}"#, "'-1'"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
