//! Saves the trees when the node stops, so that the next start need not build them.

use std::{sync::Arc, time::Duration};

use dynkv_store::{Apply, Done, Durability, Space, StorageError};
use tokio::sync::oneshot;

use crate::trees::store::{Trees, saved_key};

/// The pause before trying again when the queue of writes is full.
const QUEUE_PAUSE: Duration = Duration::from_millis(1);

impl Trees {
    /// Saves all trees that are not on disk. Called at the end of a clean stop; a later write
    /// deletes them again.
    pub async fn save(self: &Arc<Self>) {
        let unsaved: Vec<u32> = {
            let book = self.book();
            let ready = book.partitions.iter().filter(|(_, held)| held.tree.is_some());
            ready
                .map(|(partition, _)| *partition)
                .filter(|partition| !book.saved.contains(partition))
                .collect()
        };
        for partition in unsaved {
            if let Err(error) = self.save_one(partition).await {
                tracing::warn!(%error, "trees were not saved: the next start builds them anew");
                return;
            }
        }
    }

    async fn save_one(self: &Arc<Self>, partition: u32) -> Result<(), StorageError> {
        loop {
            let (sender, saved) = oneshot::channel();
            match self.submit_saving(partition, |outcome| drop(sender.send(outcome))) {
                Ok(()) => return saved.await.unwrap_or(Err(StorageError::Closed)),
                Err(StorageError::Busy { .. }) => tokio::time::sleep(QUEUE_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn submit_saving(
        self: &Arc<Self>,
        partition: u32,
        done: impl FnOnce(Result<(), StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let trees = self.clone();
        let apply: Apply = Box::new(move |tx| {
            let mut book = trees.book();
            // Taken within the transaction, so that the tree matches the index.
            let tree = book.partitions.get(&partition).and_then(|held| held.tree.clone());
            if let Some(tree) = tree {
                book.saved.insert(partition);
                tx.put(Space::Meta, saved_key(partition), tree.to_bytes().into());
            }
            Box::new(done) as Done
        });
        self.storage.submit(Durability::Memory, apply)
    }
}
