//! Checks that a bucket suits the port.

use dynkv_client::proto::{Conflict, Level};
use dynkv_client::{Client, ClusterView};
use tokio::time::{Instant, timeout_at};

use crate::reply::{Reply, TRY_AGAIN, unsupported};

/// Whether all nodes give turns, and give a key a life if its write asks for one. Until then, the
/// port follows [other rules](crate::before_safety).
pub(crate) fn has_safety(view: &ClusterView) -> bool {
    view.features().level() >= Level::SAFETY
}

pub(crate) async fn check(client: &Client, bucket: &str, by: Instant) -> Result<(), Reply> {
    if suits(&client.view(), bucket).is_ok() {
        return Ok(());
    }
    // Boxed, so that the future of a command stays small.
    let latest = timeout_at(by, Box::pin(client.refresh())).await;
    let text = "no node tells the properties of the bucket: see `dyn status`";
    let latest = latest.map_err(|_| Reply::Error(TRY_AGAIN, text.into()))??;
    if !latest.membership().is_founded() {
        let text =
            "the gateway knows no cluster yet: see `dyn status`, or run `dyn cluster create`";
        return Err(Reply::Error(TRY_AGAIN, text.into()));
    }
    suits(&latest, bucket)
}

fn suits(view: &ClusterView, bucket: &str) -> Result<(), Reply> {
    let properties = view.buckets().get(bucket);
    let other = "name another bucket as the user";
    let problem = if properties.conflict != Conflict::Siblings {
        format!("has conflict=lww, in which a delete cannot win: {other}")
    } else if properties.require_context {
        let command = format!("dyn bucket set {bucket} require_context=false");
        format!("requires a context, which Redis clients lack: {other}, or run `{command}`")
    } else if !has_safety(view) && !view.buckets().delete_wins(bucket) {
        "needs a feature for the Redis port: run `dyn cluster enable safety`".into()
    } else {
        return Ok(());
    };
    Err(unsupported(format!("bucket '{bucket}' {problem}")))
}
