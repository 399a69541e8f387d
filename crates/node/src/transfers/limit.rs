//! The limit on bytes per second that a node receives as a new member of partitions.

use std::time::Duration;

use dynkv_replica::notify::{ChangeListener, ChangeNotifier};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

/// A limit on received bytes per second.
///
/// The length of an answer is only known afterwards. If it exceeds the limit, the next request
/// waits for longer.
pub(crate) struct Limit {
    state: Mutex<LimitState>,
    changed: ChangeNotifier,
}

struct LimitState {
    bytes: Option<u64>,
    /// The time at which the bytes received so far comply with the limit.
    free_at: Instant,
    waiting: usize,
}

impl Limit {
    pub(super) fn new() -> Limit {
        let state = LimitState { bytes: None, free_at: Instant::now(), waiting: 0 };
        Limit { state: Mutex::new(state), changed: ChangeNotifier::default() }
    }

    fn state(&self) -> MutexGuard<'_, LimitState> {
        // Each change is one assignment.
        self.state.lock()
    }

    pub(super) fn get(&self) -> Option<u64> {
        self.state().bytes
    }

    pub(super) fn set(&self, bytes: Option<u64>) -> Option<u64> {
        let before = {
            let mut state = self.state();
            // A wait under the old limit does not count under the new one.
            state.free_at = Instant::now();
            std::mem::replace(&mut state.bytes, bytes)
        };
        self.changed.notify();
        before
    }

    pub(super) fn is_waited_for(&self) -> bool {
        self.state().waiting > 0
    }

    /// Waits until more may be received.
    pub(crate) async fn free(&self) {
        let mut changed: Option<ChangeListener> = None;
        let mut waiting = None;
        loop {
            let free_at = {
                let state = self.state();
                if state.bytes.is_none() || state.free_at <= Instant::now() {
                    return;
                }
                state.free_at
            };
            waiting.get_or_insert_with(|| Waiting::enter(self));
            let changed = changed.get_or_insert_with(|| self.changed.listen());
            drop(timeout(free_at.duration_since(Instant::now()), changed.changed()).await);
        }
    }

    /// Counts received bytes.
    pub(crate) fn spend(&self, bytes: u64) {
        let mut state = self.state();
        if let Some(limit) = state.bytes {
            let took = Duration::from_secs_f64(bytes as f64 / limit.max(1) as f64);
            state.free_at = state.free_at.max(Instant::now()) + took;
        }
    }
}

/// Counts a task as waiting for the limit until it is dropped.
struct Waiting<'a>(&'a Limit);

impl Waiting<'_> {
    fn enter(limit: &Limit) -> Waiting<'_> {
        limit.state().waiting += 1;
        Waiting(limit)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state().waiting -= 1;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn limit_holds_on_average_and_can_change() {
        let limit = Limit::new();
        limit.spend(1 << 40);
        assert!(limit.free().now_or_never().is_some(), "there is no limit yet");
        assert_eq!(limit.set(Some(1000)), None);
        let begun = Instant::now();
        for _ in 0..10 {
            limit.free().await;
            limit.spend(5000);
        }
        limit.free().await;
        let took = begun.elapsed();
        assert!((50 * S..51 * S).contains(&took), "{took:?}");

        limit.spend(1 << 30);
        let mut waits = std::pin::pin!(limit.free());
        assert!(waits.as_mut().now_or_never().is_none());
        assert!(limit.is_waited_for());
        assert_eq!(limit.set(None), Some(1000));
        waits.await;
        assert!(!limit.is_waited_for());
        // Bytes received without a limit do not count.
        limit.spend(1 << 40);
        limit.set(Some(1000));
        assert!(limit.free().now_or_never().is_some());
    }
}
