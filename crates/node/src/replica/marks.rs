//! The garbage collection marks of each partition, as written and as durable.
//!
//! The two differ while a batch is being written, and after a failed write. Incoming states are
//! checked against the written marks: otherwise, a later transaction of the same batch could accept
//! a state that contradicts an agreement about to be sent. Outgoing states carry the durable marks,
//! because other nodes must not rely on a promise that a crash can undo.

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use dynkv_proto::{Marks, Round};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use thiserror::Error;

use crate::{
    planted::{self, Bug},
    replica::{
        lists::Lists,
        roles::{Role, Roles},
    },
    storage::{Apply, Done, Durability, Space, Storage, StorageError, Transaction},
};

/// The prefix of the keys of marks in [`Space::Meta`]. The partition (u16) follows.
pub(crate) const MARKS: &[u8] = b"marks/";

/// A member that has agreed to a round takes no part in comparisons until the round is over, or for
/// this long: one side would give back what the other has just dropped. This only saves work.
const QUIET_MAX: Duration = Duration::from_secs(10);

/// Why an incoming state was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum MergeError {
    /// The sender read the state before the round that this node has promised.
    #[error("the state was read before this replica promised garbage collection round {}: the sender must read it again", .0.promise)]
    Behind(Marks),
    /// The other members have decided a round that this node has not agreed to, so its disk is old.
    #[error("this node's disk has missed garbage collection round {}, so it is an old copy and is set aside", .0.decided)]
    OldDisk(Marks),
    /// This node does not store the partition.
    #[error("this node does not hold partition {partition}")]
    NotHeld {
        /// The partition.
        partition: u32,
    },
    /// This node may not even keep hints of the partition.
    #[error("this node is no keeper of partition {0}")]
    NoKeeper(u32),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The marks of a merged state, from the marks `a` and `b` of its two parts. `None` if one part
/// misses a decision that the other knows: it may contain what was collected.
pub(crate) fn merged_marks(a: Marks, b: Marks) -> Option<Marks> {
    // Take the lower marks: a state with marks that are too low is refused and read again, but
    // marks that are too high would let collected versions back in.
    let marks = Marks {
        promise: a.promise.min(b.promise),
        agreed: a.agreed.min(b.agreed),
        decided: a.decided.max(b.decided),
    };
    (marks.agreed >= marks.decided).then_some(marks)
}

/// The later one of each mark.
pub(crate) fn latest_marks(a: Marks, b: Marks) -> Marks {
    Marks {
        promise: a.promise.max(b.promise),
        agreed: a.agreed.max(b.agreed),
        decided: a.decided.max(b.decided),
    }
}

/// The marks of all partitions.
pub(crate) struct MarksBook {
    storage: Arc<dyn Storage>,
    cells: Mutex<BTreeMap<u32, Cell>>,
    /// The marks of a partition are up to date only while this node is its keeper.
    pub(crate) roles: Roles,
    pub(crate) lists: Lists,
    /// Whether this node's disk has turned out to be an old copy.
    old: AtomicBool,
    /// Notified when `old` is set.
    pub(crate) found_old: Notify,
}

#[derive(Clone, Copy, Default)]
struct Cell {
    /// The marks after all transactions that have run.
    written: Marks,
    /// The marks that are certainly on disk.
    durable: Marks,
    /// The round that this run of the node has agreed to. Cleared when a state arrives from a node
    /// that has not agreed to it.
    pending: Option<Round>,
    /// Until when comparisons are suspended.
    quiet_until: Option<Instant>,
}

/// A write of marks whose outcome is not known yet.
#[must_use]
pub(crate) struct Written {
    book: Arc<MarksBook>,
    partition: u32,
    marks: Marks,
}

impl Written {
    /// Reports that the transaction is on disk.
    pub(crate) fn synced(self) {
        let mut cells = self.book.cells();
        let durable = &mut cells.entry(self.partition).or_default().durable;
        // The writes of one batch may be reported in any order.
        *durable = latest_marks(*durable, self.marks);
    }
}

fn marks_key(partition: u32) -> Bytes {
    let mut out = BytesMut::from(MARKS);
    // At most 65,536 partitions.
    out.put_u16(partition as u16);
    out.freeze()
}

