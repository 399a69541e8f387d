//! Whether `PING` succeeds: health checks use it to choose a gateway.

use std::time::Duration;

use dynkv_http::port::Guest;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::reply::{Reply, TRY_AGAIN};

/// How long a success is remembered. Some pools send `PING` before each command.
const HEALTHY_TIME: Duration = Duration::from_secs(1);

/// The key that is read. It need not exist.
const PROBE: &str = "ping";

/// The bucket of the latest success, and until when that holds.
#[derive(Debug, Default)]
pub(crate) struct Health(Mutex<Option<(String, Instant)>>);

impl Health {
    /// Fails if a node of this process is not ready, or if too few nodes answer a read in `bucket`.
    pub(crate) async fn check(
        &self,
        guest: &Guest,
        bucket: &str,
        by: Instant,
    ) -> Result<(), Reply> {
        let holds = |(of, until): &(String, Instant)| of == bucket && Instant::now() < *until;
        if self.0.lock().as_ref().is_some_and(holds) {
            return Ok(());
        }
        let asked = timeout_at(by, why_not(guest, bucket)).await;
        if let Some(why) = asked.unwrap_or_else(|_| Some("the nodes do not answer".into())) {
            return Err(Reply::Error(TRY_AGAIN, format!("the gateway is not ready: {why}")));
        }
        *self.0.lock() = Some((bucket.into(), Instant::now() + HEALTHY_TIME));
        Ok(())
    }
}

async fn why_not(guest: &Guest, bucket: &str) -> Option<String> {
    if let Some(why) = guest.why_unready().await {
        return Some(why);
    }
    // A refusal, such as for a bucket that the gateway may not read, is no matter of health.
    match guest.client().get(bucket, PROBE).await.map_err(Reply::from) {
        Err(Reply::Error(TRY_AGAIN, why)) => Some(why),
        _ => None,
    }
}
