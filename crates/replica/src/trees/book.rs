//! The trees of all partitions and the writes in progress, guarded by one lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use dynkv_merkle::{Rebuild, Tree};
use dynkv_proto::{Digest, TreePosition};

use crate::Metrics;

#[derive(Default)]
pub(super) struct Book {
    /// The number of leading bits of a position that give its partition.
    pub(super) bits: u8,
    pub(super) partitions: BTreeMap<u32, PartitionTree>,
    /// Partitions that have, or may have, a saved tree on disk.
    pub(super) saved: BTreeSet<u32>,
    /// Trees loaded from disk, until this node knows which partitions it holds.
    pub(super) loaded: BTreeMap<u32, Tree>,
    /// Changes that may be on disk or not, and changes that the page being read may contain or
    /// not.
    pub(super) writing: BTreeMap<u128, Writing>,
    /// Whether a page is being read.
    pub(super) reading: bool,
}

/// The tree of a partition.
#[derive(Default)]
pub(super) struct PartitionTree {
    /// `None` until it is built.
    pub(super) tree: Option<Arc<Tree>>,
    /// The tree being built, which will replace it.
    pub(super) building: Option<Building>,
    /// The depth that the tree will need once the copy in progress is complete.
    pub(super) copied_depth: Option<u8>,
}

/// A position with a write in progress.
pub(super) struct Writing {
    /// The digest that the latest transaction has written.
    pub(super) latest: Option<Digest>,
    pub(super) uncommitted: u32,
    /// Whether a change failed after `latest` was noted.
    pub(super) broken: bool,
}

impl PartitionTree {
    pub(super) fn update(&mut self, place: TreePosition, old: Option<Digest>, new: Option<Digest>) {
        const FOUND: &str = "the tree was found by the partition of the place";
        let (old, new) = (old.map(|digest| digest.0), new.map(|digest| digest.0));
        if let Some(tree) = &mut self.tree {
            Arc::make_mut(tree).update(place.0, old, new).expect(FOUND);
        }
        if let Some(building) = &mut self.building {
            building.rebuild.update(place.0, old, new).expect(FOUND);
        }
    }
}

impl Book {
    pub(super) fn partition_of(&self, place: TreePosition) -> u32 {
        // With a single partition, the shift is 128 and `checked_shr` gives `None`. The result has
        // at most 16 bits.
        place.0.checked_shr(128 - u32::from(self.bits)).unwrap_or(0) as u32
    }

    pub(super) fn gauge(&self, metrics: &Metrics) {
        let ready = self.partitions.values().filter(|held| held.tree.is_some()).count();
        metrics.trees_ready.set(ready as i64);
        metrics.trees_building.set((self.partitions.len() - ready) as i64);
    }
}

/// A tree being built.
pub(crate) struct Building {
    pub(crate) rebuild: Rebuild,
    /// The first position that was not read yet.
    pub(super) next: u128,
    /// Whether this only checks the tree in use, so that there is no hurry.
    pub(super) is_check: bool,
}
