//! The times between which a value or an element may expire, given the touches and windows of its
//! key. All times are milliseconds since 1970.

use tokio::time::Instant;

use crate::{
    data::{
        Life,
        check::Slack,
        journal::{OfKey, Write},
    },
    world::TrueClock,
};

/// A request that may set expiries: a touch, a sliding change, or a change that may begin a window.
struct Stamp {
    began_at: Instant,
    done_at: Option<Instant>,
    ttl_ms: u64,
    /// When it was done, and all reads that began before had ended. A read that spans the old
    /// expiry may miss the touch, and its context then replaces the value.
    settled_ms: Option<u64>,
}

/// The lifetimes of one key.
pub(super) struct Lifetimes<'a> {
    requests: &'a OfKey,
    /// In the order in which they began.
    stamps: Vec<Stamp>,
    /// Whether each request sees all writes that were acknowledged before it began.
    is_fresh: bool,
    slack: Slack,
    clock: TrueClock,
}

fn is_of_window(write: &Write) -> bool {
    write.change.as_ref().is_some_and(|change| matches!(change.life, Life::Window(_)))
}

impl<'a> Lifetimes<'a> {
    pub(super) fn new(requests: &'a OfKey, is_fresh: bool, slack: Slack, clock: TrueClock) -> Self {
        let changes = requests.writes.iter().filter(|write| write.change.is_some());
        let mut all: Vec<&Write> = changes.chain(&requests.touches).collect();
        all.sort_by_key(|write| write.began_at);
        let mut lifetimes = Lifetimes { requests, stamps: Vec::new(), is_fresh, slack, clock };
        for write in all.into_iter().filter(|write| !write.answer.is_refusal()) {
            let Some(ttl_ms) = write.ttl_ms.filter(|_| !lifetimes.finds_open_window(write)) else {
                continue;
            };
            let done_at = write.answer.done_at();
            let settled_ms = done_at.map(|done_at| {
                let open = requests.reads.iter().filter(|read| read.began_at <= done_at);
                clock.ms_at(open.map(|read| read.ended_at).fold(done_at, Instant::max))
            });
            lifetimes.stamps.push(Stamp { began_at: write.began_at, done_at, ttl_ms, settled_ms });
        }
        lifetimes
    }

    /// Whether the coordinator of `change` has certainly found a live element of a window.
    fn finds_open_window(&self, change: &Write) -> bool {
        let Some(done_at) = change.answer.done_at() else { return false };
        let (writes, by_ms) =
            (&self.requests.writes, self.clock.ms_at(done_at) + self.slack.late_ms);
        let stays = |name: &String| {
            let sent = writes.iter().filter(|write| self.clock.ms_at(write.began_at) <= by_ms);
            sent.flat_map(|write| &write.replaces).all(|seen| seen.name != *name)
        };
        let is_found = |earlier: &Write| {
            earlier.answer.done_at().is_some_and(|at| at < change.began_at)
                && self.ends_from_ms(earlier, None).is_some_and(|ms| by_ms < ms)
                && earlier.adds.iter().any(stays)
        };
        self.is_fresh && is_of_window(change) && writes.iter().any(is_found)
    }

    /// The earliest expiry of what `write` has added, after the touches that were done before
    /// `read_at`. `None` if it has no lifetime.
    pub(super) fn ends_from_ms(&self, write: &Write, read_at: Option<Instant>) -> Option<u64> {
        let from_ms = |began_at, ttl_ms| self.clock.ms_at(began_at) + ttl_ms - self.slack.early_ms;
        let own_ms = from_ms(write.began_at, write.ttl_ms?);
        if is_of_window(write) {
            let began_ms = self.clock.ms_at(write.began_at) - self.slack.early_ms;
            let may_be_open =
                |it: &&Stamp| it.done_at.is_none_or(|at| began_ms <= self.until_ms(at, it.ttl_ms));
            let open = self.stamps.iter().filter(may_be_open);
            return Some(open.map(|it| from_ms(it.began_at, it.ttl_ms)).fold(own_ms, u64::min));
        }
        let finds_it = |touch: &&Stamp| {
            self.is_fresh
                && write.answer.done_at().is_some_and(|at| at < touch.began_at)
                && touch.done_at.zip(read_at).is_some_and(|(done_at, read_at)| done_at < read_at)
        };
        Some(self.stamps.iter().filter(finds_it).fold(own_ms, |ends_ms, touch| {
            match touch.settled_ms.is_some_and(|ms| ms < ends_ms) {
                true => ends_ms.max(from_ms(touch.began_at, touch.ttl_ms)),
                false => ends_ms,
            }
        }))
    }

    /// The latest expiry that a read until `read_at` may find for what `write` has added. A
    /// request that begins after the end prolongs nothing.
    pub(super) fn ends_by_ms(&self, write: &Write, stamped_by: Instant, read_at: Instant) -> u64 {
        // A change is among the stamps, unless it has found a window.
        let own_ttl_ms = write.ttl_ms.filter(|_| write.change.is_none()).unwrap_or(0);
        let mut ends_ms = self.until_ms(stamped_by, own_ttl_ms);
        for stamp in self.stamps.iter().filter(|stamp| stamp.began_at <= read_at) {
            // A request without a certain answer can be applied at any later time.
            let by = stamp.done_at.map_or(read_at, |at| at.min(read_at));
            // An increment shares the expiry of its window or tally, which may be older.
            let is_too_early =
                write.change.is_none() && self.until_ms(by, 0) < self.clock.ms_at(write.began_at);
            if !is_too_early && self.clock.ms_at(stamp.began_at) <= ends_ms + self.slack.late_ms {
                ends_ms = ends_ms.max(self.until_ms(by, stamp.ttl_ms));
            }
        }
        ends_ms
    }

    fn until_ms(&self, stamped_by: Instant, ttl_ms: u64) -> u64 {
        self.clock.ms_at(stamped_by) + ttl_ms + self.slack.late_ms
    }
}
