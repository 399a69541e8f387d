//! Keeps the memtables within the memory setting, also when the engine's worker falls behind.
//!
//! The engine leaves it to its only worker to seal a full memtable, and each commit until then
//! queues a request for that. During a long compaction the memtable would grow without limit. With
//! 1,000 requests, the worker would block for good on its own queue.

use std::{
    cell::Cell,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use bytes::Buf;
use fjall::{AbstractTree, PersistMode, SeqNo};
use lsm_tree::{Config, Guard, SequenceNumberCounter};

use crate::{
    Space,
    fjall::{
        engine::{Engine, name_of},
        health::Health,
        options::FjallOptions,
    },
};

/// After so many commits with a full memtable, the thread that writes seals it.
const OVERDUE_MAX: u32 = 8;

/// Writes slow down from the first number of full memtables on, and wait at the second.
const MEMTABLES: (f64, f64) = (2.0, 4.0);

/// The same for tables that wait for their first compaction. The engine itself waits at 30.
const RUNS: (f64, f64) = (16.0, 25.0);

/// At the greatest backlog, the pauses for one memtable of writes add up to this.
const PAUSE_PER_MEMTABLE: Duration = Duration::from_secs(4);
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub(super) struct Memtables {
    options: FjallOptions,
    overdue: Cell<u32>,
    /// The limit that a small disk sets for the memtable of records, at the latest measurement.
    bytes_max: Cell<u64>,
}

impl Memtables {
    pub(super) fn new(options: FjallOptions) -> Memtables {
        Memtables { options, overdue: Cell::new(0), bytes_max: Cell::new(u64::MAX) }
    }

    /// Delays a commit of `bytes` according to the backlog and the room on the disk, and seals
    /// overdue memtables.
    pub(super) fn make_room(
        &self,
        engine: &Engine,
        health: &Health,
        bytes: u64,
    ) -> fjall::Result<()> {
        wait_for_sweep(health, bytes);
        let mut backlog = self.measure(engine, health);
        let pause = PAUSE_PER_MEMTABLE.mul_f64(backlog * bytes as f64 / self.limit(Space::Records));
        sleep(pause.min(PAUSE_MAX));
        while backlog >= 1.0 {
            if health.has_failed() {
                return Err(fjall::Error::Poisoned);
            }
            // Fails if the worker has ended. The engine's own wait would not notice.
            engine.database.persist(PersistMode::Buffer)?;
            sleep(Duration::from_millis(10));
            backlog = self.measure(engine, health);
        }
        let overdue = self.overdue.take() + 1;
        for space in Space::ALL {
            let fill = self.fill(engine, space);
            if fill > 1.25 || fill > 1.0 && overdue >= OVERDUE_MAX {
                // A flush that has synced already may take this memtable along. A table must not
                // have a part of a batch that a power cut removes from the journal.
                engine.sync()?;
                engine.keyspace(space).rotate_memtable()?;
            } else if fill > 1.0 {
                self.overdue.set(overdue);
            }
        }
        Ok(())
    }

    /// The backlog, from 0 (writes at full speed) to 1 (writes wait).
    pub(super) fn measure(&self, engine: &Engine, health: &Health) -> f64 {
        self.bytes_max.set(health.reserve().file_bytes_max());
        let part = |count: f64, (from, to): (f64, f64)| (count - from) / (to - from);
        let of = |space| {
            let tree = &engine.keyspace(space).tree;
            let memtables = tree.sealed_memtable_count() as f64 + self.fill(engine, space).min(1.0);
            part(memtables, MEMTABLES).max(part(tree.l0_run_count() as f64, RUNS))
        };
        let backlog = Space::ALL.into_iter().map(of).fold(0.0, f64::max).min(1.0);
        health.set_backlog((backlog * 100.0) as u8);
        backlog
    }

    fn fill(&self, engine: &Engine, space: Space) -> f64 {
        engine.keyspace(space).tree.active_memtable().size() as f64 / self.limit(space)
    }

    fn limit(&self, space: Space) -> f64 {
        let memtable_bytes = self.options.memtable_bytes.min(self.bytes_max.get());
        FjallOptions { memtable_bytes, ..self.options }.memtable_bytes_of(space).max(1) as f64
    }
}

/// Keeps a commit of `bytes` from taking the room of a sweep. The pause shrinks as space returns.
fn wait_for_sweep(health: &Health, bytes: u64) {
    let mut pause = health.pause(bytes);
    if pause.is_zero() {
        return;
    }
    let begun = Instant::now();
    while !pause.is_zero() {
        sleep(pause.min(Duration::from_millis(10)));
        pause = health.pause(bytes).saturating_sub(begun.elapsed());
    }
}

/// Changes the sizes that the engine has stored in its own key space. The store must be closed.
///
/// The engine has no call for this. Its entries are `'n' | id` with the name of a key space, and
/// `'c' | id | option` with a setting.
pub(super) fn resize(directory: &Path, options: &FjallOptions) -> lsm_tree::Result<()> {
    let seqno = SequenceNumberCounter::default();
    let tree =
        Config::new(directory.join("keyspaces/0"), seqno.clone(), Default::default()).open()?;
    seqno.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    for entry in tree.prefix("n", SeqNo::MAX, None) {
        let (id, name) = entry.into_inner()?;
        let space = Space::ALL.into_iter().find(|space| name_of(*space).as_bytes() == &*name);
        let Some(space) = space else { continue };
        // The engine would take a missing folder for an empty one, and forget its files.
        let blobs = directory.join(format!("keyspaces/{}/blobs", (&id[1..]).get_u64()));
        if tree.contains_key([b"c", &id[1..], b"blob"].concat(), SeqNo::MAX)? && !blobs.exists() {
            return Err(lsm_tree::Error::Unrecoverable);
        }
        let key = [b"c", &id[1..], b"max_memtable_size"].concat();
        let wanted = options.memtable_bytes_of(space).to_le_bytes();
        if tree.get(&key, SeqNo::MAX)?.is_some_and(|stored| *stored != wanted) {
            tree.insert(key, wanted, seqno.next());
        }
    }
    if !tree.active_memtable().is_empty() {
        tree.flush_active_memtable(0)?;
        // The engine compacts this key space only when another is created.
        tree.major_compact(u64::MAX, seqno.get())?;
    }
    Ok(())
}
