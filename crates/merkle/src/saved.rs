//! The format of a saved tree.
//!
//! ```text
//! 0        1      2       3          4            8         16                      length - 16
//! +--------+------+-------+----------+------------+---------+-----------------------+----------+
//! | format | bits | depth | 0        | index      | entries | leaves, 16 bytes each | xxh3-128 |
//! +--------+------+-------+----------+------------+---------+-----------------------+----------+
//!   1        of the span               of the span                                    of the rest
//! ```
//!
//! All numbers are big-endian. The levels above the leaves are computed when the tree is loaded.

use alloc::vec::Vec;
use core::{error, fmt};

use xxhash_rust::xxh3::xxh3_128;

use crate::{Span, Tree};

const FORMAT: u8 = 1;
const HEADER: usize = 16;
const SUM: usize = 16;

/// Why bytes are not a saved [`Tree`]. In every case, [rebuild](crate::Rebuild) the tree from its
/// store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LoadError {
    /// The format is unknown.
    Format {
        /// The format's number.
        found: u8,
    },
    /// The length is wrong.
    Length {
        /// The number of bytes.
        len: usize,
    },
    /// The checksum or the header is wrong.
    Damaged,
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Format { found } => {
                write!(f, "the saved tree has format {found}, this version reads format {FORMAT}")
            }
            Self::Length { len } => write!(f, "a saved tree of {len} bytes is cut or too long"),
            Self::Damaged => f.write_str("the saved tree is damaged"),
        }?;
        f.write_str("; rebuild the tree from its store")
    }
}

impl error::Error for LoadError {}

impl Tree {
    /// The tree in its saved form: 32 bytes, and 16 for each leaf.
    ///
    /// # Examples
    ///
    /// ```
    /// use dynkv_merkle::{Span, Tree};
    ///
    /// let mut tree = Tree::new(Span::ALL);
    /// tree.update(7, None, Some(70))?;
    /// let saved = tree.to_bytes();
    /// assert_eq!(Tree::from_bytes(&saved)?, tree);
    /// assert!(Tree::from_bytes(&saved[1..]).is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER + SUM * self.leaves().len() + SUM);
        bytes.extend([FORMAT, self.span().bits(), self.depth(), 0]);
        bytes.extend(self.span().index().to_be_bytes());
        bytes.extend(self.len().to_be_bytes());
        for leaf in self.leaves() {
            bytes.extend(leaf.to_be_bytes());
        }
        bytes.extend(xxh3_128(&bytes).to_be_bytes());
        bytes
    }

    /// Loads a saved tree. It takes about 3 % more memory than its bytes.
    ///
    /// # Errors
    ///
    /// When the bytes are not a saved tree or are damaged.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, LoadError> {
        let cut = LoadError::Length { len: bytes.len() };
        match bytes.first() {
            None => return Err(cut),
            Some(&FORMAT) => {}
            Some(&found) => return Err(LoadError::Format { found }),
        }
        let (rest, checksum) = bytes.split_last_chunk::<SUM>().ok_or(cut)?;
        let (head, leaves) = rest.split_first_chunk::<HEADER>().ok_or(cut)?;
        if xxh3_128(rest) != u128::from_be_bytes(*checksum) {
            return Err(LoadError::Damaged);
        }
        let [_, bits, depth, zero, i0, i1, i2, i3, len @ ..] = *head;
        let span =
            Span::new(bits, u32::from_be_bytes([i0, i1, i2, i3])).ok_or(LoadError::Damaged)?;
        if depth > Self::DEPTH_MAX || zero != 0 {
            return Err(LoadError::Damaged);
        }
        if leaves.len() != SUM << depth {
            return Err(cut);
        }
        let number =
            |leaf: &[u8; SUM]| leaf.iter().fold(0, |sum, byte| sum << 8 | u128::from(*byte));
        let leaves = leaves.as_chunks().0.iter().map(number);
        Ok(Self::from_leaves(span, depth, u64::from_be_bytes(len), leaves))
    }
}
