//! The trees of this node, updated with each change of the digest index.

use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use dynkv_merkle::{Roots, RootsError, Span, Tree};
use dynkv_proto::{Digest, TreePosition};
use dynkv_ring::{Membership, PartitionId};
use dynkv_store::{Space, Storage, StorageError, Transaction};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::{
    Metrics,
    partitions::Partitions,
    record::RecordAt,
    trees::{
        book::{Book, PartitionTree, Writing},
        index::{RecordSummary, index_key, parse_value, place_of},
    },
};

/// The prefix of the keys of saved trees in [`Space::Meta`].
pub const SAVED: &[u8] = b"tree/";

/// All trees of a node.
pub struct Trees {
    pub storage: Arc<dyn Storage>,
    pub(super) metrics: Arc<Metrics>,
    book: Mutex<Book>,
    /// Notified when a tree must be built, or when a verification begins.
    pub wake: Notify,
}

/// A partition with its tree, if that is built.
pub type OfPartition = (u32, Option<Arc<Tree>>);

/// A change of a tree whose transaction has no known outcome yet.
#[must_use]
pub(crate) struct TreeChange {
    trees: Arc<Trees>,
    place: TreePosition,
    committed: bool,
}

impl TreeChange {
    /// Reports that the transaction is committed.
    pub(crate) fn committed(mut self) {
        self.committed = true;
    }
}

impl Drop for TreeChange {
    fn drop(&mut self) {
        self.trees.ended(self.place, self.committed);
    }
}

pub(super) fn saved_key(partition: u32) -> Bytes {
    let mut out = BytesMut::from(SAVED);
    // At most 65,536 partitions.
    out.put_u16(partition as u16);
    out.freeze()
}

impl Trees {
    /// Loads the saved trees. They are used from the first call of [`Trees::follow`] on.
    pub(crate) fn load(
        storage: Arc<dyn Storage>,
        metrics: Arc<Metrics>,
    ) -> Result<Trees, StorageError> {
        let mut book = Book::default();
        storage.scan(Space::Meta, SAVED, &[], &mut |key, value| {
            if let Some(partition) =
                key.get(SAVED.len()..).and_then(|tail| <[u8; 2]>::try_from(tail).ok())
            {
                let partition = u32::from(u16::from_be_bytes(partition));
                book.saved.insert(partition);
                match Tree::from_bytes(&value) {
                    Ok(tree) => drop(book.loaded.insert(partition, tree)),
                    Err(error) => tracing::warn!(partition, %error, "a saved tree is not used"),
                }
            }
            ControlFlow::Continue(())
        })?;
        Ok(Trees { storage, metrics, book: Mutex::new(book), wake: Notify::new() })
    }

