//! Limits the bytes of the writes and gets that a node coordinates at once.
//!
//! A request under overload waits here, before it costs disk and network time on all replicas. If
//! it has waited for a quarter of its time, it is refused: the rest may be too short to finish it
//! before the client gives up. So a node only works on requests whose clients still wait.
//!
//! A small write can rewrite a large record, and send it to all replicas. So a write counts with
//! its own bytes or with those of the record, whichever is more. A get counts with the longest
//! state that it has read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use dynkv_proto::{BucketProperties, Failure, FailureCode};
use dynkv_replica::{Replica, record::Key};
use dynkv_store::Space;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

use crate::{
    coordinator::{
        request::{Context, failure},
        write::open_turns::OpenTurns,
    },
    core::Core,
};

/// A request counts as its length in units, rounded up: disks are as busy with a small one.
const UNIT_BYTES: usize = 8 * 1024;

/// Four values of 1 MB, or 512 small ones: enough to keep the disks and the network busy.
const WRITE_BYTES_MAX: usize = 512 * UNIT_BYTES;

/// Gets have this fraction (a quarter) of the memory for requests. Each may hold several states.
const GET_FRACTION: usize = 4;

/// A request waits for at most this fraction (a quarter) of the time until its deadline.
const WAIT_FRACTION: u32 = 4;

/// How long a request waits for the length of its record, if its bucket allows long values.
const LOOKUP_WAIT_MAX: Duration = Duration::from_millis(20);

/// A request of `bytes` covers a state of this length, so that few requests must enter twice.
pub(super) fn covered_bytes(bytes: usize) -> usize {
    2 * (bytes + UNIT_BYTES)
}

/// The requests that a node coordinates, and those that wait for it.
pub(crate) struct Queues {
    pub(super) writes: Queue,
    pub(super) gets: Queue,
    /// Read repairs of large states. They wait for replicas that may hang, so they have their own.
    pub(super) repairs: Queue,
    /// The turns that wait for their writes.
    pub(super) turns: OpenTurns,
    /// Each ordered change that is not answered yet holds a clone.
    pub(super) ordered: Arc<()>,
    /// The length of the latest record that was looked up or written.
    latest_bytes: AtomicUsize,
}

impl Queues {
    pub(super) fn new(request_bytes_max: usize) -> Queues {
        Queues {
            writes: Queue::new(WRITE_BYTES_MAX),
            gets: Queue::new(request_bytes_max / GET_FRACTION),
            repairs: Queue::new(WRITE_BYTES_MAX),
            turns: OpenTurns::default(),
            ordered: Arc::default(),
            latest_bytes: AtomicUsize::new(0),
        }
    }

    /// Notes that a request has met a record of this length.
    pub(super) fn note_record(&self, bytes: usize) {
        self.latest_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Lets requests begin in order. One that exceeds the whole limit runs alone.
pub(super) struct Queue {
    units: Semaphore,
    units_max: u32,
}

impl Queue {
    fn new(bytes_max: usize) -> Queue {
        let units_max = (bytes_max / UNIT_BYTES).clamp(1, 1 << 20);
        Queue { units: Semaphore::new(units_max), units_max: units_max as u32 }
    }

    fn units_of(&self, bytes: usize) -> u32 {
        (bytes / UNIT_BYTES + 1).min(self.units_max as usize) as u32
    }

    /// Lets a request of `bytes` begin, if it need not wait.
    pub(super) fn enter_now(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.units.try_acquire_many(self.units_of(bytes)).ok()
    }

    /// Waits until a request of `bytes` may begin. `None`: it has waited for too long.
    pub(super) async fn enter(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Option<SemaphorePermit<'_>> {
        if let Some(permit) = self.enter_now(bytes) {
            return Some(permit);
        }
        let patience: Duration = deadline.saturating_duration_since(Instant::now()) / WAIT_FRACTION;
        // The semaphore is fair and never closed.
        timeout(patience, self.units.acquire_many(self.units_of(bytes))).await.ok()?.ok()
    }
}

/// Whether the bucket allows longer values than by default. A node must count those before it
/// reads them, because even those that it reads at one moment could exhaust its memory.
pub(super) fn allows_long_values(context: &Context) -> bool {
    context.properties.value_bytes_max > BucketProperties::default().value_bytes_max
}

/// The length of this node's record. While the disk is slow, the latest length stands in for it.
pub(super) async fn stored_bytes(core: &Core, context: &Context, key: &Key) -> usize {
    let queues = &context.queues;
    if allows_long_values(context) || !core.replica.storage.reads_may_wait() {
        let key = key.record.clone();
        let lookup = move |it: &Replica| it.storage.value_length(Space::Records, &key);
        let lookup = timeout(LOOKUP_WAIT_MAX, core.replica.read_without_delay(lookup));
        if let Ok(Ok(bytes)) = lookup.await {
            queues.note_record(bytes.unwrap_or(0) as usize);
            return bytes.unwrap_or(0) as usize;
        }
    }
    queues.latest_bytes.load(Ordering::Relaxed)
}

/// The refusal of one of the `requests` that has waited too long for its turn.
pub(super) fn overloaded(core: &Core, context: &Context, requests: &str) -> Failure {
    core.metrics.requests_refused_overload.inc();
    let message = format!(
        "node {} has too many {requests} to finish this one in time: try again after a pause",
        core.cluster.me.id
    );
    failure(&context.view, FailureCode::Overloaded, message)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn put_waits_for_a_quarter_of_its_time() {
        let queue = Queue::new(WRITE_BYTES_MAX);
        let deadline = Instant::now() + 4 * S;
        let small = queue.enter(10, deadline).await;
        let large = queue.enter(WRITE_BYTES_MAX * 2, deadline);
        assert!(large.await.is_none());
        assert_eq!(deadline - Instant::now(), 3 * S);
        drop(small);
        let all = queue.enter(usize::MAX, deadline).await;
        assert!(all.is_some() && queue.enter(0, deadline).now_or_never().is_none());
        drop(all);
        assert!(queue.enter(0, deadline).await.is_some());
    }
}
