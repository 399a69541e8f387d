//! Stores the marks of garbage collection, and notices an old disk.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use dynkv_partition::{Refusal, Unsynced};
use dynkv_proto::{Marks, Round};
use dynkv_store::{Apply, Done, Durability, Space, StorageError, Transaction};
use thiserror::Error;
use tokio::{sync::oneshot, time::Instant};

use crate::partitions::{
    stored::{MARKS, key},
    table::{Part, Partitions},
};

/// A member that has agreed to a round takes no part in comparisons until the round is over, or for
/// this long: one side would give back what the other has just dropped. This only saves work.
const QUIET_MAX: Duration = Duration::from_secs(10);

/// Why an incoming state was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MergeError {
    /// The sender read the state before the round that this node has promised.
    #[error("the state was read before this replica promised garbage collection round {}: the sender must read it again", .0.promise)]
    Behind(Marks),
    /// The other members have decided a round that this node has not agreed to, so its disk is old.
    #[error("this node's disk has missed garbage collection round {}, so it is an old copy: it is set aside as soon as no partition waits for this node", .0.decided)]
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
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A write of marks or of a role whose outcome is not known yet.
#[must_use]
pub struct Written {
    partitions: Arc<Partitions>,
    pub(super) partition: u32,
    pub(super) unsynced: Unsynced,
}

impl Written {
    /// Reports that the transaction is on disk.
    pub fn synced(self) {
        self.partitions.change(self.partition, |part| part.rules.synced(self.unsynced));
    }
}

impl Partitions {
    /// The marks to send with a state of `partition`. They must be taken before the state is read.
    pub fn durable(&self, partition: u32) -> Marks {
        self.look(partition, |part| part.rules.durable_marks())
    }

    /// The marks to tell other nodes.
    pub fn announced(&self, partition: u32) -> Marks {
        self.look(partition, |part| part.rules.announced_marks())
    }

    /// The written promise.
    pub fn promised(&self, partition: u32) -> Round {
        self.look(partition, |part| part.rules.promised())
    }

    /// The written marks of every partition that has any.
    pub fn all_written(&self) -> Vec<(u32, Marks)> {
        let table = self.table.read();
        table
            .parts
            .iter()
            .filter_map(|(at, part)| Some((*at, part.rules.written_marks()?)))
            .collect()
    }

    /// The latest floor of any partition, in milliseconds since 1970.
    pub fn latest_floor_ms(&self) -> u64 {
        let table = self.table.read();
        table.parts.values().map(|part| part.rules.promised().floor_ms()).max().unwrap_or(0)
    }

    /// Checks the marks `sender` of an incoming state. Must run in the transaction that merges the
    /// state.
    pub(crate) fn check(&self, partition: u32, sender: &Marks) -> Result<(), MergeError> {
        let checked = self.change(partition, |part| part.rules.check(sender));
        checked.map_err(|refusal| self.refused(partition, refusal, sender))
    }

    /// Checks whether the marks of another member show that this disk is an old copy.
    pub fn check_disk_current(&self, partition: u32, theirs: &Marks) -> Result<(), MergeError> {
        let compared = self.look(partition, |part| part.rules.compare(theirs));
        compared.map_err(|refusal| self.refused(partition, refusal, theirs))
    }

    /// The same check for a disk that has data of the partition, and is no keeper yet.
    pub fn check_not_missed(&self, partition: u32, theirs: &Marks) -> Result<(), MergeError> {
        if self.look(partition, |part| part.rules.has_missed(theirs)) {
            return Err(self.found_old(*theirs));
        }
        Ok(())
    }

    pub(super) fn refused(&self, partition: u32, refusal: Refusal, theirs: &Marks) -> MergeError {
        match refusal {
            Refusal::Behind(marks) => MergeError::Behind(marks),
            Refusal::OldDisk => self.found_old(*theirs),
            _ => MergeError::NoKeeper(partition),
        }
    }

