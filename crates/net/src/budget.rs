//! The limit on the bytes of all requests and answers that an endpoint serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Frames up to this length are always accepted. Their number is limited for each connection, and
/// gossip and status requests must get through when the budget is used up.
pub(crate) const SMALL_FRAME_BYTES: usize = 4096;

/// The bytes of large requests from clients that an endpoint handles at once.
///
/// This suffices to keep a node busy. Meanwhile each connection reads one more such request.
/// Further ones stay with the clients, which can withdraw them.
const UPLOAD_KIB_MAX: usize = 2 * 1024;

/// How long a large request of a client waits for its turn before it is refused.
const UPLOAD_WAIT_MAX: Duration = Duration::from_secs(1);

/// The bytes of requests and answers that an endpoint holds in memory.
#[derive(Debug)]
pub(crate) struct ByteBudget {
    used: AtomicUsize,
    bytes_max: usize,
    refused: AtomicU64,
    /// One permit for each KiB of [`UPLOAD_KIB_MAX`].
    uploads: Arc<Semaphore>,
}

impl ByteBudget {
    pub(crate) fn new(bytes_max: usize) -> Arc<ByteBudget> {
        let (used, refused) = (AtomicUsize::new(0), AtomicU64::new(0));
        let uploads = Arc::new(Semaphore::new(UPLOAD_KIB_MAX));
        Arc::new(ByteBudget { used, bytes_max, refused, uploads })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Whether so many more bytes would leave half of the clients' room free.
    pub(crate) fn has_spare(&self, bytes: usize) -> bool {
        self.used().saturating_add(bytes) <= self.bytes_max / 4
    }

    /// Reserves room for a frame.
    ///
    /// Clients may use half of the budget. The rest is for nodes: a write that one node has
    /// accepted must not fail because the other replicas are full of new requests.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize, for_node: bool) -> Option<Reservation> {
        let bytes_max = if for_node { self.bytes_max } else { self.bytes_max / 2 };
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation { budget: self.clone(), bytes };
        if bytes <= SMALL_FRAME_BYTES || before.saturating_add(bytes) <= bytes_max {
            return Some(reservation);
        }
        self.refused.fetch_add(1, Ordering::Relaxed);
        None
    }

    /// Waits until a large request of a client may be handled. Returns `None` after
    /// [`UPLOAD_WAIT_MAX`].
    pub(crate) async fn wait_for_turn(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let kib = (bytes / 1024).clamp(1, UPLOAD_KIB_MAX) as u32;
        // The semaphore is fair and never closed.
        let turn = self.uploads.clone().acquire_many_owned(kib);
        let turn = timeout(UPLOAD_WAIT_MAX, turn).await.ok().and_then(Result::ok);
        if turn.is_none() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        turn
    }
}

/// Room for one frame, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<ByteBudget>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_half_of_the_budget_to_nodes() {
        const KIB: usize = 1024;
        let budget = ByteBudget::new(100 * KIB);
        let first = budget.reserve(40 * KIB, false).unwrap();
        assert!(budget.reserve(20 * KIB, false).is_none());
        let second = budget.reserve(60 * KIB, true).unwrap();
        assert!(budget.reserve(5 * KIB, true).is_none());
        let small = budget.reserve(SMALL_FRAME_BYTES, false).unwrap();
        assert_eq!((budget.used(), budget.refused()), (100 * KIB + SMALL_FRAME_BYTES, 2));
        drop((first, second, small));
        assert_eq!(budget.used(), 0);
    }
}
