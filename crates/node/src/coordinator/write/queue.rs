//! Limits the puts that a node coordinates at once.
//!
//! A put under overload waits here, before it costs disk and network time on all replicas. If it
//! has waited for a quarter of its time, it is refused: the rest may be too short to finish it
//! before the client gives up. So a node only works on puts whose clients still wait.
//!
//! A small write can rewrite a large record, and send it to all replicas. So a write counts with
//! its own bytes or with those of the record, whichever is more.

use std::time::Duration;

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

/// A put counts as its length in units, rounded up: disks are as busy with a small one.
const UNIT_BYTES: usize = 8 * 1024;

/// Four values of 1 MB, or 512 small ones: enough to keep the disks and the network busy.
const UNITS_MAX: usize = 512;

/// A put waits for at most this fraction (a quarter) of the time until its deadline.
const WAIT_FRACTION: u32 = 4;

/// A write of `bytes` covers a stored state of this length, so that few writes must enter twice.
pub(super) fn covered_bytes(bytes: usize) -> usize {
    2 * (bytes + UNIT_BYTES)
}

/// The puts that a node coordinates, and those that wait for it.
pub(crate) struct WriteQueue(Semaphore);

impl WriteQueue {
    pub(crate) fn new() -> WriteQueue {
        WriteQueue(Semaphore::new(UNITS_MAX))
    }

    /// Waits until a put of `bytes` may begin. `None`: it has waited for too long.
    pub(super) async fn enter(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Option<SemaphorePermit<'_>> {
        let units = (bytes / UNIT_BYTES + 1).min(UNITS_MAX) as u32;
        if let Ok(permit) = self.0.try_acquire_many(units) {
            return Some(permit);
        }
        let patience: Duration = deadline.saturating_duration_since(Instant::now()) / WAIT_FRACTION;
        // The semaphore is fair and never closed.
        timeout(patience, self.0.acquire_many(units)).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn put_waits_for_a_quarter_of_its_time() {
        let queue = WriteQueue::new();
        let deadline = Instant::now() + 4 * S;
        let small = queue.enter(10, deadline).await;
        let large = queue.enter(UNITS_MAX * UNIT_BYTES * 2, deadline);
        assert!(large.await.is_none());
        assert_eq!(deadline - Instant::now(), 3 * S);
        drop(small);
        let all = queue.enter(usize::MAX, deadline).await;
        assert!(all.is_some() && queue.enter(0, deadline).now_or_never().is_none());
        drop(all);
        assert!(queue.enter(0, deadline).await.is_some());
    }
}