    /// Notes that this disk is an old copy. Its admission then decides when it is set aside.
    pub fn found_old(&self, theirs: Marks) -> MergeError {
        if !self.is_old.swap(true, Ordering::SeqCst) {
            self.found_old.notify_one();
        }
        MergeError::OldDisk(theirs)
    }

    /// Whether the marks of another node have shown that this disk is an old copy.
    pub fn is_old(&self) -> bool {
        self.is_old.load(Ordering::SeqCst)
    }

    /// Stores the marks of a change with `tx`.
    pub(super) fn write(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        unsynced: Unsynced,
    ) -> Written {
        if let Some(marks) = unsynced.marks() {
            tx.put(Space::Meta, key(MARKS, partition), marks.to_bytes().into());
        }
        Written { partitions: self.clone(), partition, unsynced }
    }

    /// Promises `round` and agrees to it, if `may_agree` allows that. Refused if that round or a
    /// later one is promised already, or if this disk has missed the round `decided`.
    pub fn agree(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        round: Round,
        decided: Round,
        may_agree: impl FnOnce(&mut Part) -> bool,
    ) -> Option<Written> {
        let agreed = self.change(partition, |part| {
            let agreed = may_agree(part).then(|| part.rules.agree(round, decided))?;
            if agreed.is_ok() {
                part.quiet_until = Some(Instant::now() + QUIET_MAX);
            }
            Some(agreed)
        });
        let theirs = Marks { decided, ..Marks::default() };
        let unsynced = agreed?.map_err(|refusal| self.refused(partition, refusal, &theirs)).ok()?;
        Some(self.write(tx, partition, unsynced))
    }

    /// Records that `round` is decided, unless the rules refuse that.
    pub fn decide(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        round: Round,
    ) -> Option<Written> {
        let unsynced = self.change(partition, |part| part.rules.decide(round)).ok()?;
        Some(self.write(tx, partition, unsynced))
    }

    /// Ends `round` on this node: comparisons may go on.
    pub fn end_round(&self, partition: u32, round: Round) {
        self.change(partition, |part| part.quiet_until.take_if(|_| part.rules.promised() == round));
    }

    /// Whether another member has promised a later round.
    pub fn is_behind(&self, partition: u32, theirs: &Marks) -> bool {
        self.look(partition, |part| part.rules.is_behind(theirs))
    }

    /// Whether comparisons of the partition are suspended.
    pub fn is_quiet(&self, partition: u32) -> bool {
        self.look(partition, |part| part.quiet_until).is_some_and(|until| Instant::now() < until)
    }

    /// Takes over the `latest` marks of other nodes, for a disk that is admitted.
    pub fn inherit(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        latest: Marks,
        has_data: bool,
    ) -> Written {
        let unsynced = self.change(partition, |part| part.rules.inherit(latest, has_data));
        self.write(tx, partition, unsynced)
    }

    /// Durably promises the round that another member has promised. States that are read afterwards
    /// may be sent to that member.
    ///
    /// # Errors
    /// [`MergeError::OldDisk`] if the other member's marks show that this disk is an old copy.
    pub async fn promise(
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

    /// Like [`promise`](Partitions::promise), but writes nothing if the round is promised on disk.
    pub async fn promise_if_behind(
        self: &Arc<Self>,
        partition: u32,
        theirs: &Marks,
    ) -> Result<(), MergeError> {
        let compared = self.look(partition, |part| {
            part.rules.compare(theirs).map(|()| part.rules.is_behind(theirs))
        });
        let is_behind = compared.map_err(|refusal| self.refused(partition, refusal, theirs))?;
        if is_behind { self.promise(partition, theirs).await } else { Ok(()) }
    }

    /// Like [`promise`](Partitions::promise), but does not wait for the outcome.
    pub(crate) fn submit_promise(
        self: &Arc<Self>,
        partition: u32,
        round: Round,
        done: impl FnOnce(Result<(), StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let partitions = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let unsynced = partitions.change(partition, |part| part.rules.promise(round));
            let written = partitions.write(tx, partition, unsynced);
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
