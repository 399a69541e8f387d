//! Merges the records of a partition that this node copies in the order of their names, and
//! remembers how far the copy has come.

use std::{sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use dynkv_proto::Conflict;
use dynkv_store::{
    Apply, Done, Durability, Purpose, Space, StorageError, Transaction, write_durably,
};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    partitions::MergeError,
    record::{Incoming, RecordAt, name_of},
    store::Replica,
};

/// The prefix of the keys in [`Space::Meta`] that tell how far the copies of partitions have come.
/// The partition (u16) follows. The value is the name of the last record.
pub const COPIED: &[u8] = b"copied/";

fn copied_key(partition: u32) -> Bytes {
    let mut out = BytesMut::from(COPIED);
    // At most 65,536 partitions.
    out.put_u16(partition as u16);
    out.freeze()
}

/// How far the copy of a partition has come.
#[derive(Clone, Debug)]
pub enum CopyProgress {
    /// Unchanged: more records of the same piece follow.
    Same,
    /// Everything up to the record of this name is copied.
    Through(Bytes),
    /// Everything is copied.
    Complete,
}

impl Replica {
    /// The name of the last record copied, if a copy of the partition was interrupted.
    pub fn copied_through(&self, partition: u32) -> Result<Option<Bytes>, StorageError> {
        self.storage.get(Space::Meta, &copied_key(partition))
    }

    /// Forgets an interrupted copy, because its records are deleted.
    pub async fn forget_copy(&self, partition: u32) -> Result<(), StorageError> {
        if self.copied_through(partition)?.is_some() {
            let key = copied_key(partition);
            write_durably(&*self.storage, vec![(Space::Meta, key, None)]).await?;
        }
        Ok(())
    }

    /// Forgets an interrupted copy if it has ended at one of these collected records, so that
    /// the key can leave the disk. A comparison finds what the copy lacks.
    pub fn forget_copy_at<'a>(
        &self,
        tx: &mut Transaction<'_>,
        partition: u32,
        mut collected: impl Iterator<Item = &'a Bytes>,
    ) {
        let key = copied_key(partition);
        if let Ok(Some(through)) = tx.get(Space::Meta, &key)
            && collected.any(|record| name_of(record) == through)
        {
            tx.delete(Space::Meta, key);
        }
    }

    /// Merges copied states in one transaction, each by the rules for a state that another replica
    /// sends. Records `progress` with them. Returns how long the storage thread was busy.
    ///
    /// Skips damaged records of this node: they are healed, and the next comparison finds them.
    ///
    /// # Errors
    /// After an error, some states may be merged, but `progress` is not recorded.
    pub async fn merge_copied(
        self: &Arc<Self>,
        partition: u32,
        records: Vec<(RecordAt, Incoming, Conflict)>,
        progress: CopyProgress,
    ) -> Result<Duration, MergeError> {
        for (_, incoming, _) in &records {
            self.check_space(incoming, Purpose::Repair)?;
        }
        self.fetch(records.iter().map(|(at, ..)| at.clone()).collect()).await;
        let (sender, merged) = oneshot::channel();
        let replica = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let begun = Instant::now();
            let mut puts = Vec::with_capacity(records.len());
            let mut changes = Vec::with_capacity(records.len());
            let mut refused = None;
            for (at, incoming, conflict) in records {
                let new_puts: Vec<_> = incoming.puts().collect();
                match replica.merge_within(tx, &at, incoming, conflict, Ok(())) {
                    Ok(change) => {
                        puts.extend(new_puts);
                        changes.extend(change);
                    }
                    Err(MergeError::Storage(StorageError::Damaged { .. })) => {
                        replica.damaged.note(&at.record);
                    }
                    Err(error) => {
                        refused = Some(error);
                        break;
                    }
                }
            }
            match progress {
                _ if refused.is_some() => {}
                CopyProgress::Same => {}
                CopyProgress::Through(name) => tx.put(Space::Meta, copied_key(partition), name),
                CopyProgress::Complete => tx.delete(Space::Meta, copied_key(partition)),
            }
            let busy = begun.elapsed();
            Box::new(move |outcome: Result<(), StorageError>| {
                match &outcome {
                    Ok(()) => {
                        for change in changes {
                            change.committed();
                        }
                        replica.remember(puts);
                    }
                    Err(_) => replica.renew_actor(),
                }
                let outcome = outcome.map_err(MergeError::from);
                drop(sender.send(outcome.and_then(|()| refused.map_or(Ok(busy), Err))));
            }) as Done
        });
        self.storage.submit(Durability::Later, apply)?;
        merged.await.unwrap_or(Err(StorageError::Closed.into()))
    }
}
