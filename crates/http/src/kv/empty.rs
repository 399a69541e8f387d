//! `DELETE /v1/buckets/BUCKET`: empties or drops a bucket, and answers with lines of JSON.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use dynkv_admin::AdminError;
use dynkv_admin::empty::{Emptying, Progress};
use dynkv_client::net::Right;
use futures_util::stream;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::access::Caller;
use crate::address::Query;
use crate::gateway::Inner;
use crate::json::merged;
use crate::kv::list::NDJSON;
use crate::problem::Problem;

/// The time between two lines. They also keep proxies from closing the connection.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn empty(
    gateway: &Inner,
    caller: &Caller,
    bucket: String,
    request: &Parts,
) -> Result<Response<Body>, Problem> {
    caller.check(Right::Write(&bucket))?;
    // The same rights as `dyn bucket empty` needs. The reasons in the answer name nodes.
    caller.check(Right::Inspect)?;
    let emptying = parse(bucket, request)?;
    if emptying.drops {
        caller.check(Right::Administer)?;
    }
    emptying.check(&gateway.client).await.map_err(|error| match error {
        AdminError::Request(_, source) => source.into(),
        other => Problem::invalid(other.to_string()),
    })?;
    let (client, progress) = (gateway.client.clone(), Arc::new(Mutex::new(Progress::default())));
    let latest = progress.clone();
    // Part of the body, so that the run ends when the caller disconnects.
    let run = Box::pin(async move {
        match emptying.run(&client, |now| progress.lock().clone_from(now)).await {
            Ok(emptied) => json!(emptied),
            Err(error) => merged(
                json!(Progress::default()),
                json!({"complete": false, "dropped": false, "reason": error.to_string()}),
            ),
        }
    });
    let lines = stream::unfold(Some((run, latest)), |state| async move {
        let (mut run, latest) = state?;
        let (line, rest): (Value, _) = match tokio::time::timeout(LINE_INTERVAL, &mut run).await {
            Ok(last) => (last, None),
            Err(_) => {
                let line = json!(*latest.lock());
                (line, Some((run, latest)))
            }
        };
        Some((Ok::<_, Infallible>(format!("{line}\n")), rest))
    });
    let mut response = Response::new(Body::from_stream(lines));
    response.headers_mut().insert(CONTENT_TYPE, NDJSON);
    Ok(response)
}

fn parse(bucket: String, request: &Parts) -> Result<Emptying, Problem> {
    let query = Query::parse(&request.uri, &["confirm", "prefix", "drop", "timeout"])?;
    if query.bytes("confirm") != Some(bucket.as_bytes()) {
        return Err(Problem::invalid(format!(
            "this deletes the keys of bucket {bucket:?} for good: repeat its name in the parameter confirm"
        )));
    }
    let mut emptying = Emptying::new(bucket);
    emptying.prefix = match query.bytes("prefix") {
        // Probably a variable without a value.
        Some([]) => {
            return Err(Problem::invalid("prefix is empty: leave it out to delete all keys"));
        }
        prefix => prefix.unwrap_or_default().into(),
    };
    emptying.drops = match query.bytes("drop") {
        None | Some(b"false") => false,
        Some(b"true") => true,
        Some(_) => return Err(Problem::invalid("drop is neither true nor false")),
    };
    emptying.timeout = query.duration("timeout")?.unwrap_or(emptying.timeout);
    Ok(emptying)
}
