//! `DELETE /v1/buckets/BUCKET`: empties or drops a bucket, and answers with lines of JSON.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use dynkv_admin::AdminError;
use dynkv_admin::empty::{Emptied, Emptying, Progress};
use dynkv_client::net::{AUDIT_TARGET, Right};
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use serde_json::json;

use crate::access::Caller;
use crate::address::Query;
use crate::gateway::Inner;
use crate::json::merged;
use crate::kv::list::NDJSON;
use crate::late;
use crate::limits::read_body;
use crate::problem::{Answer, Problem};

/// The time between two steps. They also keep proxies from closing the connection.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// A part of the answer.
pub(crate) enum Step {
    Running(Progress),
    Ended(Result<Emptied, AdminError>),
}

/// Checks a request, and returns its steps. The run ends when they are dropped.
pub(crate) async fn steps(
    gateway: &Inner,
    caller: &Caller,
    emptying: Emptying,
    confirm: &[u8],
) -> Result<impl Stream<Item = Step> + Send + use<>, Problem> {
    let bucket = &emptying.bucket;
    // The same rights as `dyn bucket empty` needs. The reasons in the answer name nodes.
    caller.check(Right::Write(bucket))?;
    caller.check(if emptying.drops { Right::Administer } else { Right::Inspect })?;
    if confirm != bucket.as_bytes() {
        return Err(Problem::invalid(format!(
            "this deletes the keys of bucket {bucket:?} for good: repeat its name in confirm"
        )));
    }
    emptying.check(&gateway.client).await.map_err(problem)?;
    if let Caller::Peer(by) = caller {
        let (prefix, drops) = (String::from_utf8_lossy(&emptying.prefix), emptying.drops);
        tracing::info!(target: AUDIT_TARGET, %by, ?bucket, ?prefix, drops, "emptying begins");
    }
    let (client, progress) = (gateway.client.clone(), Arc::new(Mutex::new(Progress::default())));
    let latest = progress.clone();
    let run =
        Box::pin(async move { emptying.run(&client, |now| progress.lock().clone_from(now)).await });
    Ok(stream::unfold(Some((run, latest)), |state| async move {
        let (mut run, latest) = state?;
        let ended = tokio::time::timeout(STEP_INTERVAL, &mut run).await;
        let now = latest.lock().clone();
        Some(match ended {
            Ok(ended) => (Step::Ended(ended), None),
            Err(_) => (Step::Running(now), Some((run, latest))),
        })
    }))
}

pub(crate) fn problem(error: AdminError) -> Problem {
    match error {
        AdminError::Request(_, source) => source.into(),
        other => Problem::invalid(other.to_string()),
    }
}

pub(crate) async fn empty(
    gateway: &Inner,
    caller: &Caller,
    bucket: String,
    request: &Parts,
    body: Body,
) -> Answer {
    // If a prefix in the body were ignored, all keys would be deleted.
    if read_body(&gateway.budget, &request.headers, body, 0, "").await.is_err() {
        return Err(Problem::invalid("this request takes no body: put the prefix into the URL"));
    }
    let query = Query::parse(&request.uri, &["confirm", "prefix", "drop", "timeout"])?;
    let confirm = query.bytes("confirm").unwrap_or_default();
    let mut emptying = parse(bucket, &query)?;
    emptying.times = late::times(&request.headers)?;
    let lines = steps(gateway, caller, emptying, confirm).await?.map(|step| {
        let line = match step {
            Step::Running(progress) => json!(progress),
            Step::Ended(Ok(emptied)) => json!(emptied),
            Step::Ended(Err(error)) => merged(
                json!(Progress::default()),
                json!({"complete": false, "dropped": false, "reason": error.to_string()}),
            ),
        };
        Ok::<_, Infallible>(format!("{line}\n"))
    });
    Ok(([(CONTENT_TYPE, NDJSON)], Body::from_stream(lines)).into_response())
}

/// The prefix of the keys to delete. An empty one is probably a variable without a value.
pub(crate) fn prefix(given: Option<&[u8]>) -> Result<Vec<u8>, Problem> {
    match given {
        Some([]) => Err(Problem::invalid("prefix is empty: leave it out to delete all keys")),
        _ => Ok(given.unwrap_or_default().into()),
    }
}

fn parse(bucket: String, query: &Query) -> Result<Emptying, Problem> {
    let mut emptying = Emptying::new(bucket);
    emptying.prefix = prefix(query.bytes("prefix"))?;
    emptying.drops = match query.bytes("drop") {
        Some([]) => return Err(Problem::invalid("drop is empty: write true or false")),
        _ => query.flag("drop")?,
    };
    emptying.timeout = query.duration("timeout")?.unwrap_or(emptying.timeout);
    Ok(emptying)
}
