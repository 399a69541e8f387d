//! The Merkle tree: sums over equal parts of a span.

use alloc::boxed::Box;
use alloc::vec;
use core::ops::RangeInclusive;
use core::{error, fmt, iter};

use crate::{Entry, Span, hash};

/// Every fifth level of the binary tree is stored, from the leaves up, and the root. This takes
/// less than 1/31 more memory than the leaves alone. Any other node is the sum of at most 16 stored
/// ones.
const STORED_EVERY: u8 = 5;

/// A Merkle tree over the entries of a [`Span`].
///
/// It has `2^depth` leaves, which are equal parts of the span. A leaf is the sum of the hashes of
/// its entries, an inner node the sum of its children ([why a sum](crate#why-sums)). The tree does
/// not store entries: a change is passed to it with the old and the new digest.
///
/// Two trees with the same entries have the same [`root`](Tree::root), whatever their depths and
/// the order of updates. `==` compares the depths as well.
///
/// # Examples
///
/// ```
/// use dynkv_merkle::{Span, Tree};
///
/// let (mut here, mut there) = (Tree::new(Span::ALL), Tree::new(Span::ALL));
/// here.update(7, None, Some(0xaa))?; // new
/// here.update(9, None, Some(0xbb))?;
/// there.update(9, None, Some(0xbb))?;
/// assert_ne!(here.root(), there.root());
/// here.update(7, Some(0xaa), None)?; // removed
/// assert_eq!(here.root(), there.root());
/// # Ok::<(), dynkv_merkle::OutsideSpan>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tree {
    span: Span,
    depth: u8,
    len: u64,
    /// The leaves, then the stored levels above them, the root last.
    sums: Box<[u128]>,
}

/// A position is not in the tree's span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutsideSpan {
    /// The position.
    pub position: u128,
    /// The tree's span.
    pub span: Span,
}

impl fmt::Display for OutsideSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { position, span } = self;
        write!(
            f,
            "position {position:032x} is not in span {span}; update the tree that covers it; if a \
             ring has chosen the tree, pass the ring's position to `Entry::at`, because \
             `Entry::of` has another hash"
        )
    }
}

impl error::Error for OutsideSpan {}

impl Tree {
    /// The greatest depth: 2^26 leaves, which take 1 GiB and serve two billion entries.
    pub const DEPTH_MAX: u8 = 26;

    /// Entries in a leaf, on average, above which [`Tree::resize`] advises more leaves.
    pub const LEAF_ENTRIES_MAX: u64 = 32;

    /// An empty tree with one leaf: 16 bytes beside the value itself.
    #[must_use]
    pub fn new(span: Span) -> Self {
        Self::with_depth(span, 0)
    }

    /// An empty tree with `2^depth` leaves of 16 bytes each. The depth is at most
    /// [`Tree::DEPTH_MAX`]; a greater one is reduced to it.
    #[must_use]
    pub fn with_depth(span: Span, depth: u8) -> Self {
        let depth = depth.min(Self::DEPTH_MAX);
        let sums = levels(depth).map(|level| 1 << level).sum();
        Self { span, depth, len: 0, sums: vec![0; sums].into_boxed_slice() }
    }

    /// Builds a tree with `2^depth` leaves from `entries`. They may be in any order, but each
    /// position may occur only once. [`Tree::depth_for`] gives a suitable depth for their number.
    ///
    /// # Errors
    ///
    /// When an entry is not in the span.
    ///
    /// # Examples
    ///
    /// ```
    /// use dynkv_merkle::{Entry, Span, Tree};
    ///
    /// let entries = (0..1000).map(|i| Entry { position: i << 118, digest: i });
    /// let tree = Tree::from_entries(Span::ALL, Tree::depth_for(1000), entries)?;
    /// assert_eq!((tree.len(), tree.depth()), (1000, 5));
    /// # Ok::<(), dynkv_merkle::OutsideSpan>(())
    /// ```
    pub fn from_entries(
        span: Span,
        depth: u8,
        entries: impl IntoIterator<Item = Entry>,
    ) -> Result<Self, OutsideSpan> {
        let mut tree = Self::with_depth(span, depth);
        for entry in entries {
            let leaf = tree.leaf_of(entry.position)?;
            tree.sums[leaf] = tree.sums[leaf].wrapping_add(hash::of_entry(entry));
            tree.len += 1;
        }
        tree.sum_up();
        Ok(tree)
    }

