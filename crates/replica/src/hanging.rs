//! Notices that the disk completes no read. The store itself notices that of its writes.

use std::{sync::Arc, time::Duration};

use dynkv_store::{ReadFor, StorageError};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Replica;

/// A replica that reacts, but completes nothing for this long, hangs.
pub const HANGS_AFTER: Duration = Duration::from_secs(2);

/// The number of gets that wait for the disk, and since when none of them has ended.
#[derive(Default)]
pub(super) struct WaitingReads(Mutex<Option<(usize, Instant)>>);

/// A read that waits. It has ended when this is dropped, also after a panic.
struct Waiting(Arc<Replica>);

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting_reads.0.lock();
        let others = waiting.map(|(count, _)| count - 1).filter(|count| *count > 0);
        *waiting = others.map(|count| (count, Instant::now()));
    }
}

impl Replica {
    /// Refuses while the disk hangs, so that a fallback can stand in at once.
    pub fn check_reads_end(&self) -> Result<(), StorageError> {
        match *self.waiting_reads.0.lock() {
            Some((_, since)) if since.elapsed() >= HANGS_AFTER => {
                let seconds = since.elapsed().as_secs();
                let reason = format!("the disk has not completed a read for {seconds} s");
                Err(StorageError::Failed { reason })
            }
            _ => Ok(()),
        }
    }

    /// Runs the read of a get on a thread that may wait for the disk.
    pub fn get_elsewhere(self: &Arc<Self>, read: impl FnOnce() + Send + 'static) {
        self.metrics.reads_elsewhere.inc();
        self.waiting_reads.0.lock().get_or_insert_with(|| (0, Instant::now())).0 += 1;
        let waiting = Waiting(self.clone());
        let read = move || {
            read();
            drop(waiting);
        };
        self.storage.read_elsewhere(ReadFor::Request, Box::new(read));
    }
}
