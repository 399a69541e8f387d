//! Stops an emptying that begins late, or stands still for longer than its caller waits.
//!
//! The caller waits until its deadline, and then about as long for each further sign of progress.
//! So the lease begins with the deadline, and only a time that other machines confirm prolongs it.
//! This machine's clocks may have stood still. The lease cannot tell whether the progress reaches
//! the caller: the tickets protect the writes after a repetition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dynkv_client::proto::AttemptTimes;
use dynkv_client::{Client, Error, Fetched};
use tokio::time::sleep;

/// The caller's latest sign of progress may be this old.
const PROGRESS_MS: u64 = 1000;

/// How often the lease is prolonged.
const PERIOD: Duration = Duration::from_millis(250);

/// The moment until which the caller waits, in the time of the cluster, if it has named one.
pub(super) struct Lease(Option<AtomicU64>);

impl Lease {
    pub(super) fn new(times: Option<AttemptTimes>) -> Lease {
        Lease(times.and_then(|times| times.deadline_ms).map(AtomicU64::new))
    }

    /// The times of a request under this lease.
    pub(super) fn times(&self) -> Option<AttemptTimes> {
        let until_ms = self.0.as_ref()?.load(Ordering::Relaxed);
        Some(AttemptTimes::new(until_ms, Some(until_ms)))
    }

    /// Checks that the lease lasts, by the clocks of other machines. Returns their time.
    pub(super) async fn check(&self, client: &Client) -> Result<Option<u64>, Error> {
        client.confirm_attempt(self.times()).await
    }

    /// Checks that the lease has lasted until this `read`.
    pub(super) async fn check_after(&self, client: &Client, read: &Fetched) -> Result<(), Error> {
        client.check_attempt_after(self.times(), read).await
    }

    /// Prolongs the lease of a run that has begun at `begun_ms`. Returns when it has ended.
    pub(super) async fn until_ended(&self, client: &Client, begun_ms: Option<u64>) {
        let Some(until_ms) = &self.0 else { return std::future::pending().await };
        let deadline_ms = until_ms.load(Ordering::Relaxed);
        let patience_ms = begun_ms.map_or(0, |begun_ms| deadline_ms.saturating_sub(begun_ms));
        let length_ms = patience_ms.saturating_sub(PROGRESS_MS).max(PROGRESS_MS);
        loop {
            sleep(PERIOD).await;
            match self.check(client).await {
                Ok(Some(now_ms)) => drop(until_ms.fetch_max(now_ms + length_ms, Ordering::Relaxed)),
                Ok(None) => {}
                Err(_) => return,
            }
        }
    }
}
