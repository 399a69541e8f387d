//! How the engine lays out a new store. An existing store keeps its layout.

use std::sync::Arc;

use fjall::{
    CompressionType, KeyspaceCreateOptions, KvSeparationOptions,
    compaction::Leveled,
    config::{CompressionPolicy, PartitioningPolicy},
};

use crate::{Space, fjall::options::FjallOptions};

/// The key spaces that grow with the data. [`merges`](super::merges) compacts them.
pub(super) const LARGE: [Space; 2] = [Space::Records, Space::Digests];

/// Records of this size go to blob files, so that merges move only their keys.
pub(super) const BLOB_BYTES_MIN: u32 = 512;

/// `has_blobs`: whether the store has this layout. A half-created store may have the plain one.
pub(super) fn of(space: Space, options: &FjallOptions, has_blobs: bool) -> KeyspaceCreateOptions {
    let plain =
        KeyspaceCreateOptions::default().max_memtable_size(options.memtable_bytes_of(space));
    if !has_blobs || !LARGE.contains(&space) {
        return plain;
    }
    // The engine would rewrite all stale files at once, whatever memory and disk that takes.
    let blobs = KvSeparationOptions::default()
        .separation_threshold(BLOB_BYTES_MIN)
        .compression(CompressionType::None)
        .age_cutoff(0.0);
    // These limits are never reached, so the engine's worker is free for flushes.
    let never = Leveled::default().with_l0_threshold(u8::MAX).with_table_target_size(1 << 50);
    // Parts of filters and indexes go through the cache, so memory does not grow with the keys.
    let in_parts = || PartitioningPolicy::new([false, true]);
    plain
        .with_kv_separation((space == Space::Records).then_some(blobs))
        .compaction_strategy(Arc::new(never))
        .data_block_compression_policy(CompressionPolicy::disabled())
        .filter_block_partitioning_policy(in_parts())
        .index_block_partitioning_policy(in_parts())
}
