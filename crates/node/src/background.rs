//! Limits background work to a fixed share of a node's time (paper, section 6.5).
//!
//! While clients send requests, all work that no client waits for gets [`Background::share`] of the
//! request thread's time. Without clients it gets all of it.
//!
//! **A pause follows each piece.** After work that took `t`, work of the same kind pauses for
//! `t * (1 / share - 1)`. There are no latency targets: a percentile is known only after clients
//! have suffered, and it does not tell background work from a slow disk.
//!
//! **Kinds have weights.** They divide the share among the kinds that have something to do. So none
//! starves, and work that restores redundancy is the fastest.
//!
//! **Pieces take less than half a millisecond while clients are active**, because a request waits
//! for the piece that its node is working on. So other threads read the store (`Core::read_apart`),
//! a task handles two states in each [`turn`], and a transaction writes a few. The metric
//! `background_piece_seconds` shows how long the pieces take.

use std::{
    cell::Cell,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::yield_now,
    time::{Instant, sleep_until},
};

use crate::metrics::{Metrics, WorkLabel};

pub(crate) use crate::metrics::Work;

/// The default share of background work, in percent.
pub const BACKGROUND_SHARE_PERCENT: u8 = 5;

/// Pieces of one kind that may run at once. A piece that waits for a peer does not stop the others.
const PIECES_MAX: usize = 16;

/// Pieces of one kind that may wait. More are dropped. Each kind finds the dropped work again
/// later, for example in the next pass over the hints.
const WAITING_MAX: usize = 4096;

/// Work is divided into this many pieces while clients are active.
const PARTS: usize = 8;

/// States that a task handles in one turn: some 50 microseconds.
const AT_ONCE: usize = 2;

/// Limit for the states of answered puts that are still sent to slow home replicas, in KiB.
const LINGERING_KIB_MAX: usize = 16 * 1024;

/// How long an answered put waits if that limit is reached.
const LINGER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Clients count as active for this long after a request.
const ACTIVE: Duration = Duration::from_secs(1);

/// The longest pause. It bounds the effect of a single measurement, for example of a process that
/// was stopped in the middle of a piece.
const PAUSE_MAX: Duration = Duration::from_millis(500);