    pub(super) fn book(&self) -> MutexGuard<'_, Book> {
        // Only arithmetic and lookups: a panic elsewhere leaves the trees whole.
        self.book.lock()
    }

    /// Keeps trees of exactly the partitions that this node stores.
    pub fn follow(&self, table: &Partitions, membership: &Membership) {
        if !membership.is_founded() {
            return;
        }
        let partitions = membership.partitions();
        let homes = BTreeSet::from_iter(table.held());
        let mut book = self.book();
        book.bits = partitions.bits() as u8;
        book.partitions.retain(|partition, _| homes.contains(partition));
        let bits = book.bits;
        let mut loaded = std::mem::take(&mut book.loaded);
        for partition in homes {
            let found = loaded
                .remove(&partition)
                .filter(|tree| Some(tree.span()) == Span::new(bits, partition));
            let new = || PartitionTree { tree: found.map(Arc::new), ..PartitionTree::default() };
            book.partitions.entry(partition).or_insert_with(new);
        }
        book.gauge(&self.metrics);
    }

    /// Updates the tree within the transaction that changes the index entry at `place`.
    pub(crate) fn change(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        place: TreePosition,
        old: Option<Digest>,
        new: Option<Digest>,
    ) -> TreeChange {
        let mut book = self.book();
        let partition = book.partition_of(place);
        if book.saved.remove(&partition) {
            book.loaded.remove(&partition);
            tx.delete(Space::Meta, saved_key(partition));
        }
        if let Some(held) = book.partitions.get_mut(&partition) {
            held.update(place, old, new);
        }
        let writing = book.writing.entry(place.0).or_insert(Writing {
            latest: None,
            uncommitted: 0,
            broken: false,
        });
        writing.latest = new;
        writing.uncommitted += 1;
        writing.broken = false;
        TreeChange { trees: self.clone(), place, committed: false }
    }

    /// The index entry of a record, within a transaction.
    pub fn summary(
        &self,
        tx: &Transaction<'_>,
        at: &RecordAt,
    ) -> Result<Option<RecordSummary>, StorageError> {
        let value = tx.get(Space::Digests, &index_key(place_of(at), &at.record))?;
        value.map(|value| parse_value(&value)).transpose()
    }

    /// The digest in the index entry of a record, within a transaction.
    pub fn indexed(
        &self,
        tx: &Transaction<'_>,
        at: &RecordAt,
    ) -> Result<Option<Digest>, StorageError> {
        Ok(self.summary(tx, at)?.map(|summary| summary.digest))
    }

    /// The committed index entry of a record.
    pub fn committed_summary(&self, at: &RecordAt) -> Result<Option<RecordSummary>, StorageError> {
        let value = self.storage.get(Space::Digests, &index_key(place_of(at), &at.record))?;
        value.map(|value| parse_value(&value)).transpose()
    }

    /// Handles the outcome of a change.
    fn ended(&self, place: TreePosition, committed: bool) {
        let mut guard = self.book();
        let book = &mut *guard;
        let keep = book.reading && committed;
        if let Some(writing) = book.writing.get_mut(&place.0) {
            writing.uncommitted -= 1;
            writing.broken |= !committed;
            if writing.uncommitted == 0 && !keep {
                book.writing.remove(&place.0);
            }
        }
        if committed {
            return;
        }
        let partition = book.partition_of(place);
        // The change may have included the deletion of the saved tree, which then may still exist.
        book.saved.insert(partition);
        self.invalidate_partition(book, partition);
    }

    /// Drops the tree that contains `at`, so that it is built anew.
    pub(crate) fn invalidate(&self, at: &RecordAt) {
        let mut book = self.book();
        let partition = book.partition_of(place_of(at));
        self.invalidate_partition(&mut book, partition);
    }

    pub(super) fn invalidate_partition(&self, book: &mut Book, partition: u32) {
        if let Some(held) = book.partitions.get_mut(&partition) {
            // This also abandons a build in progress.
            *held = PartitionTree::default();
        }
        book.gauge(&self.metrics);
        self.wake.notify_one();
    }

    /// Whether this node stores a partition.
    pub fn holds(&self, partition: u32) -> bool {
        self.book().partitions.contains_key(&partition)
    }

    /// The tree of a partition, if it is built.
    pub fn ready(&self, partition: u32) -> Option<Arc<Tree>> {
        self.book().partitions.get(&partition)?.tree.clone()
    }

    /// The root of a partition's tree, if it is built.
    pub fn root(&self, partition: u32) -> Option<u128> {
        Some(self.book().partitions.get(&partition)?.tree.as_ref()?.root())
    }

    /// The roots of all `partitions` whose trees are built.
    pub fn roots_of(&self, partitions: &[u32]) -> Result<Roots, RootsError> {
        let book = self.book();
        let trees = partitions
            .iter()
            .filter_map(|partition| book.partitions.get(partition)?.tree.as_deref());
        Roots::new(book.bits, trees)
    }

    /// The `partitions` whose trees are not built.
    pub fn without_tree(&self, partitions: &[u32]) -> BTreeSet<u32> {
        let book = self.book();
        let has_tree = |partition: &u32| {
            book.partitions.get(partition).is_some_and(|held| held.tree.is_some())
        };
        partitions.iter().copied().filter(|partition| !has_tree(partition)).collect()
    }

    /// The number of partitions with and without a tree together, and of those without.
    pub fn counts(&self) -> (u32, u32) {
        let book = self.book();
        let building = book.partitions.values().filter(|held| held.tree.is_none()).count();
        // At most 65,536.
        (book.partitions.len() as u32, building as u32)
    }

    /// The number of positions in all trees.
    pub fn entries(&self) -> u64 {
        self.book()
            .partitions
            .values()
            .filter_map(|held| held.tree.as_ref())
            .map(|tree| tree.len())
            .sum()
    }

    /// The number of records on this node, or `None` while trees are being built. More exact than
    /// the store's own estimate, which also counts old versions and deleted records.
    pub fn records(&self) -> Option<u64> {
        let (held, building) = self.counts();
        (held > 0 && building == 0).then(|| self.entries())
    }

    /// At most `limit` partitions after `after`, with their trees. Returns whether there are more.
    pub fn page(&self, after: Option<u32>, limit: usize) -> (Vec<OfPartition>, bool) {
        let book = self.book();
        let behind = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut held =
            book.partitions.range(behind).map(|(partition, held)| (*partition, held.tree.clone()));
        let page = held.by_ref().take(limit).collect();
        (page, held.next().is_some())
    }

    /// All partitions of this node, with the root of the tree if it is built.
    pub fn roots(&self) -> Vec<(PartitionId, Option<u128>)> {
        let root = |held: &PartitionTree| held.tree.as_ref().map(|tree| tree.root());
        self.book()
            .partitions
            .iter()
            .map(|(partition, held)| (PartitionId(*partition), root(held)))
            .collect()
    }
}
