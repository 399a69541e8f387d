//! The operations that wait for the writing thread.
//!
//! They keep their order. An operation whose record is still being fetched has not arrived yet, so
//! the thread commits and syncs the earlier ones meanwhile.

use std::{
    sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use crate::{Apply, Durability, Frozen};

/// If all reading threads are busy for this long, an operation reads its record by itself.
const FETCH_WAIT_MAX: Duration = Duration::from_millis(20);

pub(super) enum Submitted {
    Write(Durability, Apply, Option<Fetch>),
    /// See [`Storage::freeze`](crate::Storage::freeze).
    Freeze(Duration, oneshot::Sender<Frozen>),
    Close,
}

/// A read by another thread, which brings the record of an operation into the engine's cache.
pub(super) struct Fetch {
    ended: Receiver<()>,
    due: Instant,
}

impl Fetch {
    /// The fetch ends when the sender is dropped.
    pub(super) fn begin() -> (SyncSender<()>, Fetch) {
        let (running, ended) = sync_channel(0);
        (running, Fetch { ended, due: Instant::now() + FETCH_WAIT_MAX })
    }

    /// Waits for the end. Returns whether the operation may run.
    fn ends_by(&self, until: Option<Instant>) -> bool {
        let by = until.map_or(self.due, |until| until.min(self.due));
        receive(&self.ended, Some(by)) != Err(RecvTimeoutError::Timeout) || by == self.due
    }
}

pub(super) struct Queue<'a> {
    /// The first operation, while its record is being fetched.
    first: Option<Submitted>,
    rest: &'a Receiver<Submitted>,
}

impl<'a> Queue<'a> {
    pub(super) fn new(rest: &'a Receiver<Submitted>) -> Queue<'a> {
        Queue { first: None, rest }
    }

    pub(super) fn next(&mut self, until: Option<Instant>) -> Result<Submitted, RecvTimeoutError> {
        let next = self.first.take().map_or_else(|| receive(self.rest, until), Ok)?;
        if matches!(&next, Submitted::Write(.., Some(fetch)) if !fetch.ends_by(until)) {
            self.first = Some(next);
            return Err(RecvTimeoutError::Timeout);
        }
        Ok(next)
    }
}

fn receive<T>(channel: &Receiver<T>, until: Option<Instant>) -> Result<T, RecvTimeoutError> {
    match until {
        Some(until) => channel.recv_timeout(until.saturating_duration_since(Instant::now())),
        None => Ok(channel.recv()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_arrives_after_its_fetch_and_in_order() {
        for is_stuck in [false, true] {
            let (before, (sender, rest)) = (Some(Instant::now()), sync_channel(2));
            let ((running, fetch), mut queue) = (Fetch::begin(), Queue::new(&rest));
            let apply: Apply = Box::new(|_| Box::new(drop));
            sender.send(Submitted::Write(Durability::Disk, apply, Some(fetch))).unwrap();
            sender.send(Submitted::Close).unwrap();
            assert!(queue.next(before).is_err() && queue.next(before).is_err());
            let _running = is_stuck.then_some(running);
            assert!(matches!(queue.next(before.filter(|_| !is_stuck)), Ok(Submitted::Write(..))));
            assert!(matches!(queue.next(before), Ok(Submitted::Close)));
        }
    }
}
