//! Changes of configurations: promises, votes, and the adoption of decided ones.

use std::sync::Arc;

use dynkv_proto::{Accepted, Configuration, Round, Vote};
use dynkv_ring::PartitionId;
use dynkv_store::{Apply, Done, Durability, Space, StorageError, Transaction};
use tokio::sync::oneshot;

use crate::partitions::{
    CONFIGURATIONS,
    members::Members,
    seats::Seats,
    stored::{StoredVote, encode, key},
    table::{Part, Partitions, Table},
};

impl Part {
    /// The highest ballot that this node has promised at this epoch; zero if none.
    pub fn ballot(&self) -> Round {
        self.rules.ballot().unwrap_or_default()
    }

    fn vote(&self, partition: u32) -> Vote {
        Vote {
            configuration: self.members.to_configuration(partition),
            promised: self.ballot(),
            accepted: self.accepted.iter().cloned().collect(),
        }
    }

    fn stored_vote(&self) -> StoredVote {
        let Part { rules, members, accepted, .. } = self;
        let holders = members.holders.clone();
        let accepted = accepted.clone();
        StoredVote(members.epoch, holders, self.ballot(), accepted, rules.joining(), rules.holds())
    }
}

/// Each change is one transaction. The method returns when it is on disk.
impl Partitions {
    /// Promises `ballot`, if `epoch` is current and no ballot as high was promised. The returned
    /// vote shows whether it did. With `all_members`, all members of the cluster vote, so this node
    /// may promise without being a replica.
    pub async fn prepare(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
        ballot: Round,
        all_members: bool,
    ) -> Result<Vote, StorageError> {
        self.write_vote(partition, move |part| {
            part.rules.promise_ballot(epoch, ballot, all_members);
            part.vote(partition)
        })
        .await
    }

    /// Accepts `proposed`, if `epoch` is current and no higher ballot was promised. `all_members`
    /// is as in [`prepare`](Partitions::prepare).
    pub async fn accept(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
        proposed: Accepted,
        all_members: bool,
    ) -> Result<Vote, StorageError> {
        self.write_vote(partition, move |part| {
            if part.rules.accept_ballot(epoch, proposed.ballot, all_members) {
                part.accepted = Some(proposed);
            }
            part.vote(partition)
        })
        .await
    }

    /// Records that this node must not drop the partition before it knows the epoch after `epoch`.
    /// Returns whether it knows that epoch or a later one already.
    pub async fn join(self: &Arc<Self>, partition: u32, epoch: u64) -> Result<bool, StorageError> {
        self.write_vote(partition, move |part| {
            part.rules.join(epoch);
            part.rules.epoch() > epoch
        })
        .await
    }

    /// From now on, this node accepts records of the partition: it may become a replica.
    pub async fn begin_to_hold(self: &Arc<Self>, partition: u32) -> Result<(), StorageError> {
        self.write_vote(partition, |part| part.rules.hold()).await?;
        self.changed.notify();
        Ok(())
    }

