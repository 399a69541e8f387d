//! Builds trees from the digest index, page by page, while the index changes.

use std::{convert::Infallible, ops::Bound, sync::Arc};

use dynkv_merkle::{Entries, Entry, Rebuild, Span, Tree};
use dynkv_proto::{Digest, TreePosition};
use dynkv_store::StorageError;

use crate::trees::{
    book::{Book, Building},
    index::{self, Indexed},
    store::Trees,
};

/// The result of reading a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// There are more pages.
    More,
    /// The tree is built and in use.
    Done,
    /// A write failed in the meantime, or the build was abandoned. The page was not used.
    Disturbed,
}

/// The next tree to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToCheck {
    /// The tree of this partition.
    Partition(u32),
    /// The next tree does not exist yet and must be built first.
    Unbuilt,
    /// All trees are checked.
    NoMore,
}

/// Exactly the entries of one page.
struct Page<'a>(&'a [Entry]);

impl Entries for Page<'_> {
    type Error = Infallible;

    fn entries(
        &self,
        first: u128,
        last: u128,
        max: usize,
        entries: &mut Vec<Entry>,
    ) -> Result<(), Infallible> {
        let within = self.0.iter().filter(|entry| (first..=last).contains(&entry.position));
        entries.extend(within.take(max));
        Ok(())
    }
}

impl Book {
    /// Replaces the entries of a page by the writes in progress, so that it shows the index as of
    /// the transactions that have run. `None` if that is unknown because a write failed.
    fn overlaid(&self, page: Vec<Entry>, first: u128, last: u128) -> Option<Vec<Entry>> {
        let mut writing = self.writing.range(first..=last).peekable();
        let mut out = Vec::with_capacity(page.len());
        let mut push = |place: u128, digest: Option<Digest>| {
            out.extend(digest.map(|digest| Entry { position: place, digest: digest.0 }));
        };
        for entry in page {
            while let Some((place, written)) =
                writing.next_if(|(place, _)| **place < entry.position)
            {
                push(*place, if written.broken { return None } else { written.latest });
            }
            match writing.next_if(|(place, _)| **place == entry.position) {
                Some((_, written)) if written.broken => return None,
                Some((place, written)) => push(*place, written.latest),
                None => push(entry.position, Some(Digest(entry.digest))),
            }
        }
        for (place, written) in writing {
            push(*place, if written.broken { return None } else { written.latest });
        }
        Some(out)
    }

    fn page_was_read(&mut self) {
        self.reading = false;
        self.writing.retain(|_, writing| writing.uncommitted > 0);
    }
}

impl Trees {
    /// The first partition from `from` on that needs a new tree, because it has none or one of the
    /// wrong size.
    pub fn next_to_build(&self, depth: u8, from: u32) -> Option<u32> {
        let mut book = self.book();
        let bits = book.bits;
        book.partitions.range_mut(from..).find_map(|(&partition, held)| {
            let wanted = match &held.tree {
                None => Some(held.copied_depth.unwrap_or(depth)),
                Some(tree) => next_depth(tree).filter(|_| held.copied_depth.is_none()),
            };
            let under_way = held.building.as_ref().is_some_and(|building| !building.is_check);
            if let Some(depth) = wanted.filter(|_| !under_way) {
                held.building = Building::begin(bits, partition, depth, false);
            }
            (wanted.is_some() || under_way).then_some(partition)
        })
    }

    /// Prepares the tree of a partition for a copy of about `records` records. Until
    /// [`Trees::end_copy`], it is not built again because it has grown.
    pub fn begin_copy(&self, partition: u32, records: u64) {
        let mut book = self.book();
        let span = Span::new(book.bits, partition);
        let Some(held) = book.partitions.get_mut(&partition) else { return };
        let depth = Tree::depth_for(records as usize);
        held.copied_depth = Some(depth);
        if let Some(span) = span
            && held.building.is_none()
            && held.tree.as_ref().is_some_and(|tree| tree.is_empty())
        {
            held.tree = Some(Arc::new(Tree::with_depth(span, depth)));
        }
    }

    /// Ends what [`Trees::begin_copy`] began, whether the copy is complete or not.
    pub fn end_copy(&self, partition: u32) {
        if let Some(held) = self.book().partitions.get_mut(&partition) {
            held.copied_depth = None;
        }
    }

