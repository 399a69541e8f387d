//! The settings of the engine.

use dynkv_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::Space;

/// The settings of the engine.
#[derive(Clone, Debug)]
pub struct FjallOptions {
    /// Memory for cached blocks, in bytes.
    pub cache_bytes: u64,
    /// Memory for the writes of one key space until they are written to a file, in bytes.
    pub memtable_bytes: u64,
    /// Limit for the journals, in bytes. Bounds the time to open the store after a crash.
    pub journal_bytes_max: u64,
}

impl Default for FjallOptions {
    fn default() -> FjallOptions {
        let mib = 1024 * 1024;
        FjallOptions {
            cache_bytes: 64 * mib,
            memtable_bytes: 32 * mib,
            journal_bytes_max: 128 * mib,
        }
    }
}

impl FjallOptions {
    /// The defaults, but with a memtable size that differs between nodes: 75 to 125 % of
    /// `memtable_bytes`.
    ///
    /// After the engine has written a memtable to a file, it blocks all reads until the file is
    /// registered. This takes four syncs (15 to 100 ms were seen). Replicas of the same keys fill
    /// their memtables equally fast. With equal sizes, all replicas would block at the same moment.
    pub fn of_node(node: &NodeId, memtable_bytes: u64) -> FjallOptions {
        let half = u128::from(memtable_bytes / 2);
        let part = ((half * u128::from(xxh3_64(node.as_str().as_bytes()))) >> 64) as u64;
        FjallOptions { memtable_bytes: memtable_bytes * 3 / 4 + part, ..FjallOptions::default() }
    }

    pub(super) fn memtable_bytes_of(&self, space: Space) -> u64 {
        match space {
            Space::Records => self.memtable_bytes,
            Space::Hints | Space::Digests => self.memtable_bytes / 4,
            Space::Meta => 1024 * 1024,
        }
    }

    /// The same options with another size of the cache.
    #[must_use]
    pub fn with_cache(self, cache_bytes: u64) -> FjallOptions {
        FjallOptions { cache_bytes, ..self }
    }
}
