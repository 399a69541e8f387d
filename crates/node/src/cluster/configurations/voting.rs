//! Changes of configurations: promises, votes, and the adoption of decided ones.

use std::sync::Arc;

use dynkv_proto::{Accepted, Configuration, Round, Vote};
use dynkv_ring::PartitionId;
use tokio::sync::oneshot;

use crate::{
    cluster::configurations::{
        cell::{Cell, Members, Stored},
        store::{Configurations, State, cell_key},
    },
    planted::{self, Bug},
    storage::{Apply, Done, Durability, Space, StorageError, Transaction},
};

/// Each change is one transaction. The method returns when it is on disk.
impl Configurations {
    /// Promises `ballot`, if `epoch` is current and no ballot as high was promised. The returned
    /// vote shows whether it did. With `all_members`, all members of the cluster vote, so this node
    /// may promise without being a replica.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
        ballot: Round,
        all_members: bool,
    ) -> Result<Vote, StorageError> {
        self.write(partition, move |cell| {
            if (cell.is_member || all_members)
                && cell.members.epoch == epoch
                && cell.promised < ballot
            {
                cell.promised = ballot;
            }
            cell.vote(partition)
        })
        .await
    }

    /// Accepts `proposed`, if `epoch` is current and no higher ballot was promised. `all_members`
    /// is as in [`prepare`](Configurations::prepare).
    pub(crate) async fn accept(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
        proposed: Accepted,
        all_members: bool,
    ) -> Result<Vote, StorageError> {
        self.write(partition, move |cell| {
            if (cell.is_member || all_members)
                && cell.members.epoch == epoch
                && cell.promised <= proposed.ballot
            {
                cell.promised = proposed.ballot;
                cell.accepted = Some(proposed);
            }
            cell.vote(partition)
        })
        .await
    }

    /// Records that this node must not drop the partition before it knows the epoch after `epoch`.
    /// Returns whether it knows that epoch or a later one already.
    pub(crate) async fn join(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
    ) -> Result<bool, StorageError> {
        self.write(partition, move |cell| {
            cell.joining = cell.joining.max(epoch.saturating_add(1));
            cell.holds = true;
            cell.members.epoch > epoch
        })
        .await
    }

    /// From now on, this node accepts records of the partition: it may become a replica.
    pub(crate) async fn begin_to_hold(
        self: &Arc<Self>,
        partition: u32,
    ) -> Result<(), StorageError> {
        self.write(partition, |cell| cell.holds = true).await?;
        self.changed.notify();
        Ok(())
    }

    /// From now on, this node accepts no records of the partition. Returns `false` and changes
    /// nothing if the epoch is no longer `epoch`, if this node is a replica or may become one, or
    /// if `is_unchanged`, which the transaction calls, returns `false`.
    pub(crate) async fn end_to_hold(
        self: &Arc<Self>,
        partition: u32,
        epoch: u64,
        is_unchanged: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<bool, StorageError> {
        let me = self.me;
        let ended = self
            .write(partition, move |cell| {
                let may_end = is_unchanged()
                    && cell.members.epoch == epoch
                    && !cell.members.homes.contains(&me)
                    && (cell.joining <= epoch || planted::is(Bug::DroppedThoughJoining));
                cell.holds &= !may_end;
                may_end
            })
            .await?;
        self.changed.notify();
        Ok(ended)
    }

    /// Adopts those of `configurations` that are later than the known ones, and returns them.
    pub(crate) async fn adopt(
        self: &Arc<Self>,
        configurations: Vec<Configuration>,
    ) -> Result<Vec<Configuration>, StorageError> {
        self.adopt_unless(configurations, |_| false).await
    }

    /// Adopts the configuration that this node has proposed and that was decided under `ballot`,
    /// unless this node has promised a higher ballot since. Returns whether this node now knows the
    /// epoch of `decided` or a later one.
    pub(crate) async fn adopt_own(
        self: &Arc<Self>,
        decided: Configuration,
        ballot: Round,
    ) -> Result<bool, StorageError> {
        let (partition, epoch) = (decided.partition, decided.epoch);
        let is_void = move |cell: &Cell| cell.promised > ballot;
        self.adopt_unless(vec![decided], is_void).await?;
        Ok(self.members(PartitionId(partition)).epoch >= epoch)
    }

    async fn adopt_unless(
        self: &Arc<Self>,
        configurations: Vec<Configuration>,
        is_void: impl Fn(&Cell) -> bool + Send + 'static,
    ) -> Result<Vec<Configuration>, StorageError> {
        let later: Vec<Configuration> = configurations
            .into_iter()
            .filter(|configuration| self.is_later(configuration))
            .collect();
        if later.is_empty() {
            return Ok(later);
        }
        let (sender, adopted) = oneshot::channel();
        let configurations = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let mut taken = Vec::new();
            for configuration in later {
                if configurations.take_over(tx, &configuration, &is_void) {
                    taken.push(configuration);
                }
            }
            let done = configurations.clone();
            Box::new(move |outcome: Result<(), StorageError>| {
                done.changed.notify();
                drop(sender.send(outcome.map(|()| taken)));
            }) as Done
        });
        self.storage.submit(Durability::Disk, apply)?;
        adopted.await.unwrap_or(Err(StorageError::Closed))
    }

    /// Whether a configuration has a later epoch than the known one. `false` if its partition does
    /// not exist.
    fn is_later(&self, Configuration { partition, epoch, members }: &Configuration) -> bool {
        let state = self.state();
        let known = state.cells.get(*partition as usize);
        !members.is_empty() && known.is_some_and(|cell| cell.members.epoch < *epoch)
    }

    fn take_over(
        &self,
        tx: &mut Transaction<'_>,
        configuration: &Configuration,
        is_void: impl Fn(&Cell) -> bool,
    ) -> bool {
        let is_void = self.state().cells.get(configuration.partition as usize).is_some_and(is_void);
        if is_void || !self.is_later(configuration) {
            return false;
        }
        let Configuration { partition, epoch, members } = configuration;
        self.change_cell(tx, *partition, |cell| {
            cell.members = Members::new(*epoch, members.clone());
            // Promises are valid for one epoch only.
            cell.promised = Round::default();
            cell.accepted = None;
        })
        .is_some()
    }

    /// Changes a cell in memory, and stores it with `tx`.
    fn change_cell<T>(
        &self,
        tx: &mut Transaction<'_>,
        partition: u32,
        change: impl FnOnce(&mut Cell) -> T,
    ) -> Option<T> {
        let (result, cell) = self.change(|state| {
            let State { cells, held, first_disk, near, confirmed_by, .. } = state;
            let cell = cells.get_mut(partition as usize)?;
            let result = change(cell);
            self.review(cell, *first_disk, near, confirmed_by);
            match cell.holds {
                true => held.insert(partition),
                false => held.remove(&partition),
            };
            Some((result, cell.clone()))
        })?;
        let Cell { members, promised, accepted, joining, holds, .. } = cell;
        let (promised, accepted) = match planted::is(Bug::SealForgotten) {
            true => Default::default(),
            false => (promised, accepted),
        };
        let stored =
            Stored(members.epoch, members.holders.clone(), promised, accepted, joining, holds);
        let mut bytes = Vec::new();
        ciborium::into_writer(&stored, &mut bytes).expect("writing to memory does not fail");
        tx.put(Space::Meta, cell_key(partition), bytes.into());
        Some(result)
    }

    /// Writes all cells from memory to disk. After a failed write, the two may differ.
    pub(crate) async fn save(self: &Arc<Self>) -> Result<(), StorageError> {
        let (sender, saved) = oneshot::channel();
        let configurations = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let partitions = configurations.state().cells.len() as u32;
            for partition in 0..partitions {
                configurations.change_cell(tx, partition, |_| ());
            }
            Box::new(move |outcome: Result<(), StorageError>| drop(sender.send(outcome))) as Done
        });
        self.storage.submit(Durability::Disk, apply)?;
        saved.await.unwrap_or(Err(StorageError::Closed))
    }

    /// Changes a cell in its own transaction. Returns the result of `change` when it is on disk.
    async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        partition: u32,
        change: impl FnOnce(&mut Cell) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let (sender, written) = oneshot::channel();
        let configurations = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let result = configurations.change_cell(tx, partition, change);
            Box::new(move |outcome: Result<(), StorageError>| {
                drop(sender.send(outcome.map(|()| result)));
            }) as Done
        });
        self.storage.submit(Durability::Disk, apply)?;
        let result = written.await.unwrap_or(Err(StorageError::Closed))?;
        result.ok_or_else(|| StorageError::Failed {
            reason: format!("there is no partition {partition} before the founding"),
        })
    }
}
