//! Syncs the files of a flush while the engine writes them.
//!
//! The engine syncs a file only at its end. The disk would then get a whole memtable at once, and
//! each sync of the journal would wait behind it.

use std::{
    sync::mpsc::{RecvTimeoutError, Sender, channel},
    thread::JoinHandle,
    time::Duration,
};

use lsm_tree::{AbstractTree, AnyTree};

use crate::fjall::{
    engine::{join, spawn},
    new_files::WriteBack,
};

/// The pause between two syncs. A flush writes a few megabytes in this time.
const PERIOD: Duration = Duration::from_millis(5);

/// A flush that has failed never ends. If one is only slow, the next commit starts a new thread.
const PERIODS_MAX: u32 = 200;

/// Follows the flushes of one key space, each on a thread of its own.
#[derive(Default)]
pub(super) struct Flushes {
    /// The thread ends when the sender is dropped.
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Flushes {
    /// Begins to follow the present flush of `tree`, if there is one. May wait for the disk.
    pub(super) fn follow(&mut self, tree: &AnyTree) {
        if self.is_following() || tree.sealed_memtable_count() == 0 {
            return;
        }
        let tree = tree.clone();
        let (stop, stopped) = channel();
        let follow = move || {
            let mut files = WriteBack::new(&tree);
            for _ in 0..PERIODS_MAX {
                let is_stopped = stopped.recv_timeout(PERIOD) != Err(RecvTimeoutError::Timeout);
                if is_stopped || tree.sealed_memtable_count() == 0 {
                    break;
                }
                files.sync_grown();
            }
        };
        // Without the thread, writes only wait longer.
        self.running = spawn("dynkv-flush", follow).ok().map(|thread| (stop, thread));
    }

    fn is_following(&self) -> bool {
        self.running.as_ref().is_some_and(|(_, thread)| !thread.is_finished())
    }
}

impl Drop for Flushes {
    /// The thread must not keep the engine's files open after the store is closed.
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            join(thread);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{thread::sleep, time::Instant};

    use super::*;
    use crate::fjall::tests::open_with;

    #[test]
    fn thread_ends_although_its_flush_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open_with(dir.path(), 1 << 20);
        let records = storage.engine().records.clone();
        let mut flushes = Flushes::default();
        records.insert("k", "v").unwrap();
        flushes.follow(&records.tree);
        assert!(flushes.running.is_none());

        let _held_up = records.tree.get_flush_lock();
        records.rotate_memtable().unwrap();
        flushes.follow(&records.tree);
        assert!(flushes.running.is_some());
        let begun = Instant::now();
        while flushes.is_following() {
            assert!(begun.elapsed() < Duration::from_secs(60), "the thread does not end");
            sleep(PERIOD);
        }
        assert_eq!(records.sealed_memtable_count(), 1);
    }
}