    /// A tree with these `2^depth` leaves.
    pub(crate) fn from_leaves(
        span: Span,
        depth: u8,
        len: u64,
        leaves: impl ExactSizeIterator<Item = u128>,
    ) -> Self {
        let mut tree = Self { len, ..Self::with_depth(span, depth) };
        debug_assert_eq!(leaves.len(), 1 << tree.depth);
        for (sum, leaf) in tree.sums.iter_mut().zip(leaves) {
            *sum = leaf;
        }
        tree.sum_up();
        tree
    }

    /// Computes the sums above the leaves.
    fn sum_up(&mut self) {
        let mut at = 0;
        for (below, level) in levels(self.depth).zip(levels(self.depth).skip(1)) {
            let (done, above) = self.sums[at..].split_at_mut(1 << below);
            for (sum, children) in above.iter_mut().zip(done.chunks(1 << (below - level))) {
                *sum = total(children);
            }
            at += 1 << below;
        }
    }

    /// The least depth with at most [`Tree::LEAF_ENTRIES_MAX`] entries per leaf on average.
    #[must_use]
    pub fn depth_for(entries: usize) -> u8 {
        Self::least_depth(entries as u64)
    }

    fn least_depth(entries: u64) -> u8 {
        (0..Self::DEPTH_MAX)
            .find(|depth| entries <= Self::LEAF_ENTRIES_MAX << depth)
            .unwrap_or(Self::DEPTH_MAX)
    }

    /// Changes the digest at `position` from `old` to `new`. `None` means that there is no entry.
    ///
    /// It takes one or two hashes, and one addition for each stored level, at most 7.
    ///
    /// `old` must be the digest that the last update of the position set. Otherwise the tree no
    /// longer matches the store, which [`Tree::verify`] and [`Rebuild`](crate::Rebuild) detect.
    ///
    /// # Errors
    ///
    /// When the position is not in the span. Nothing has changed then.
    pub fn update(
        &mut self,
        position: u128,
        old: Option<u128>,
        new: Option<u128>,
    ) -> Result<(), OutsideSpan> {
        let mut index = self.leaf_of(position)?;
        if old == new {
            return Ok(());
        }
        let sum = |digest: Option<u128>| {
            digest.map_or(0, |digest| hash::of_entry(Entry { position, digest }))
        };
        let change = sum(new).wrapping_sub(sum(old));
        match (old, new) {
            (None, Some(_)) => self.len = self.len.saturating_add(1),
            (Some(_), None) => self.len = self.len.saturating_sub(1),
            _ => {}
        }
        let (mut at, mut below) = (0, self.depth);
        for level in levels(self.depth) {
            index >>= below - level;
            self.sums[at + index] = self.sums[at + index].wrapping_add(change);
            at += 1 << level;
            below = level;
        }
        Ok(())
    }

    /// The span that the tree covers.
    #[must_use]
    pub fn span(&self) -> Span {
        self.span
    }

