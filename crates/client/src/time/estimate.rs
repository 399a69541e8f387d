//! The estimate of the time from which the deadlines of attempts count
//! (`docs/internals/protocols/late-attempts.md`).
//!
//! Invariant: the estimate is never ahead, because it counts from the arrival of a node's answer.

use std::time::Duration;

use dynkv_proto::AttemptTimes;
use dynkv_ring::PartitionId;
use tokio::time::Instant;

use crate::calls::request::Target;
use crate::calls::waiting::REPEAT_AFTER;
use crate::inner::Inner;

/// The most that far replicas add to [`REPEAT_AFTER`]. Nodes look for a repetition 1 s before that
/// moment.
const FAR_MAX: Duration = Duration::from_millis(750);

/// A slower answer is not used: deadlines that count from it would be too early.
const DELAY_MAX: Duration = Duration::from_millis(250);

/// The time is asked for again at these ages: if it is not known, and if it is.
const ASK_AGAIN: Duration = Duration::from_secs(1);
const REFRESH: Duration = Duration::from_secs(10);

/// An older answer is not used, because clocks drift.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The latest question about the time, and the latest useful answer.
#[derive(Default)]
pub(crate) struct Sample {
    asked_at: Option<Instant>,
    told: Option<(u64, Instant)>,
    /// Whether the next answer replaces that one even if it has no time.
    is_doubted: bool,
}

impl Inner {
    /// The time of the cluster at `moment`.
    pub(crate) fn time_ms_at(&self, moment: Instant) -> Option<u64> {
        let (ms, at) = self.time.lock().told.filter(|(_, at)| at.elapsed() < AGE_MAX)?;
        let between_ms = |from, to: Instant| to.saturating_duration_since(from).as_millis() as u64;
        Some(ms.saturating_add(between_ms(at, moment)).saturating_sub(between_ms(moment, at)))
    }

    /// Until when a write that is first sent now accepts no repetition. The leader of a condition
    /// checks this moment after a round trip, by a time that far nodes make less exact.
    pub(crate) fn repeat_after(&self, is_conditional: bool) -> Instant {
        let far = if is_conditional { 3 * self.pool.farthest() } else { Duration::ZERO };
        Instant::now() + REPEAT_AFTER + far.min(FAR_MAX)
    }

    /// Both moments in the time of the cluster.
    pub(crate) fn attempt_times(&self, repeat_after: Instant, deadline: Instant) -> AttemptTimes {
        let repeat_after_ms = self.time_ms_at(repeat_after).unwrap_or(0);
        AttemptTimes::new(repeat_after_ms, self.time_ms_at(deadline))
    }

    /// Asks again soon, because a node has found an attempt late. The time may have jumped.
    pub(crate) fn doubt_time(&self) {
        let mut sample = self.time.lock();
        (sample.asked_at, sample.is_doubted) = (None, true);
    }

    /// Asks again unless that has just been done, because the estimate may be behind.
    pub(crate) fn check_time(&self) {
        self.time.lock().asked_at.take_if(|at| at.elapsed() >= ASK_AGAIN);
    }

    /// Advances the estimate to a time that has just passed, if it is behind.
    pub(crate) fn note_passed(&self, passed_ms: u64) {
        let now = Instant::now();
        if self.time_ms_at(now).is_some_and(|estimate_ms| estimate_ms < passed_ms) {
            self.time.lock().told = Some((passed_ms, now));
        }
    }

    pub(crate) fn lose_time(&self, lost_ms: u64) {
        if let Some((told_ms, _)) = &mut self.time.lock().told {
            *told_ms = told_ms.saturating_sub(lost_ms);
        }
    }

    /// Waits for a node's answer only if the time is not known.
    pub(crate) async fn learn_time(&self) {
        let is_known = self.time_ms_at(Instant::now()).is_some();
        {
            let (mut sample, pause) =
                (self.time.lock(), if is_known { REFRESH } else { ASK_AGAIN });
            if sample.asked_at.is_some_and(|at| at.elapsed() < pause) {
                return;
            }
            sample.asked_at = Some(Instant::now());
        }
        match self.weak_self.upgrade().filter(|_| is_known) {
            Some(inner) => drop(self.pool.runtime().spawn(async move { inner.ask_time().await })),
            // Boxed, so that the future of a put stays small.
            None => Box::pin(self.ask_time()).await,
        }
    }

    async fn ask_time(&self) {
        let deadline = Instant::now() + DELAY_MAX;
        let reply = self.ask_clock(Target::Any, PartitionId(0), deadline).await;
        let (agreed_ms, now) = (reply.ok().and_then(|reply| reply.agreed_ms), Instant::now());
        let told = agreed_ms.filter(|_| now <= deadline).map(|ms| (ms, now));
        let mut sample = self.time.lock();
        if std::mem::take(&mut sample.is_doubted) || told.is_some() {
            sample.told = told;
        }
    }
}
