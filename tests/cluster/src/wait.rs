//! Waiting with a time limit.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Time limit of a wait. Only a bug reaches it.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// The same for the background work of a cluster, whose nodes may all share one starved thread.
const EVENTUALLY_MAX: Duration = Duration::from_secs(300);

/// Time between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Repeats `check` until it returns a value.
///
/// # Panics
/// After five minutes. `what` describes the condition in the message.
pub async fn eventually<T, F>(what: &str, mut check: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let give_up = Instant::now() + EVENTUALLY_MAX;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < give_up, "waited {EVENTUALLY_MAX:?} in vain: {what}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for `future`.
///
/// # Panics
/// After [`WAIT_MAX`]. `what` describes the expected event in the message.
pub async fn in_time<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(WAIT_MAX, future).await {
        Ok(outcome) => outcome,
        Err(_) => panic!("waited {WAIT_MAX:?} in vain: {what}"),
    }
}
