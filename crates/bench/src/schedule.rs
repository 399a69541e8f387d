//! The schedule of operations: when each one starts.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The permission to start one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// From 0.
    pub(crate) number: u64,
    /// The planned start, at a fixed rate. Latencies count from it, however late the operation
    /// starts. Otherwise a slow answer would delay, and so hide, the requests that would have
    /// been slow as well (Tene's "coordinated omission").
    due: Option<Instant>,
}

impl Slot {
    /// The time from which the latency of the operation counts: its planned start, or now.
    pub(crate) fn start(self) -> Instant {
        self.due.unwrap_or_else(Instant::now)
    }
}

/// Hands out slots to the workers.
#[derive(Debug)]
pub(crate) enum Schedule {
    /// Closed loop: a worker starts an operation when its last one has ended. The schedule ends
    /// after `count` operations, or at `until`.
    Closed { taken: AtomicU64, count: u64, until: Option<Instant> },
    /// Open loop: an operation starts every `period`, whether or not earlier ones have ended.
    Open(Open),
}

/// A schedule with a fixed rate.
#[derive(Debug)]
pub(crate) struct Open {
    taken: AtomicU64,
    released: AtomicU64,
    start: Instant,
    period: Duration,
    count: u64,
    /// Slots that are due and not taken yet.
    due: Semaphore,
    workers: usize,
    /// Slots that are not taken by then are dropped.
    deadline: Instant,
}

impl Schedule {
    pub(crate) fn counted(count: u64) -> Schedule {
        Schedule::Closed { taken: AtomicU64::new(0), count, until: None }
    }

    pub(crate) fn until(until: Instant) -> Schedule {
        Schedule::Closed { taken: AtomicU64::new(0), count: u64::MAX, until: Some(until) }
    }

    /// `rate` slots per second for `time`, from now on, for this number of `workers`. Slots that
    /// are not taken within `extra` after that time are dropped.
    pub(crate) fn at_rate(rate: f64, time: Duration, workers: usize, extra: Duration) -> Schedule {
        let start = Instant::now();
        let count = (rate * time.as_secs_f64()).round().max(1.0) as u64;
        Schedule::Open(Open {
            taken: AtomicU64::new(0),
            released: AtomicU64::new(0),
            start,
            period: Duration::from_secs_f64(1.0 / rate),
            count,
            due: Semaphore::new(0),
            workers,
            deadline: start + time + extra,
        })
    }

    /// The next slot; `None` at the end of the schedule.
    pub(crate) async fn next(&self) -> Option<Slot> {
        match self {
            Schedule::Closed { taken, count, until } => {
                if until.is_some_and(|until| Instant::now() >= until) {
                    return None;
                }
                let number = taken.fetch_add(1, Ordering::Relaxed);
                (number < *count).then_some(Slot { number, due: None })
            }
            Schedule::Open(open) => open.next().await,
        }
    }

    /// The number of slots that were not taken.
    pub(crate) fn not_started(&self) -> u64 {
        match self {
            Schedule::Closed { .. } => 0,
            Schedule::Open(open) => open.count.saturating_sub(open.taken.load(Ordering::Relaxed)),
        }
    }

    /// Releases slots when they are due. Uses a thread, because tokio's timers are only exact to a
    /// millisecond.
    pub(crate) fn start_clock(self: &Arc<Self>) {
        if !matches!(**self, Schedule::Open(_)) {
            return;
        }
        let schedule: Weak<Schedule> = Arc::downgrade(self);
        thread::spawn(move || {
            while let Some(schedule) = schedule.upgrade()
                && let Schedule::Open(open) = &*schedule
                && let Some(next) = open.release(Instant::now())
            {
                drop(schedule);
                thread::sleep(next.saturating_duration_since(Instant::now()));
            }
        });
    }
}