    /// From now on, this node accepts no records of the partition. Returns `false` and changes
    /// nothing if the epoch is no longer `epoch`, if this node is a replica or may become one, or
    /// if `is_unchanged`, which the transaction calls, returns `false`.
    pub async fn end_to_hold(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
        is_unchanged: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<bool, StorageError> {
        let release = move |part: &mut Part| is_unchanged() && part.rules.release(epoch);
        let ended = self.write_vote(partition, release).await?;
        self.changed.notify();
        Ok(ended)
    }

    /// Adopts those of `configurations` that are later than the known ones, and returns them.
    pub async fn adopt(
        self: &Arc<Self>,
        configurations: Vec<Configuration>,
    ) -> Result<Vec<Configuration>, StorageError> {
        self.adopt_unless(configurations, |_| false).await
    }

    /// Adopts the configuration that this node has proposed and that was decided under `ballot`,
    /// unless this node has promised a higher ballot since. Returns whether this node now knows the
    /// epoch of `decided` or a later one.
    pub async fn adopt_own(
        self: &Arc<Self>,
        decided: Configuration,
        ballot: Round,
    ) -> Result<bool, StorageError> {
        let partition = decided.partition;
        let epoch = decided.epoch;
        self.adopt_unless(vec![decided], move |part| part.ballot() > ballot).await?;
        Ok(self.members(PartitionId(partition)).epoch >= epoch)
    }

    async fn adopt_unless(
        self: &Arc<Self>,
        mut configurations: Vec<Configuration>,
        is_void: impl Fn(&Part) -> bool + Send + 'static,
    ) -> Result<Vec<Configuration>, StorageError> {
        configurations.retain(|it| self.table.read().is_later(it));
        if configurations.is_empty() {
            return Ok(configurations);
        }
        let (sender, adopted) = oneshot::channel();
        let partitions = self.clone();
        let apply: Apply = Box::new(move |tx| {
            configurations.retain(|it| partitions.table.write().adopt(tx, it, &is_void));
            Box::new(move |outcome: Result<(), StorageError>| {
                partitions.changed.notify();
                drop(sender.send(outcome.map(|()| configurations)));
            }) as Done
        });
        self.storage.submit(Durability::Disk, apply)?;
        adopted.await.unwrap_or(Err(StorageError::Closed))
    }

    /// Writes all votes from memory to disk. After a failed write, the two may differ.
    pub async fn save(self: &Arc<Self>) -> Result<(), StorageError> {
        self.transact(|partitions, tx| {
            let count = partitions.table.read().count;
            for partition in 0..count {
                partitions.table.write().change_vote(tx, partition, |_, _| ());
            }
        })
        .await
    }

    /// Changes a vote in its own transaction. Returns the result of `change` when it is on disk.
    async fn write_vote<T: Send + 'static>(
        self: &Arc<Self>,
        partition: u32,
        change: impl FnOnce(&mut Part) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let result = self.transact(move |partitions, tx| {
            partitions.table.write().change_vote(tx, partition, |part, _| change(part))
        });
        result.await?.ok_or_else(|| StorageError::Failed {
            reason: format!("there is no partition {partition} before the founding"),
        })
    }

    async fn transact<T: Send + 'static>(
        self: &Arc<Self>,
        apply: impl FnOnce(&Partitions, &mut Transaction<'_>) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let (sender, written) = oneshot::channel();
        let partitions = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let result = apply(&partitions, tx);
            Box::new(move |outcome| drop(sender.send(outcome.map(|()| result))))
        });
        self.storage.submit(Durability::Disk, apply)?;
        written.await.unwrap_or(Err(StorageError::Closed))
    }
}

impl Table {
    /// Whether a configuration has a later epoch than the known one. `false` if its partition does
    /// not exist.
    fn is_later(&self, Configuration { partition, epoch, members }: &Configuration) -> bool {
        !members.is_empty()
            && *partition < self.count
            && self.part(*partition).rules.epoch() < *epoch
    }

    fn adopt(
        &mut self,
        tx: &mut Transaction<'_>,
        configuration: &Configuration,
        is_void: impl Fn(&Part) -> bool,
    ) -> bool {
        let Configuration { partition, epoch, members } = configuration;
        if is_void(self.part(*partition)) || !self.is_later(configuration) {
            return false;
        }
        self.change_vote(tx, *partition, |part, seats| {
            part.members = Members::new(*epoch, members.clone());
            part.accepted = None;
            part.rules.adopt(*epoch, seats.among(&part.members));
        })
        .is_some()
    }

    /// Changes a vote in memory, and stores it with `tx`. `None` if there is no such partition.
    fn change_vote<T>(
        &mut self,
        tx: &mut Transaction<'_>,
        partition: u32,
        change: impl FnOnce(&mut Part, &Seats) -> T,
    ) -> Option<T> {
        self.version += 1;
        let part = self.parts.get_mut(&partition).filter(|_| partition < self.count)?;
        let result = change(part, &self.seats);
        self.review(partition);
        let stored = self.part(partition).stored_vote();
        tx.put(Space::Meta, key(CONFIGURATIONS, partition), encode(&stored));
        Some(result)
    }
}