impl Work {
    const ALL: [Work; 10] = [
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

    /// The weight of this kind of work. The share is divided by weight among the kinds that have
    /// something to do.
    fn weight(self) -> u32 {
        match self {
            Work::ReadRepair | Work::HintPlacement | Work::HintDelivery | Work::AnswerRepair => 8,
            Work::Joining | Work::AnswerJoining => 4,
            Work::AntiEntropy => 2,
            Work::TreeUpkeep | Work::GarbageCollection | Work::Snapshot => 1,
        }
    }
}

/// Work of one kind.
struct Lane {
    slots: Semaphore,
    /// Pieces that run or wait.
    pieces: AtomicUsize,
    /// The end of the pause.
    free_at: Mutex<Instant>,
}

/// Admission to background work.
pub(crate) struct Background {
    lanes: [Lane; Work::ALL.len()],
    share_percent: AtomicU8,
    created: Instant,
    /// The time of the last request of a client, in milliseconds after `created`; zero: none yet.
    last_request_ms: AtomicU64,
    lingering: Semaphore,
    metrics: Arc<Metrics>,
}

/// A piece of work. It ends when this is dropped.
pub(crate) struct Permit<'a> {
    lane: &'a Lane,
    _slot: Option<SemaphorePermit<'a>>,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.lane.pieces.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Background {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Background {
        let created = Instant::now();
        let lane = |_| Lane {
            slots: Semaphore::new(PIECES_MAX),
            pieces: AtomicUsize::new(0),
            free_at: Mutex::new(created),
        };
        let background = Background {
            lanes: Work::ALL.map(lane),
            share_percent: AtomicU8::new(0),
            created,
            last_request_ms: AtomicU64::new(0),
            lingering: Semaphore::new(LINGERING_KIB_MAX),
            metrics,
        };
        background.set_share(BACKGROUND_SHARE_PERCENT);
        background
    }

    /// The share of background work while clients are active, in percent of the node's time.
    pub(crate) fn share(&self) -> u8 {
        self.share_percent.load(Ordering::Relaxed)
    }

    /// Sets the share to 1 to 100 percent. Returns the previous one.
    pub(crate) fn set_share(&self, percent: u8) -> u8 {
        let percent = percent.clamp(1, 100);
        self.metrics.background_share.set(f64::from(percent) / 100.0);
        self.share_percent.swap(percent, Ordering::Relaxed)
    }

    /// Waits until a piece of work may begin. `None` if too many wait already: drop the work.
    pub(crate) async fn permit(&self, work: Work) -> Option<Permit<'_>> {
        let lane = self.lane(work);
        let label = WorkLabel { work };
        if lane.pieces.load(Ordering::Relaxed) >= WAITING_MAX {
            self.metrics.background_dropped.get_or_create(&label).inc();
            return None;
        }
        let mut permit = self.permit_now(work);
        // The semaphore is never closed.
        permit._slot = Some(lane.slots.acquire().await.ok()?);
        while self.has_clients() {
            let free_at = *lane.free_at.lock();
            if free_at <= Instant::now() {
                break;
            }
            sleep_until(free_at).await;
        }
        Some(permit)
    }

    /// A permit without a wait, for work that clients wait for.
    pub(crate) fn permit_now(&self, work: Work) -> Permit<'_> {
        let lane = self.lane(work);
        lane.pieces.fetch_add(1, Ordering::Relaxed);
        self.metrics.background_started.get_or_create(&WorkLabel { work }).inc();
        Permit { lane, _slot: None }
    }

    /// Runs a task, and counts the time that it keeps the thread busy. Time in which the task waits
    /// is free.
    pub(crate) async fn measure<T>(&self, work: Work, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        std::future::poll_fn(|context| {
            let (begun, _turn) = (Instant::now(), Turn::begin());
            let polled = task.as_mut().poll(context);
            self.charge_piece(work, begun.elapsed());
            polled
        })
        .await
    }

    /// Like [`charge`](Background::charge), for work on a thread that requests wait for.
    pub(crate) fn charge_piece(&self, work: Work, used: Duration) {
        self.metrics.background_piece_seconds.observe(used.as_secs_f64());
        self.charge(work, used);
    }

    /// Lets work pause after it has used a thread for some time.
    pub(crate) fn charge(&self, work: Work, used: Duration) {
        if used.is_zero() {
            return;
        }
        self.metrics
            .background_seconds
            .get_or_create(&WorkLabel { work })
            .inc_by(used.as_secs_f64());
        if self.has_clients() {
            let now = Instant::now();
            let mut free_at = self.lane(work).free_at.lock();
            *free_at = ((*free_at).max(now) + self.pause_after(work, used)).min(now + PAUSE_MAX);
        }
    }

    fn pause_after(&self, work: Work, used: Duration) -> Duration {
        let is_active =
            |other: &Work| *other == work || self.lane(*other).pieces.load(Ordering::Relaxed) > 0;
        let weights: u32 = Work::ALL.into_iter().filter(is_active).map(Work::weight).sum();
        let share = f64::from(self.share()) / 100.0 * f64::from(work.weight()) / f64::from(weights);
        used.mul_f64(1.0 / share - 1.0)
    }

    fn lane(&self, work: Work) -> &Lane {
        &self.lanes[work as usize]
    }

    /// Notes that clients are active. They may also be clients of another node, if this node is a
    /// replica for them or runs on the same machine.
    pub(crate) fn note_request(&self) {
        let now_ms = self.created.elapsed().as_millis() as u64;
        self.last_request_ms.store(now_ms.max(1), Ordering::Relaxed);
    }

    /// Whether there was a request in the last second.
    pub(crate) fn has_clients(&self) -> bool {
        match self.last_request_ms.load(Ordering::Relaxed) {
            0 => false,
            last => self.created.elapsed() < Duration::from_millis(last) + ACTIVE,
        }
    }

    /// The batch size: `max` when idle, an eighth of it while clients are active.
    pub(crate) fn piece(&self, max: usize) -> usize {
        if self.has_clients() { (max / PARTS).max(1) } else { max }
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

thread_local! {
    /// States that the running task has handled in its present turn. `None`: its turns are
    /// not counted.
    static HANDLED: Cell<Option<usize>> = const { Cell::new(None) };
}

/// A turn of a task: the time until it waits, and the runtime runs another one.
struct Turn {
    /// The count of the turn in which this one began.
    outer: Option<usize>,
}

impl Turn {
    fn begin() -> Turn {
        Turn { outer: HANDLED.replace(Some(0)) }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        HANDLED.set(self.outer);
    }
}

/// To be called before each state that is handled on the request thread. Waits for the next turn if
/// the task has handled several states in this one, also if different futures of the task have.
pub(crate) async fn turn() {
    while let Some(handled) = HANDLED.get() {
        if handled < AT_ONCE {
            return HANDLED.set(Some(handled + 1));
        }
        yield_now().await;
    }
    yield_now().await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn background(share_percent: u8) -> Background {
        let background = Background::new(Arc::new(Metrics::new()));
        background.set_share(share_percent);
        background
    }

    #[tokio::test(start_paused = true)]
    async fn work_gets_its_share_beside_clients() {
        let background = background(25);
        background.note_request();
        for _ in 0..10 {
            let begun = Instant::now();
            drop(background.permit(Work::Joining).await);
            background.charge(Work::Joining, 10 * MS);
            background.note_request();
            drop(background.permit(Work::Joining).await);
            let pause = begun.elapsed();
            assert!((30 * MS..33 * MS).contains(&pause), "{pause:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn work_does_not_pause_without_clients() {
        let background = background(10);
        background.charge(Work::Joining, 10 * MS);
        assert!(background.permit(Work::Joining).now_or_never().is_some());
        background.note_request();
        background.charge(Work::Joining, 10 * MS);
        assert!(background.permit(Work::Joining).now_or_never().is_none());
        tokio::time::advance(ACTIVE).await;
        assert!(background.permit(Work::Joining).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn weights_divide_the_share() {
        let background = background(50);
        let alone = background.pause_after(Work::Joining, 10 * MS);
        assert_eq!(alone, 10 * MS);
        let _other = background.permit_now(Work::AnswerJoining);
        let one_of_two = background.pause_after(Work::Joining, 10 * MS);
        assert_eq!(one_of_two, 30 * MS);
        let _more = background.permit_now(Work::HintDelivery);
        let hints = background.pause_after(Work::HintDelivery, 10 * MS);
        assert!(hints < background.pause_after(Work::Joining, 10 * MS), "redundancy comes first");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopped_process_causes_a_short_pause() {
        let background = background(1);
        background.note_request();
        background.charge(Work::Joining, Duration::from_secs(3600));
        assert!(*background.lane(Work::Joining).free_at.lock() <= Instant::now() + PAUSE_MAX);
    }

    #[tokio::test]
    async fn pieces_are_small_beside_clients() {
        let background = background(10);
        assert_eq!([1, 128].map(|max| background.piece(max)), [1, 128]);
        background.note_request();
        assert_eq!([1, 128].map(|max| background.piece(max)), [1, 16]);
    }

    #[tokio::test]
    async fn futures_of_one_task_share_its_turns() {
        let background = background(10);
        let handled = AtomicUsize::new(0);
        let handle_one = async || {
            turn().await;
            handled.fetch_add(1, Ordering::Relaxed);
        };
        let all = futures_util::future::join_all((0..5).map(|_| handle_one()));
        let mut task = pin!(background.measure(Work::HintDelivery, all));
        for expected in [2, 4] {
            assert!(task.as_mut().now_or_never().is_none());
            assert_eq!(handled.load(Ordering::Relaxed), expected);
        }
        task.await;
        assert_eq!(handled.load(Ordering::Relaxed), 5);
        turn().await; // Without `measure`, a turn ends after each state.
    }

    #[tokio::test]
    async fn work_is_dropped_when_too_much_waits() {
        let background = background(10);
        let waiting: Vec<_> =
            (0..WAITING_MAX).map(|_| background.permit_now(Work::HintDelivery)).collect();
        assert!(background.permit(Work::HintDelivery).await.is_none());
        assert!(background.permit(Work::ReadRepair).await.is_some(), "kinds wait separately");
        drop(waiting);
        assert!(background.permit(Work::HintDelivery).await.is_some());
    }
}
