//! The kinds of background work and their metrics (paper, section 6.5). [`Pace`] limits the work.
//!
//! **Pieces take less than half a millisecond while clients are active**, because a request waits
//! for the piece that its node is working on. So other threads read the store (`Core::read_apart`),
//! a task handles two states in each [`turn`], and a transaction writes a few. The metric
//! `background_piece_seconds` shows how long the pieces take.

use std::{ops::Deref, sync::Arc, time::Duration};

use dynkv_pace::{Event, Kind, Pace};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::metrics::{Metrics, WorkLabel};

pub(crate) use crate::metrics::Work;
pub(crate) use dynkv_pace::{Permit, turn};

/// The default share of background work, in percent.
pub const BACKGROUND_SHARE_PERCENT: u8 = 5;

/// Limit for the states of answered puts that are still sent to slow home replicas, in KiB.
const LINGERING_KIB_MAX: usize = 16 * 1024;

/// How long an answered put waits if that limit is reached.
const LINGER_WAIT_MAX: Duration = Duration::from_secs(1);

impl Kind for Work {
    const ALL: &[Work] = &[
        Work::ReadRepair,
        Work::HintPlacement,
        Work::HintDelivery,
        Work::AntiEntropy,
        Work::Joining,
        Work::TreeUpkeep,
        Work::GarbageCollection,
        Work::AnswerRepair,
        Work::AnswerJoining,
        Work::Snapshot,
    ];

    fn index(self) -> usize {
        self as usize
    }

    fn weight(self) -> u32 {
        match self {
            Work::ReadRepair | Work::HintPlacement | Work::HintDelivery | Work::AnswerRepair => 8,
            Work::Joining | Work::AnswerJoining => 4,
            Work::AntiEntropy => 2,
            Work::TreeUpkeep | Work::GarbageCollection | Work::Snapshot => 1,
        }
    }
}

/// Admission to background work. Clients of another node count as active, too, if this node is a
/// replica for them or runs on the same machine.
pub(crate) struct Background {
    pace: Pace<Work>,
    lingering: Semaphore,
    metrics: Arc<Metrics>,
}

impl Deref for Background {
    type Target = Pace<Work>;

    fn deref(&self) -> &Pace<Work> {
        &self.pace
    }
}

impl Background {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Background {
        let shared = metrics.clone();
        let pace = Pace::new(BACKGROUND_SHARE_PERCENT, move |event| record(&shared, event));
        Background { pace, lingering: Semaphore::new(LINGERING_KIB_MAX), metrics }
    }

    /// A permit to send a state of `bytes` to slow home replicas after the put was answered.
    /// Returns `None` if too many such states are in memory. Read repair and anti-entropy then
    /// update the slow replicas.
    pub(crate) async fn linger(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let kib = (bytes / 1024 + 1).min(LINGERING_KIB_MAX) as u32;
        if let Ok(permit) = self.lingering.try_acquire_many(kib) {
            return Some(permit);
        }
        let room = self.lingering.acquire_many(kib);
        // The semaphore is never closed.
        let permit = tokio::time::timeout(LINGER_WAIT_MAX, room).await.ok().and_then(Result::ok);
        if permit.is_none() {
            self.metrics.puts_left_early.inc();
        }
        permit
    }
}

fn record(metrics: &Metrics, event: Event<Work>) {
    let label = |work| WorkLabel { work };
    match event {
        Event::Share(percent) => _ = metrics.background_share.set(f64::from(percent) / 100.0),
        Event::Started(work) => _ = metrics.background_started.get_or_create(&label(work)).inc(),
        Event::Dropped(work) => _ = metrics.background_dropped.get_or_create(&label(work)).inc(),
        Event::Used(work, time) => {
            metrics.background_seconds.get_or_create(&label(work)).inc_by(time.as_secs_f64());
        }
        Event::Piece(time) => metrics.background_piece_seconds.observe(time.as_secs_f64()),
    }
}
