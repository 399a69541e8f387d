//! Copies of a node's store, taken while it serves.
//!
//! A snapshot is the content of the store at one moment, in one file. `docs/internals/storage.md`
//! describes the file, and `docs/internals/protocols/snapshots.md` why a restored snapshot loses
//! nothing and brings nothing back.

mod fetch;
mod service;

pub(crate) use self::service::SnapshotService;
