#![doc = include_str!("../README.md")]
//!
//! ## How it works
//!
//! While clients send requests, all work that no client waits for gets [`Pace::share`] of the
//! request thread's time. Without clients it gets all of it.
//!
//! **A pause follows each piece.** After work that took `t`, work of the same kind pauses for
//! `t * (1 / share - 1)`. There are no latency targets: a percentile is known only after clients
//! have suffered, and it does not tell background work from a slow disk.
//!
//! **Kinds have weights.** They divide the share among the kinds that have something to do. So none
//! starves, and urgent work is the fastest.
//!
//! **Pieces must be short**, because a request waits for the piece that its thread is working on.
//! [`Pace::piece`] and [`turn`] help to divide the work.

use std::{
    cell::Cell,
    pin::pin,
    sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::yield_now,
    time::{Instant, sleep_until},
};

/// Pieces of one kind that may run at once. A piece that waits for a peer does not stop the others.
const PIECES_MAX: usize = 16;

/// Pieces of one kind that may wait. More are dropped, and the caller must find them again later.
const WAITING_MAX: usize = 4096;

/// Work is divided into this many pieces while clients are active.
const PARTS: usize = 8;

/// Items that a task handles in one turn.
const AT_ONCE: usize = 2;

/// Clients count as active for this long after a request.
const ACTIVE: Duration = Duration::from_secs(1);

/// The longest pause. It bounds the effect of a single measurement, for example of a process that
/// was stopped in the middle of a piece.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The kinds of background work, usually an enum.
pub trait Kind: Copy + PartialEq + 'static {
    /// All kinds.
    const ALL: &[Self];

    /// The position of this kind in [`ALL`](Kind::ALL).
    fn index(self) -> usize;

    /// The weight, at least 1. The kinds that have something to do divide the share by weight.
    fn weight(self) -> u32;
}

/// An event that metrics may record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<K> {
    /// The share was set to this many percent.
    Share(u8),
    /// A piece was accepted. It may still have to wait.
    Started(K),
    /// A piece was refused, because too many were waiting.
    Dropped(K),
    /// Work has used a thread for this long.
    Used(K, Duration),
    /// A piece has kept the request thread busy for this long.
    Piece(Duration),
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
pub struct Pace<K> {
    lanes: Vec<Lane>,
    share_percent: AtomicU8,
    created: Instant,
    /// The time of the last request of a client, in milliseconds after `created`; zero: none yet.
    last_request_ms: AtomicU64,
    observe: Box<dyn Fn(Event<K>) + Send + Sync>,
}

