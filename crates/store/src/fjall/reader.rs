//! Threads for reads that may have to wait.
//!
//! The thread that serves requests reads records itself, because that takes only microseconds. But
//! a single read that waits delays all requests of the node. There are two reasons to wait:
//!
//! - The engine blocks all reads while it registers new files, or removes old files and memtables.
//!   It does so around each flush and each merge, in any key space. 15 to 400 ms were seen.
//! - The record is not in memory. Even a fast disk would serve only one read at a time.
//!
//! [`Outlook`] foresees both, and other threads read meanwhile.

use std::{
    collections::VecDeque,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use fjall::AbstractTree;
use parking_lot::{Condvar, Mutex};

use crate::{
    ReadFor, Space, StorageError,
    fjall::{
        engine::{Engine, join, spawn},
        options::FjallOptions,
    },
};

/// Several threads for requests, so that the disk can work on several reads at once.
const REQUEST_THREADS: usize = 4;

/// While the disk is slow, a read that finds no idle thread starts another one, up to this number.
const REQUEST_THREADS_MAX: usize = 48;

/// The disk is slow while more than one in so many of the latest reads takes this long.
const SLOW: (u64, Duration) = (16, Duration::from_micros(350));

/// About so many reads count as the latest ones. Each slow one adds this weight.
const LATEST: u64 = 256;

/// A read that takes this long on the serving thread makes the node look silent to its peers. So
/// one such read makes the disk slow, for about the next 700 reads.
const STALL: Duration = Duration::from_millis(50);

/// Background work has its own threads, because it may read thousands of entries at once.
const BACKGROUND_THREADS: usize = 2;

const THREADS: usize = REQUEST_THREADS + BACKGROUND_THREADS;

/// A read that takes longer has waited.
const WAITED: Duration = Duration::from_millis(1);

/// With so many bytes from the disk for each read, up to a quarter of the reads has waited for it.
/// Their duration would not tell: a fast disk is as quick as the memory of a slow machine.
const DISK_BYTES_PER_READ: u64 = 1024;

/// Below this number, reads hardly delay each other, and other work likely caused the disk reads.
const READS_MIN: u64 = 64;

/// How long reads may wait around new files.
const NEW_FILES: Duration = Duration::from_millis(100);

/// After a read has waited, others may wait for ten times as long, and at most for this long.
const AFTERMATH_MAX: Duration = Duration::from_millis(500);

/// A read, with all that is to be done with its result.
type Read = Box<dyn FnOnce() + Send>;

pub(super) struct Reader {
    /// Taken to stop the threads.
    running: Mutex<Option<Running>>,
    outlook: Arc<Outlook>,
}

struct Running {
    for_requests: Sender,
    for_background: Sender,
    threads: Vec<JoinHandle<()>>,
}

/// The reads of several threads. Each read wakes one thread; a shared channel would wake two.
#[derive(Default)]
struct Queue {
    /// The waiting reads, and whether the queue is closed.
    reads: Mutex<(VecDeque<Read>, bool)>,
    changed: Condvar,
}

impl Queue {
    /// Waits for a read. `None` once the queue is closed and empty.
    fn next(&self) -> Option<Read> {
        let mut reads = self.reads.lock();
        self.changed.wait_while(&mut reads, |(reads, is_closed)| reads.is_empty() && !*is_closed);
        reads.0.pop_front()
    }
}

/// Closes its queue when it is dropped.
struct Sender(Arc<Queue>);

impl Sender {
    /// Returns whether a thread was idle.
    fn send(&self, read: Read) -> bool {
        self.0.reads.lock().0.push_back(read);
        self.0.changed.notify_one()
    }

    fn add_thread(
        &self,
        name: &'static str,
        number: usize,
        outlook: &Arc<Outlook>,
    ) -> Result<JoinHandle<()>, StorageError> {
        let (reads, outlook) = (self.0.clone(), outlook.clone());
        spawn(name, move || {
            while let Some(read) = reads.next() {
                outlook.run(number, read);
                // With many idle threads, each read would wake one instead of finding one awake.
                if number >= THREADS && outlook.is_disk_fast() {
                    break;
                }
            }
        })
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.0.reads.lock().1 = true;
        self.0.changed.notify_all();
    }
}

impl Reader {
    pub(super) fn start(outlook: &Arc<Outlook>) -> Result<Reader, StorageError> {
        let mut threads = Vec::with_capacity(THREADS);
        let mut start = |name, numbers: Range<usize>| {
            let queue = Sender(Arc::default());
            for number in numbers {
                threads.push(queue.add_thread(name, number, outlook)?);
            }
            Ok::<_, StorageError>(queue)
        };
        let for_requests = start("dynkv-reads", 0..REQUEST_THREADS)?;
        let for_background = start("dynkv-bg-reads", REQUEST_THREADS..THREADS)?;
        let running = Running { for_requests, for_background, threads };
        Ok(Reader { running: Mutex::new(Some(running)), outlook: outlook.clone() })
    }

    /// Queues a read. The numbers of requests and of pieces of background work are limited.
    pub(super) fn read(&self, what_for: ReadFor, read: Read) {
        let Some(Running { for_requests, for_background, threads }) = &mut *self.running.lock()
        else {
            return;
        };
        if what_for == ReadFor::Background {
            for_background.send(read);
        } else if !for_requests.send(read) && self.outlook.is_disk_slow() {
            threads.retain(|thread| !thread.is_finished());
            if threads.len() < REQUEST_THREADS_MAX + BACKGROUND_THREADS {
                // Without a further thread, the read only waits longer.
                threads.extend(for_requests.add_thread("dynkv-reads", THREADS, &self.outlook));
            }
        }
    }

    /// Completes the queued reads.
    pub(super) fn stop(&self) {
        let running = self.running.lock().take();
        if let Some(Running { for_requests, for_background, threads }) = running {
            drop((for_requests, for_background));
            threads.into_iter().for_each(join);
        }
    }
}

/// The decaying weight of slow reads. It is the square of [`LATEST`] if all are slow.
#[derive(Default)]
struct SlowWeight(AtomicU64);

impl SlowWeight {
    /// The weight above which reads count as slow.
    const LIMIT: u64 = LATEST * LATEST / SLOW.0;

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Two threads may overwrite each other's note, which hardly changes the average.
    fn note(&self, took: Duration) {
        let before = self.get();
        let added = if took > SLOW.1 { LATEST } else { 0 };
        let after = if took >= STALL { LATEST * LATEST } else { before - before / LATEST + added };
        if after != before {
            self.0.store(after, Ordering::Relaxed);
        }
    }
}

/// Foresees whether reads have to wait.
pub(super) struct Outlook {
    options: FjallOptions,
    /// Whether a memtable is being written to a file, or soon will be.
    is_flushing: AtomicBool,
    created: Instant,
    /// Until when reads may wait for other reasons, in milliseconds after `created`.
    until_ms: AtomicU64,
    /// The reads since the last look at the disk, and the bytes that it had delivered by then.
    reads: AtomicU64,
    disk_bytes: AtomicU64,
    reads_use_disk: AtomicBool,
    slow_reads: SlowWeight,
    /// The same for lookups: reads that need only tables, and no blob file.
    slow_lookups: SlowWeight,
    /// When each of the first threads began its read, in milliseconds after `created`; or [`IDLE`].
    reading_since_ms: [AtomicU64; THREADS],
}

const IDLE: u64 = u64::MAX;

impl Outlook {
    pub(super) fn new(options: FjallOptions) -> Outlook {
        Outlook {
            options,
            is_flushing: AtomicBool::new(false),
            created: Instant::now(),
            until_ms: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            disk_bytes: AtomicU64::new(0),
            reads_use_disk: AtomicBool::new(false),
            slow_reads: SlowWeight::default(),
            slow_lookups: SlowWeight::default(),
            reading_since_ms: [const { AtomicU64::new(IDLE) }; THREADS],
        }
    }

    /// Runs a read on this thread of [`Reader`]. After a panic, the reader of the result finds that
    /// there is none.
    fn run(&self, thread: usize, read: Read) {
        let since = self.reading_since_ms.get(thread);
        since.inspect(|it| it.store(self.now_ms(), Ordering::Relaxed));
        if catch_unwind(AssertUnwindSafe(read)).is_err() {
            tracing::error!("a read has panicked: please report the lines above");
        }
        since.inspect(|it| it.store(IDLE, Ordering::Relaxed));
    }

    /// Whether a memtable was being written to a file, or nearly full, at the last check.
    pub(super) fn is_flushing(&self) -> bool {
        self.is_flushing.load(Ordering::Relaxed)
    }

    /// Whether a read may have to wait now.
    pub(super) fn is_bad(&self) -> bool {
        if self.is_flushing() || self.is_disk_slow() || self.reads_use_disk.load(Ordering::Relaxed)
        {
            return true;
        }
        let now_ms = self.now_ms();
        let is_waiting =
            |since: &AtomicU64| since.load(Ordering::Relaxed).saturating_add(1) < now_ms;
        now_ms < self.until_ms.load(Ordering::Relaxed)
            || self.reading_since_ms.iter().any(is_waiting)
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }

    /// Checks the memtables, before `new_bytes` are added to them. May block.
    ///
    /// The engine does not report flushes. A flush may begin as soon as a memtable is full, and
    /// this thread may then be blocked. So a memtable that is nearly full counts as well.
    pub(super) fn check(&self, engine: &Engine, new_bytes: u64) {
        let is_flushing = Space::ALL.into_iter().any(|space| {
            let tree = &engine.keyspace(space).tree;
            let nearly_full = self.options.memtable_bytes_of(space) / 10 * 9;
            tree.sealed_memtable_count() > 0
                || tree.active_memtable().size() + new_bytes > nearly_full
        });
        if self.is_flushing.swap(is_flushing, Ordering::Relaxed) && !is_flushing {
            self.expect_new_files();
        }
    }

    /// Whether reads gain from running side by side.
    pub(super) fn is_disk_slow(&self) -> bool {
        self.slow_reads.get() > SlowWeight::LIMIT
    }

    /// It is far from slow, so that threads do not come and go all the time.
    fn is_disk_fast(&self) -> bool {
        self.slow_reads.get() < SlowWeight::LIMIT / 4
    }

    /// Whether the disk is slow, but the tables are in memory.
    pub(super) fn are_only_values_slow(&self) -> bool {
        self.is_disk_slow() && self.slow_lookups.get() <= SlowWeight::LIMIT
    }

    pub(super) fn note_latency(&self, space: Space, took: Duration) {
        self.slow_reads.note(took);
        if space == Space::Digests {
            self.note_lookup(took);
        }
    }

    pub(super) fn note_lookup(&self, took: Duration) {
        self.slow_lookups.note(took);
    }

    /// Runs a read outside the writing thread, and notes how long it took.
    pub(super) fn timed<T>(&self, space: Space, read: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let result = read();
        self.note_read(space, begun.elapsed());
        result
    }

    fn note_read(&self, space: Space, took: Duration) {
        self.note_latency(space, took);
        self.reads.fetch_add(1, Ordering::Relaxed);
        if took > WAITED {
            self.expect_waits(AFTERMATH_MAX.min(took * 10));
        }
    }

    /// Notes the latest value of [`bytes_from_disk`].
    pub(super) fn note_disk(&self, bytes: u64) {
        let new_bytes = bytes.saturating_sub(self.disk_bytes.swap(bytes, Ordering::Relaxed));
        let reads = self.reads.swap(0, Ordering::Relaxed);
        let use_disk = reads >= READS_MIN && new_bytes >= reads * DISK_BYTES_PER_READ;
        self.reads_use_disk.store(use_disk, Ordering::Relaxed);
    }

    pub(super) fn expect_new_files(&self) {
        self.expect_waits(NEW_FILES);
    }

    fn expect_waits(&self, time: Duration) {
        self.until_ms.fetch_max(self.now_ms() + time.as_millis() as u64, Ordering::Relaxed);
    }
}

/// The bytes that this process has read past the page cache. Only Linux tells them.
pub(super) fn bytes_from_disk() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/io").ok()?;
    text.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_slow_while_many_reads_are() {
        let outlook = Outlook::new(FjallOptions::default());
        for (one_in, is_slow) in [(50, false), (4, true), (50, false)] {
            (0..1000).for_each(|at| {
                outlook.note_latency(Space::Records, WAITED * u32::from(at % one_in == 0));
            });
            assert_eq!(outlook.is_disk_slow(), is_slow, "one in {one_in}");
        }
    }

    #[test]
    fn rare_stalls_keep_the_disk_slow() {
        let outlook = Outlook::new(FjallOptions::default());
        outlook.note_latency(Space::Records, STALL);
        for (reads, is_slow) in [(700, true), (100, false)] {
            (0..reads).for_each(|_| outlook.note_latency(Space::Records, Duration::ZERO));
            assert_eq!(outlook.is_disk_slow(), is_slow);
        }
    }

    #[test]
    fn index_is_no_help_once_it_is_slow_too() {
        let outlook = Outlook::new(FjallOptions::default());
        assert!(!outlook.are_only_values_slow());
        for (space, is_help) in [(Space::Records, true), (Space::Digests, false)] {
            (0..LATEST).for_each(|_| outlook.note_latency(space, WAITED));
            assert_eq!(outlook.are_only_values_slow(), is_help);
        }
    }

    /// The reads end only if they all run at once.
    #[test]
    fn further_threads_run_while_the_disk_is_slow() {
        let outlook = Arc::new(Outlook::new(FjallOptions::default()));
        (0..LATEST).for_each(|_| outlook.note_latency(Space::Records, WAITED));
        let reader = Reader::start(&outlook).unwrap();
        let (all, (done, ended)) =
            (Arc::new(std::sync::Barrier::new(20)), std::sync::mpsc::channel());
        for _ in 0..20 {
            let (all, done) = (all.clone(), done.clone());
            reader.read(ReadFor::Request, Box::new(move || drop(done.send(all.wait()))));
        }
        assert!(ended.recv_timeout(Duration::from_secs(60)).is_ok());
        (0..10 * LATEST).for_each(|_| outlook.note_latency(Space::Records, Duration::ZERO));
        assert!((0..60_000).any(|_| {
            reader.read(ReadFor::Request, Box::new(|| {}));
            std::thread::sleep(WAITED);
            let running = reader.running.lock();
            running.iter().flat_map(|it| &it.threads).filter(|it| !it.is_finished()).count()
                == THREADS
        }));
        reader.stop();
    }

    #[test]
    fn reads_move_while_many_use_the_disk() {
        let (outlook, mut bytes) = (Outlook::new(FjallOptions::default()), 0);
        for (reads, pages, moves) in [(64, 4, false), (64, 32, true), (64, 0, false), (9, 9, false)]
        {
            (0..reads).for_each(|_| outlook.note_read(Space::Records, Duration::ZERO));
            bytes += pages * 4096;
            outlook.note_disk(bytes);
            assert_eq!(outlook.is_bad(), moves, "{pages} pages for {reads} reads");
        }
    }
}
