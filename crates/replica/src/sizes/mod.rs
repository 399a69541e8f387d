//! The keys, bytes and tombstones of each bucket in each partition of this node.
//!
//! # Invariants
//!
//! *The counts of a partition match its records after all transactions that have run.* Each change
//! adds its difference within its transaction. If a change fails, or replaces a record that cannot
//! be read, the counts of the partition are dropped, and it is counted again.
//!
//! *A partition being counted matches the same transactions, up to the next key to read.* Changes
//! of earlier keys add their difference. Changes of later keys are noted while a page is read, and
//! replace what the scan has found, because it may have seen them or not. A page is read only after
//! the changes from before the notes have ended.
//!
//! *Saved counts are used only by the very next run, and only if no record has changed since.* A
//! run of an earlier release in between may have changed records without deleting them.

mod book;
mod count;
#[cfg(test)]
mod tests;
mod weight;

pub(crate) use self::{book::Sizes, weight::OverQuota};
pub use self::{
    book::{Page, SAVED_SIZES},
    weight::Weight,
};