impl MarksBook {
    /// Reads the stored marks.
    pub(crate) fn load(storage: Arc<dyn Storage>) -> Result<MarksBook, StorageError> {
        let mut cells = BTreeMap::new();
        let mut damaged = false;
        storage.scan(Space::Meta, MARKS, &[], &mut |key, value| {
            let partition = key.get(MARKS.len()..).and_then(|tail| <[u8; 2]>::try_from(tail).ok());
            match (partition, Marks::from_bytes(&value)) {
                (Some(partition), Some(marks)) => {
                    let cell = Cell { written: marks, durable: marks, ..Cell::default() };
                    cells.insert(u32::from(u16::from_be_bytes(partition)), cell);
                }
                _ => damaged = true,
            }
            ControlFlow::Continue(())
        })?;
        if damaged {
            return Err(StorageError::Damaged {
                reason: "the garbage collection marks of a partition".into(),
            });
        }
        let (old, found_old) = (AtomicBool::new(false), Notify::new());
        let (roles, lists) = (Roles::load(&*storage)?, Lists::load(&*storage)?);
        Ok(MarksBook { storage, cells: Mutex::new(cells), roles, lists, old, found_old })
    }

    fn cells(&self) -> MutexGuard<'_, BTreeMap<u32, Cell>> {
        // Only assignments of plain values: a panic elsewhere leaves the cells whole.
        self.cells.lock()
    }

    fn cell(&self, partition: u32) -> Cell {
        self.cells().get(&partition).copied().unwrap_or_default()
    }

    /// The marks to send with a state of `partition`. They must be taken before the state is read.
    pub(crate) fn durable(&self, partition: u32) -> Marks {
        self.cell(partition).durable
    }

    /// The written marks of every partition that has any.
    pub(crate) fn all_written(&self) -> Vec<(u32, Marks)> {
        self.cells().iter().map(|(partition, cell)| (*partition, cell.written)).collect()
    }

    /// The latest floor of any partition, in milliseconds since 1970.
    pub(crate) fn latest_floor_ms(&self) -> u64 {
        self.cells().values().map(|cell| cell.written.promise.floor_ms()).max().unwrap_or(0)
    }

    /// The written promise.
    pub(crate) fn promised(&self, partition: u32) -> Round {
        self.cell(partition).written.promise
    }

    /// Only a keeper stores states and compares marks.
    pub(crate) fn check_keeper(&self, partition: u32) -> Result<(), MergeError> {
        let keeps = self.roles.keeps(partition) || planted::is(Bug::StrangerComparesMarks);
        if keeps { Ok(()) } else { Err(MergeError::NoKeeper(partition)) }
    }

    /// Checks the marks `sender` of an incoming state. Must run in the transaction that merges the
    /// state.
    pub(crate) fn check(&self, partition: u32, sender: &Marks) -> Result<(), MergeError> {
        self.check_keeper(partition)?;
        let mut cells = self.cells();
        let Some(cell) = cells.get_mut(&partition) else {
            // This node has never promised a round for the partition.
            return match sender.decided == Round::default() {
                true => Ok(()),
                false => Err(self.found_old(*sender)),
            };
        };
        if *sender == cell.written {
            return Ok(());
        }
        if sender.promise < cell.written.promise || sender.agreed < cell.written.decided {
            return Err(MergeError::Behind(cell.announced()));
        }
        if cell.durable.agreed < sender.decided {
            return Err(self.found_old(*sender));
        }
        // A node that has not agreed to the pending round may bring back versions that the round is
        // about to remove. So this node must not let the round be decided any more.
        if cell.pending.is_some_and(|round| sender.agreed < round) {
            cell.pending = None;
        }
        Ok(())
    }

    /// Checks whether the marks of another member show that this disk is an old copy.
    pub(crate) fn check_disk_current(
        &self,
        partition: u32,
        theirs: &Marks,
    ) -> Result<(), MergeError> {
        self.check_keeper(partition)?;
        self.check_not_missed(partition, theirs)
    }

    /// The same check for a disk that has data of the partition, and is no keeper yet.
    pub(crate) fn check_not_missed(
        &self,
        partition: u32,
        theirs: &Marks,
    ) -> Result<(), MergeError> {
        match self.durable(partition).agreed < theirs.decided {
            true => Err(self.found_old(*theirs)),
            false => Ok(()),
        }
    }

    /// Whether this disk has yet to enrol, and has data that has missed no round of `theirs`.
    pub(crate) fn has_returned_in_time(&self, partition: u32, theirs: &Marks) -> bool {
        self.roles.of(partition) == Some(Role::Returning)
            && self.durable(partition).agreed >= theirs.decided
    }

    fn found_old(&self, theirs: Marks) -> MergeError {
        if !self.old.swap(true, Ordering::SeqCst) {
            self.found_old.notify_one();
        }
        MergeError::OldDisk(theirs)
    }

    fn write(self: &Arc<Self>, tx: &mut Transaction<'_>, partition: u32, marks: Marks) -> Written {
        tx.put(Space::Meta, marks_key(partition), marks.to_bytes().into());
        Written { book: self.clone(), partition, marks }
    }

    /// The marks to tell other nodes.
    pub(crate) fn announced(&self, partition: u32) -> Marks {
        self.cell(partition).announced()
    }

    /// Promises `round` and agrees to it. Refused if that round or a later one is promised already,
    /// or if this disk has missed the round `decided`.
    pub(crate) fn agree(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        round: Round,
        decided: Round,
    ) -> Result<Written, Marks> {
        let theirs = Marks { decided, ..Marks::default() };
        if self.check_disk_current(partition, &theirs).is_err() {
            return Err(self.announced(partition));
        }
        let marks = {
            let mut cells = self.cells();
            let cell = cells.entry(partition).or_default();
            if round <= cell.written.promise {
                return Err(cell.announced());
            }
            cell.written.promise = round;
            cell.written.agreed = round;
            cell.pending = Some(round);
            cell.quiet_until = Some(Instant::now() + QUIET_MAX);
            cell.written
        };
        Ok(self.write(tx, partition, marks))
    }

    /// Records that `round` is decided. Refused unless this run of the node has agreed to the
    /// round, and has since accepted states only from nodes that agreed, too.
    pub(crate) fn decide(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        round: Round,
    ) -> Result<Written, Marks> {
        let marks = {
            let mut cells = self.cells();
            let cell = cells.entry(partition).or_default();
            if cell.pending != Some(round)
                || cell.written.promise != round
                || cell.durable.agreed != round
            {
                return Err(cell.announced());
            }
            cell.written.decided = round;
            cell.written
        };
        Ok(self.write(tx, partition, marks))
    }

    /// Whether the garbage that `round` is about may be removed.
    pub(crate) fn may_drop(&self, partition: u32, round: Round) -> bool {
        let written = self.cell(partition).written;
        written.promise == round && written.decided == round
    }

    /// Ends `round` on this node: comparisons may go on.
    pub(crate) fn end_round(&self, partition: u32, round: Round) {
        if let Some(cell) = self.cells().get_mut(&partition)
            && cell.written.promise == round
        {
            cell.quiet_until = None;
        }
    }

    /// Whether another member has promised a later round. A promise whose write failed is none.
    pub(crate) fn is_behind(&self, partition: u32, theirs: &Marks) -> bool {
        self.durable(partition).promise < theirs.promise && self.roles.keeps(partition)
    }

    /// Whether comparisons of the partition are suspended.
    pub(crate) fn is_quiet(&self, partition: u32) -> bool {
        let until = self.cell(partition).quiet_until;
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Ends this node's agreement to an undecided round.
    pub(crate) fn void_agreement(&self, partition: u32) {
        self.cells().entry(partition).and_modify(|cell| cell.pending = None);
    }

    /// Takes over the `latest` marks of other nodes, for a new disk or a new keeper. Without data
    /// it has agreed to every round, because it holds nothing that a round removes.
    pub(crate) fn inherit(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        latest: Marks,
        has_data: bool,
    ) -> Written {
        let own = self.cell(partition).written;
        let mut marks = latest_marks(own, latest);
        marks.agreed = if has_data { own.agreed } else { marks.promise };
        self.cells().entry(partition).or_default().written = marks;
        self.write(tx, partition, marks)
    }

    /// Durably promises the round that another member has promised. States that are read afterwards
    /// may be sent to that member.
    ///
    /// # Errors
    /// [`MergeError::OldDisk`] if the other member's marks show that this disk is an old copy.
    pub(crate) async fn promise(
        self: &Arc<Self>,
        partition: u32,
        theirs: &Marks,
    ) -> Result<(), MergeError> {
        self.check_disk_current(partition, theirs)?;
        // Written even if the round is promised already, because the caller may then also read
        // everything that was submitted before.
        let (sender, written) = oneshot::channel();
        self.submit_promise(partition, theirs.promise, move |outcome| drop(sender.send(outcome)))?;
        Ok(written.await.unwrap_or(Err(StorageError::Closed))?)
    }

    /// Promises `round`, unless a later one is promised.
    pub(crate) fn promise_within(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        round: Round,
    ) -> Written {
        let marks = {
            let mut cells = self.cells();
            let cell = cells.entry(partition).or_default();
            cell.written.promise = cell.written.promise.max(round);
            cell.written
        };
        self.write(tx, partition, marks)
    }

    /// Like [`promise`](MarksBook::promise), but does not wait for the outcome.
    pub(crate) fn submit_promise(
        self: &Arc<Self>,
        partition: u32,
        round: Round,
        done: impl FnOnce(Result<(), StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let book = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let written = book.promise_within(tx, partition, round);
            Box::new(move |outcome: Result<(), StorageError>| {
                if outcome.is_ok() {
                    written.synced();
                }
                done(outcome);
            }) as Done
        });
        self.storage.submit(Durability::Disk, apply)
    }
}

impl Cell {
    /// The marks to tell a node whose state or round is refused.
    fn announced(&self) -> Marks {
        // An agreement counts only once it is on disk.
        Marks { agreed: self.durable.agreed, ..self.written }
    }
}