impl Open {
    /// When a slot is due. Computed from the start, so that rounding errors do not add up.
    fn due_at(&self, number: u64) -> Instant {
        let nanos = self.period.as_nanos().saturating_mul(number.into());
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Releases all slots that are due at `now`. Returns when the next one is due.
    fn release(&self, now: Instant) -> Option<Instant> {
        let passed =
            now.saturating_duration_since(self.start).as_nanos() / self.period.as_nanos().max(1);
        let due = u64::try_from(passed).unwrap_or(u64::MAX).saturating_add(1).min(self.count);
        let before = self.released.fetch_max(due, Ordering::Relaxed);
        self.due.add_permits(due.saturating_sub(before) as usize);
        if due < self.count {
            return Some(self.due_at(due));
        }
        // One more permit for each worker, so that all of them see the end.
        self.due.add_permits(self.workers);
        None
    }

    async fn next(&self) -> Option<Slot> {
        // The semaphore is never closed.
        self.due.acquire().await.ok()?.forget();
        if Instant::now() >= self.deadline {
            return None;
        }
        let number = self.taken.fetch_add(1, Ordering::Relaxed);
        (number < self.count).then(|| Slot { number, due: Some(self.due_at(number)) })
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::{sleep, sleep_until};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Replaces the thread of [`Schedule::start_clock`] in simulated time.
    fn start_simulated_clock(schedule: &Arc<Schedule>) {
        let schedule = schedule.clone();
        tokio::spawn(async move {
            let Schedule::Open(open) = &*schedule else { return };
            while let Some(next) = open.release(Instant::now()) {
                sleep_until(next).await;
            }
        });
    }

    /// Latencies by slot. Every operation takes 1 ms, but the server hangs from 400 to 600 ms.
    async fn with_a_stall(schedule: Schedule, workers: usize) -> Vec<Duration> {
        let schedule = Arc::new(schedule);
        start_simulated_clock(&schedule);
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..workers {
            let schedule = schedule.clone();
            tasks.spawn(async move {
                let mut latencies = Vec::new();
                while let Some(slot) = schedule.next().await {
                    let begun = slot.start();
                    if (400..600).contains(&start.elapsed().as_millis()) {
                        sleep_until(start + 600 * MS).await;
                    }
                    sleep(MS).await;
                    latencies.push((slot.number, begun.elapsed()));
                }
                latencies
            });
        }
        let mut latencies: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
        latencies.sort_unstable();
        latencies.into_iter().map(|(_, latency)| latency).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn open_loop_shows_a_stall_in_full() {
        let open = Schedule::at_rate(500.0, 1000 * MS, 4, 1000 * MS);
        let latencies = with_a_stall(open, 4).await;
        assert_eq!(latencies.len(), 500);
        // One operation every 2 ms: those due from 400 to 600 ms wait until 600 ms.
        let late = latencies.iter().filter(|latency| **latency > 10 * MS).count();
        assert!((95..=130).contains(&late), "{late}");
        let middle = latencies[250];
        assert!(middle >= 100 * MS && middle <= 115 * MS, "{middle:?}");
        assert_eq!(latencies[100], MS);

        // The closed loop sends nothing during the stall: only four operations are slow.
        let closed = with_a_stall(Schedule::until(Instant::now() + 1000 * MS), 4).await;
        assert_eq!(closed.iter().filter(|latency| **latency > 10 * MS).count(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn late_slots_are_dropped_and_counted() {
        let schedule = Arc::new(Schedule::at_rate(1000.0, 100 * MS, 1, 50 * MS));
        start_simulated_clock(&schedule);
        let mut taken = 0;
        while schedule.next().await.is_some() {
            taken += 1;
            sleep(10 * MS).await;
        }
        assert!((14..=16).contains(&taken), "{taken}");
        assert_eq!(taken + schedule.not_started(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_hands_out_each_slot_once() {
        let schedule = Schedule::counted(3);
        let mut numbers = Vec::new();
        while let Some(slot) = schedule.next().await {
            numbers.push(slot.number);
        }
        assert_eq!(numbers, [0, 1, 2]);
        assert_eq!(schedule.next().await, None);
        assert_eq!(schedule.not_started(), 0);
        assert_eq!(Schedule::until(Instant::now()).next().await, None);
    }

    #[tokio::test]
    async fn clock_releases_every_slot() {
        let schedule = Arc::new(Schedule::at_rate(100_000.0, 10 * MS, 1, Duration::from_secs(60)));
        schedule.start_clock();
        let mut count = 0;
        while schedule.next().await.is_some() {
            count += 1;
        }
        assert_eq!(count, 1000);
    }
}
