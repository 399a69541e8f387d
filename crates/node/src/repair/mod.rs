//! Makes the replicas of a key equal again.
//!
//! `hints` delivers writes to home replicas that were out of reach. `anti_entropy` compares
//! replicas by the Merkle trees that `trees` builds, and `heal` replaces damaged records.
//!
//! Each part uses only parts in lower rows.
//!
//! ```text
//! heal hints trees
//! anti_entropy
//! ```

pub(crate) mod anti_entropy;
pub(crate) mod heal;
pub(crate) mod hints;
pub(crate) mod trees;