    /// The depth: there are `2^depth` leaves.
    #[must_use]
    pub fn depth(&self) -> u8 {
        self.depth
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The sum over all entries; 0 if there are none.
    #[must_use]
    pub fn root(&self) -> u128 {
        self.sums.last().copied().unwrap_or(0)
    }

    /// The sum of a node: of the `index`-th of `2^depth` equal parts of the span. The root is node
    /// 0 at depth 0, the leaves are at [`Tree::depth`]. `None` if the node does not exist.
    #[must_use]
    pub fn node(&self, depth: u8, index: u32) -> Option<u128> {
        if depth > self.depth || u64::from(index) >= 1 << depth {
            return None;
        }
        // The nearest stored level at or below `depth`, and its start.
        let (mut at, mut stored) = (0, self.depth);
        for level in levels(self.depth).skip(1).take_while(|level| *level >= depth) {
            at += 1 << stored;
            stored = level;
        }
        let below = stored - depth;
        let first = at + ((index as usize) << below);
        Some(total(&self.sums[first..first + (1 << below)]))
    }

    /// The positions of node `index` at `depth`; `None` if the node does not exist.
    #[must_use]
    pub fn range(&self, depth: u8, index: u32) -> Option<RangeInclusive<u128>> {
        if depth > self.depth || u64::from(index) >= 1 << depth {
            return None;
        }
        let (first, last) = self.span.node(depth, index);
        Some(first..=last)
    }

    /// Whether the sum of a node matches the store. `entries` are all entries of the store at the
    /// positions of node `index` at `depth`.
    ///
    /// To check a tree little by little, verify one or a few leaves at a time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// use dynkv_merkle::{Entries, Entry, Span, Tree};
    ///
    /// let mut store = BTreeMap::from([(3, 30), (5, 50)]);
    /// let entries = store.iter().map(|(&position, &digest)| Entry { position, digest });
    /// let tree = Tree::from_entries(Span::ALL, 4, entries)?;
    ///
    /// store.insert(5, 51); // the tree was not updated
    /// let drifted: Vec<u32> = (0..1 << tree.depth())
    ///     .filter(|leaf| {
    ///         let range = tree.range(tree.depth(), *leaf).unwrap();
    ///         let mut found = Vec::new();
    ///         store.entries(*range.start(), *range.end(), 1000, &mut found).unwrap();
    ///         !tree.verify(tree.depth(), *leaf, found)
    ///     })
    ///     .collect();
    /// assert_eq!(drifted, [0]);
    /// # Ok::<(), dynkv_merkle::OutsideSpan>(())
    /// ```
    #[must_use]
    pub fn verify(&self, depth: u8, index: u32, entries: impl IntoIterator<Item = Entry>) -> bool {
        let (Some(sum), Some(range)) = (self.node(depth, index), self.range(depth, index)) else {
            return false;
        };
        let mut store_sum = 0u128;
        for entry in entries {
            if !range.contains(&entry.position) {
                return false;
            }
            store_sum = store_sum.wrapping_add(hash::of_entry(entry));
        }
        store_sum == sum
    }

    /// The depth for a [rebuild](crate::Rebuild), if the number of entries no longer suits the
    /// tree: there are more than [`Tree::LEAF_ENTRIES_MAX`] in a leaf on average, or less than a
    /// quarter of that. A tree just rebuilt with this depth is far from both thresholds.
    #[must_use]
    pub fn resize(&self) -> Option<u8> {
        let wanted = if self.len > Self::LEAF_ENTRIES_MAX << self.depth {
            Self::least_depth(self.len)
        } else if self.len < (Self::LEAF_ENTRIES_MAX / 4) << self.depth {
            // With leaves half full, so that a few more entries do not make the tree grow again.
            Self::least_depth(self.len.saturating_mul(2))
        } else {
            self.depth
        };
        (wanted != self.depth).then_some(wanted)
    }

    /// The tree's memory on the heap, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.sums)
    }

    pub(crate) fn leaves(&self) -> &[u128] {
        &self.sums[..1 << self.depth]
    }

    fn leaf_of(&self, position: u128) -> Result<usize, OutsideSpan> {
        if self.span.contains(position) {
            Ok(self.span.part_of(position, self.depth))
        } else {
            Err(OutsideSpan { position, span: self.span })
        }
    }
}

/// The depths of the stored levels, from the leaves to the root.
fn levels(depth: u8) -> impl Iterator<Item = u8> {
    iter::successors(Some(depth), |level| (*level > 0).then(|| level.saturating_sub(STORED_EVERY)))
}

fn total(sums: &[u128]) -> u128 {
    sums.iter().fold(0, |total, sum| total.wrapping_add(*sum))
}
