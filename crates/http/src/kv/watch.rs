//! `GET` and `POST /v1/watch/BUCKET`: the changes of a bucket, as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::Method;
use axum::http::header::HeaderValue;
use axum::http::request::Parts;
use bytes::Bytes;
use dynkv_client::WatchEvent;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::time::timeout;

use crate::address::Query;
use crate::gateway::Inner;
use crate::json;
use crate::limits::read_body;
use crate::problem::Answer;
use crate::watchers::{Watched, from_cursor};

/// After this time without events, an empty comment keeps proxies from closing the connection.
const SILENCE_MAX: Duration = Duration::from_secs(25);

/// Enough for the cursor of 9,000 nodes with the longest names.
const BODY_BYTES_MAX: usize = 1024 * 1024;

pub(crate) async fn watch(gateway: &Inner, bucket: String, request: &Parts, body: Body) -> Answer {
    let query = Query::parse(&request.uri, &["prefix", "cursor", "skip_existing"])?;
    let prefix = Bytes::copy_from_slice(query.bytes("prefix").unwrap_or_default());
    let mut watch = gateway.client.watch(&bucket).prefix(prefix);
    if query.flag("skip_existing")? {
        watch = watch.skip_existing();
    }
    // A browser reconnects with the same URL, so the header is the later of the two.
    let header = request.headers.get("last-event-id").filter(|id| !id.is_empty());
    let cursor = header.map(HeaderValue::as_bytes).or(query.bytes("cursor")).unwrap_or_default();
    let mut cursor = String::from_utf8_lossy(cursor);
    if request.method == Method::POST {
        let advice = "Send only the cursor as the body.";
        let (body, _memory) =
            read_body(&gateway.budget, &request.headers, body, BODY_BYTES_MAX, advice).await?;
        if !body.trim_ascii().is_empty() {
            cursor = String::from_utf8_lossy(&body).into_owned().into();
        }
    }
    let watch = from_cursor(watch, &cursor)?;
    let events = gateway
        .watchers
        .events(watch, &gateway.budget)
        .await?
        .map(move |event| text(&bucket, event));
    let events = stream::unfold(Box::pin(events), async |mut events| {
        let text = timeout(SILENCE_MAX, events.next()).await.unwrap_or(Some(":\n\n".into()))?;
        Some((Ok::<_, Infallible>(text), events))
    });
    Ok(crate::headers::event_stream(Body::from_stream(events)))
}

fn text(bucket: &str, watched: Watched) -> String {
    let (event, cursor) = match watched {
        Ok(watched) => watched,
        // Not `error`, which browsers use for a lost connection.
        Err(problem) => return format!("event: problem\ndata: {}\n\n", problem.to_json()),
    };
    let (name, data) = match event {
        WatchEvent::Change { key, fetched } => ("change", json::fetched(bucket, &key, &fetched)),
        WatchEvent::Reset => ("reset", json!({})),
        WatchEvent::Synced => ("synced", json!({})),
        WatchEvent::Stalled { reason } => ("stalled", json!({"reason": reason})),
        _ => ("progress", json!({})),
    };
    let id = cursor.map(|cursor| format!("id: {cursor}\n")).unwrap_or_default();
    format!("event: {name}\n{id}data: {data}\n\n")
}