/// A piece of work. It ends when this is dropped.
pub struct Permit<'a> {
    lane: &'a Lane,
    _slot: Option<SemaphorePermit<'a>>,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.lane.pieces.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<K: Kind> Pace<K> {
    /// Gives background work 1 to 100 percent of the time. `observe` gets each [`Event`].
    pub fn new(share_percent: u8, observe: impl Fn(Event<K>) + Send + Sync + 'static) -> Pace<K> {
        let created = Instant::now();
        let lane = |_| Lane {
            slots: Semaphore::new(PIECES_MAX),
            pieces: AtomicUsize::new(0),
            free_at: Mutex::new(created),
        };
        let pace = Pace {
            lanes: K::ALL.iter().map(lane).collect(),
            share_percent: AtomicU8::new(0),
            created,
            last_request_ms: AtomicU64::new(0),
            observe: Box::new(observe),
        };
        pace.set_share(share_percent);
        pace
    }

    /// The share of background work while clients are active, in percent of the thread's time.
    pub fn share(&self) -> u8 {
        self.share_percent.load(Ordering::Relaxed)
    }

    /// Sets the share to 1 to 100 percent. Returns the previous one.
    pub fn set_share(&self, percent: u8) -> u8 {
        let percent = percent.clamp(1, 100);
        (self.observe)(Event::Share(percent));
        self.share_percent.swap(percent, Ordering::Relaxed)
    }

    /// Waits until a piece of work may begin. `None` if too many wait already: drop the work.
    pub async fn permit(&self, work: K) -> Option<Permit<'_>> {
        let lane = self.lane(work);
        if lane.pieces.load(Ordering::Relaxed) >= WAITING_MAX {
            (self.observe)(Event::Dropped(work));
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
    pub fn permit_now(&self, work: K) -> Permit<'_> {
        let lane = self.lane(work);
        lane.pieces.fetch_add(1, Ordering::Relaxed);
        (self.observe)(Event::Started(work));
        Permit { lane, _slot: None }
    }

    /// Runs a task, and counts the time that it keeps the thread busy. Time in which the task waits
    /// is free.
    pub async fn measure<T>(&self, work: K, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        std::future::poll_fn(|context| {
            let (begun, _turn) = (Instant::now(), Turn::begin());
            let polled = task.as_mut().poll(context);
            self.charge_piece(work, begun.elapsed());
            polled
        })
        .await
    }

    /// Like [`charge`](Pace::charge), for work on a thread that requests wait for.
    pub fn charge_piece(&self, work: K, used: Duration) {
        (self.observe)(Event::Piece(used));
        self.charge(work, used);
    }

    /// Counts time that work has used on any thread. Later pieces of its kind pause accordingly.
    pub fn charge(&self, work: K, used: Duration) {
        if used.is_zero() {
            return;
        }
        (self.observe)(Event::Used(work, used));
        if self.has_clients() {
            let now = Instant::now();
            let mut free_at = self.lane(work).free_at.lock();
            *free_at = ((*free_at).max(now) + self.pause_after(work, used)).min(now + PAUSE_MAX);
        }
    }

    fn pause_after(&self, work: K, used: Duration) -> Duration {
        let is_active =
            |other: &K| *other == work || self.lane(*other).pieces.load(Ordering::Relaxed) > 0;
        let weights: u32 = K::ALL.iter().copied().filter(is_active).map(K::weight).sum();
        let share = f64::from(self.share()) / 100.0 * f64::from(work.weight()) / f64::from(weights);
        used.mul_f64(1.0 / share - 1.0)
    }

    fn lane(&self, work: K) -> &Lane {
        &self.lanes[work.index()]
    }

    /// Notes a request. Clients then count as active for one second.
    pub fn note_request(&self) {
        let now_ms = self.created.elapsed().as_millis() as u64;
        self.last_request_ms.store(now_ms.max(1), Ordering::Relaxed);
    }

    /// Whether there was a request in the last second.
    pub fn has_clients(&self) -> bool {
        match self.last_request_ms.load(Ordering::Relaxed) {
            0 => false,
            last => self.created.elapsed() < Duration::from_millis(last) + ACTIVE,
        }
    }

    /// The batch size: `max` when idle, an eighth of it while clients are active.
    pub fn piece(&self, max: usize) -> usize {
        if self.has_clients() { (max / PARTS).max(1) } else { max }
    }
}

thread_local! {
    /// Items that the running task has handled in its present turn. `None`: its turns are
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

/// Lets other tasks run. Call it before each item of work on the request thread.
///
/// Inside [`Pace::measure`], it yields after every two items, and all futures of the task share
/// that count. Elsewhere it always yields.
pub async fn turn() {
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

    #[derive(Clone, Copy, PartialEq)]
    enum Work {
        ReadRepair,
        HintDelivery,
        Joining,
        AnswerJoining,
    }

    impl Kind for Work {
        const ALL: &[Work] =
            &[Work::ReadRepair, Work::HintDelivery, Work::Joining, Work::AnswerJoining];

        fn index(self) -> usize {
            self as usize
        }

        fn weight(self) -> u32 {
            [8, 8, 4, 4][self.index()]
        }
    }

    fn background(share_percent: u8) -> Pace<Work> {
        Pace::new(share_percent, |_| ())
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

    #[tokio::test(start_paused = true)]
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
        turn().await; // Without `measure`, a turn ends after each item.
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
