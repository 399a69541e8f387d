//! The local store, from [`dynkv_store`].

pub use dynkv_store::{
    Apply, Committed, DiskProblem, Done, Durability, FjallOptions, FjallStorage, Frozen,
    JournalStats, MemoryStorage, Overlay, Purpose, ReadFor, Space, Storage, StorageError,
    StorageStats, Transaction, View, Visit, write_durably,
};
pub(crate) use dynkv_store::{Filler, Remains, explain, read_apart};

/// Prefix of the keys in [`Space::Meta`] whose values are configurations. The partition follows, as
/// a `u16` in big-endian order.
pub const CONFIGURATIONS: &[u8] = b"configurations/";
