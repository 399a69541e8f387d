//! The Merkle trees over the digest index, one for each partition of this node.
//!
//! # Invariants
//!
//! *The index matches the records.* Both are written in one atomic batch, and only by
//! [`Records`](super::records::Records).
//!
//! *A tree matches the index after all transactions that have run.* Each change updates the tree
//! within its transaction, on the storage thread. So the tree gets all changes in the order of the
//! transactions. The change returns a `TreeChange`, whose method `committed` must be
//! called after the commit. If it is dropped instead, the change may be on disk or not,
//! so the tree is dropped and built again. The tree cannot be updated after the commit:
//! acknowledgements from memory overtake those from disk, so a second change of a key could arrive
//! before the first.
//!
//! *A tree being built matches the same transactions.* A scan returns committed entries, and
//! perhaps some that are just being committed. So changes in progress are kept apart, and replace
//! the entries of each page ([`build`]). They are kept until they are committed and no page is
//! being read.
//!
//! *A saved tree exists only while its partition's index is unchanged.* The first change of the
//! partition deletes the saved tree in the same batch. So a crash at any time leaves either a
//! correct tree or none, without any marker that a start or a stop would have to maintain.
//!
//! No lock is held during calls of the store, because a store may run transactions under a lock of
//! its own.

mod book;
pub mod build;
pub mod index;
mod saved;
mod store;
#[cfg(test)]
mod tests;

pub use self::store::{OfPartition, SAVED};
pub(crate) use self::store::{TreeChange, Trees};