    /// The next tree to check: that of the first partition after `after`.
    pub fn next_to_check(&self, after: Option<u32>) -> ToCheck {
        let mut book = self.book();
        let bits = book.bits;
        let behind = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let Some((&partition, held)) = book.partitions.range_mut(behind).next() else {
            return ToCheck::NoMore;
        };
        let Some(depth) = held.tree.as_ref().map(|tree| tree.depth()) else {
            return ToCheck::Unbuilt;
        };
        if held.building.is_none() {
            held.building = Building::begin(bits, partition, depth, true);
        }
        ToCheck::Partition(partition)
    }

    /// Abandons the checks of trees in use, so that the next ones begin at the first record.
    pub fn abandon_checks(&self) {
        for held in self.book().partitions.values_mut() {
            held.building = held.building.take().filter(|building| !building.is_check);
        }
    }

    /// Reads at most `max` entries into the tree of `partition` that is being built. Also returns
    /// these entries.
    pub fn build_page(
        &self,
        partition: u32,
        max: usize,
    ) -> Result<(Progress, Vec<Indexed>), StorageError> {
        let (span, next) = {
            let mut book = self.book();
            let Some(span) = Span::new(book.bits, partition) else {
                return Ok((Progress::Disturbed, Vec::new()));
            };
            let building = book.partitions.get(&partition).and_then(|held| held.building.as_ref());
            let Some(next) = building.map(|building| building.next) else {
                return Ok((Progress::Disturbed, Vec::new()));
            };
            book.reading = true;
            (span, next)
        };
        let read = index::page(&*self.storage, TreePosition(next), TreePosition(span.last()), max);
        let mut guard = self.book();
        let book = &mut *guard;
        let progress = match &read {
            Ok((page, complete)) => {
                self.take_page(book, partition, page, *complete, next, span.last())
            }
            Err(_) => Progress::Disturbed,
        };
        book.page_was_read();
        drop(guard);
        read.map(|(page, _)| (progress, page))
    }

    fn take_page(
        &self,
        book: &mut Book,
        partition: u32,
        page: &[Indexed],
        complete: bool,
        first: u128,
        last: u128,
    ) -> Progress {
        let last = match page.last() {
            Some(entry) if !complete => entry.place.0,
            _ => last,
        };
        let Some(entries) = book.overlaid(index::to_entries(page), first, last) else {
            return Progress::Disturbed;
        };
        let Some(held) = book.partitions.get_mut(&partition) else { return Progress::Disturbed };
        // The build may have restarted since. A page that is empty after the replacement, but not
        // the last one, is read again.
        let Some(mut building) = held.building.take().filter(|building| building.next == first)
        else {
            return Progress::Disturbed;
        };
        if entries.is_empty() && !complete {
            held.building = Some(building);
            return Progress::Disturbed;
        }
        // `Rebuild::read` takes a page with fewer than `max` entries for the last one.
        let max = entries.len() + usize::from(complete);
        match (building.rebuild.read(&Page(&entries), max), entries.last()) {
            // The build is abandoned and starts again.
            (Err(_), _) => Progress::Disturbed,
            (Ok(false), Some(entry)) => {
                building.next = entry.position + 1;
                held.building = Some(building);
                Progress::More
            }
            _ => {
                let Some(tree) = building.rebuild.finish() else { return Progress::Disturbed };
                if let Some(before) =
                    held.tree.as_ref().filter(|before| before.root() != tree.root())
                {
                    self.metrics.tree_drifts.inc();
                    tracing::error!(
                        partition,
                        entries = before.len(),
                        found = tree.len(),
                        "a tree did not match the digest index and is replaced"
                    );
                }
                if held.tree.replace(Arc::new(tree)).is_none() {
                    self.metrics.trees_ready.inc();
                    self.metrics.trees_building.dec();
                }
                self.metrics.trees_built.inc();
                Progress::Done
            }
        }
    }
}

/// The depth of a tree that no longer suits its entries. A growing tree gets a level to spare,
/// because each new depth costs a read of the partition's whole index.
fn next_depth(tree: &Tree) -> Option<u8> {
    let depth = tree.resize()?;
    Some(if depth > tree.depth() { Tree::DEPTH_MAX.min(depth + 1) } else { depth })
}

impl Building {
    fn begin(bits: u8, partition: u32, depth: u8, is_check: bool) -> Option<Building> {
        let span = Span::new(bits, partition)?;
        Some(Building { rebuild: Rebuild::new(span, depth), next: span.first(), is_check })
    }
}
