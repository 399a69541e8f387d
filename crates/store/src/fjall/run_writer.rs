//! Writes sorted entries to new tables, with the settings that the engine uses in its own merges.

use std::{collections::BTreeMap, path::PathBuf};

use lsm_tree::{
    AbstractTree, AnyTree, InternalValue, Table,
    config::FilterPolicyEntry,
    table::{Writer, filter::BloomConstructionPolicy},
};

use crate::fjall::{
    pointer::{self, Blobs},
    recover::Recover,
};

/// More than a table needs for an entry, besides its key and value.
const ENTRY_BYTES: usize = 16;

pub(super) struct RunWriter<'a> {
    tree: &'a AnyTree,
    level: usize,
    table_bytes: u64,
    open: Option<OpenTable>,
    tables: Vec<Table>,
}

struct OpenTable {
    writer: Writer,
    path: PathBuf,
    bytes: u64,
    blobs: BTreeMap<u64, Blobs>,
}

/// About the size of an entry in a table.
pub(super) fn entry_bytes(entry: &InternalValue) -> usize {
    entry.key.user_key.len() + entry.value.len() + ENTRY_BYTES
}

impl<'a> RunWriter<'a> {
    /// Writes tables of about `table_bytes` for this level.
    pub(super) fn new(tree: &'a AnyTree, level: usize, table_bytes: u64) -> RunWriter<'a> {
        RunWriter { tree, level, table_bytes, open: None, tables: Vec::new() }
    }

    /// Adds an entry. Its key must be greater than all earlier ones.
    pub(super) fn write(&mut self, entry: InternalValue) -> lsm_tree::Result<()> {
        let table = match &mut self.open {
            Some(table) => table,
            None => self.open.insert(begin_table(self.tree, self.level)?),
        };
        table.bytes += entry_bytes(&entry) as u64;
        pointer::count(&mut table.blobs, &entry)?;
        table.writer.write(entry)?;
        if table.bytes >= self.table_bytes {
            self.end_table()?;
        }
        Ok(())
    }

    /// Syncs the open table, if there is one. The next entry begins another.
    pub(super) fn end_table(&mut self) -> lsm_tree::Result<()> {
        let Some(OpenTable { mut writer, path, blobs, .. }) = self.open.take() else {
            return Ok(());
        };
        for (file, blobs) in blobs {
            writer.link_blob_file(file, blobs.count, blobs.bytes, blobs.on_disk_bytes);
        }
        let (_, checksum) = writer.finish()?.expect("an open table has an entry");
        let config = self.tree.tree_config();
        self.tables.push(Table::recover.call_with((
            path,
            checksum,
            0,
            self.tree.id(),
            config.cache.clone(),
            config.descriptor_table.clone(),
            last(&config.filter_block_pinning_policy),
            last(&config.index_block_pinning_policy),
        ))?);
        Ok(())
    }

    pub(super) fn finish(mut self) -> lsm_tree::Result<Vec<Table>> {
        self.end_table()?;
        Ok(self.tables)
    }
}

fn begin_table(tree: &AnyTree, level: usize) -> lsm_tree::Result<OpenTable> {
    let config = tree.tree_config();
    let id = tree.get_next_table_id();
    let path = config.path.join(format!("tables/{id}"));
    let filter = match last(&config.filter_policy) {
        FilterPolicyEntry::Bloom(policy) => policy,
        FilterPolicyEntry::None => BloomConstructionPolicy::BitsPerKey(0.0),
    };
    let writer = Writer::new(path.clone(), id, level as u8)?
        .use_partitioned_index()
        .use_partitioned_filter()
        .use_data_block_restart_interval(last(&config.data_block_restart_interval_policy))
        .use_index_block_restart_interval(last(&config.index_block_restart_interval_policy))
        .use_data_block_compression(last(&config.data_block_compression_policy))
        .use_index_block_compression(last(&config.index_block_compression_policy))
        .use_data_block_size(last(&config.data_block_size_policy))
        .use_data_block_hash_ratio(last(&config.data_block_hash_ratio_policy))
        .use_bloom_policy(filter);
    Ok(OpenTable { writer, path, bytes: 0, blobs: BTreeMap::new() })
}

/// The setting for the last level.
fn last<T: Copy>(policy: &[T]) -> T {
    *policy.last().expect("the engine refuses an empty policy")
}
