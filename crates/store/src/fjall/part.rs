//! One part of a merge: a few tables of two adjacent levels, and the tables that replace them.
//!
//! Invariant: an entry leaves the upper level only together with all older entries of its key in
//! both levels. So the newer entry of a key stays in the higher level, and a marker that reaches
//! the last level hides nothing any more.

use std::collections::{BTreeMap, BTreeSet};

use lsm_tree::{AbstractTree, AnyTree, InternalValue, SeqNo, Table, UserKey, ValueType};

use crate::fjall::{
    draft::{Replacement, delete_when_unused},
    merges::LAST,
    new_files::NewFiles,
    pointer::{self, Blobs, Pointer},
    run_writer::{RunWriter, entry_bytes},
};

type Entries<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

pub(super) struct Part {
    /// The lower level.
    level: usize,
    /// The first tables of the oldest runs of the upper level, newest run first.
    upper: Vec<Vec<Table>>,
    /// Neighbouring tables of the lower level.
    lower: Vec<Table>,
    /// The entries of `upper` up to this key sink. With `None`, all stay in their level.
    end: Option<UserKey>,
}

fn min(table: &Table) -> &UserKey {
    table.metadata.key_range.min()
}

fn max(table: &Table) -> &UserKey {
    table.metadata.key_range.max()
}

impl Part {
    /// The parts with which a merge of these runs into `lower` can begin, from the smallest on.
    pub(super) fn growing<'a>(
        level: usize,
        upper: &'a [Vec<Table>],
        lower: &'a [Table],
    ) -> impl Iterator<Item = Part> + 'a {
        let tables = || upper.iter().flatten();
        let first = tables().map(min).min();
        let last = tables().map(max).max();
        let lower = &lower[lower.partition_point(|table| Some(max(table)) < first)..];
        let ends = tables().chain(lower).map(max).filter(|end| Some(*end) <= last);
        BTreeSet::from_iter(ends).into_iter().map(move |end| {
            let up_to_end =
                |run: &[Table]| run[..run.partition_point(|it| min(it) <= end)].to_vec();
            let upper = upper.iter().map(|run| up_to_end(run)).collect();
            Part { level, upper, lower: up_to_end(lower), end: Some(end.clone()) }
        })
    }

    /// The part that only writes these tables of a level again.
    pub(super) fn renewing(level: usize, tables: Vec<Table>) -> Part {
        Part { level, upper: Vec::new(), lower: tables, end: None }
    }

    /// The part that cuts the largest table of this one into smaller tables.
    pub(super) fn cutting_largest(&self) -> Part {
        let largest = self.tables().max_by_key(|it| it.metadata.file_size);
        let largest = largest.expect("a part has a table");
        if self.lower.iter().any(|table| table.id() == largest.id()) {
            return Part::renewing(self.level, vec![largest.clone()]);
        }
        let upper = vec![vec![largest.clone()]];
        Part { level: self.level, upper, lower: Vec::new(), end: None }
    }

    fn tables(&self) -> impl Iterator<Item = &Table> {
        self.upper.iter().flatten().chain(&self.lower)
    }

    /// The size of its tables.
    pub(super) fn bytes(&self) -> u64 {
        self.tables().map(|table| table.metadata.file_size).sum()
    }

    /// Writes the new tables, in files of about `file_bytes`. The live values of the blob files
    /// `emptied` go to new blob files.
    pub(super) fn write(
        &self,
        tree: &AnyTree,
        emptied: &BTreeSet<u64>,
        file_bytes: u64,
        files: &mut NewFiles,
    ) -> lsm_tree::Result<Replacement> {
        let lower = self.lower.iter().map(Table::id).collect();
        let mut result = Replacement { level: self.level, lower, ..Replacement::default() };
        let moved = self.move_values(tree, emptied, file_bytes, files, &mut result)?;
        let sinks = |entry: &InternalValue| Some(&entry.key.user_key) <= self.end.as_ref();
        let mut runs = vec![scan(&moved)];
        for run in &self.upper {
            runs.push(Box::new(
                scan(run).take_while(|entry| entry.as_ref().ok().is_none_or(sinks)),
            ));
        }
        runs.push(scan(&self.lower));

        let mut stale = BTreeMap::new();
        let mut merged = RunWriter::new(tree, self.level, file_bytes);
        // The engine may put a flushed table between two tables, unless an upper one is in its way.
        let mut cuts = self.lower.iter().map(max).filter(|_| self.upper.is_empty()).peekable();
        newest_entries(runs, &mut stale, |entry| {
            while cuts.next_if(|cut| **cut < entry.key.user_key).is_some() {
                merged.end_table()?;
            }
            if entry.is_tombstone() && self.level == LAST {
                return Ok(());
            }
            files.grow(entry_bytes(&entry))?;
            merged.write(entry)
        })?;
        result.merged = merged.finish()?;

        for table in self.upper.iter().flatten() {
            let mut rest = RunWriter::new(tree, self.level - 1, file_bytes);
            if Some(max(table)) > self.end.as_ref() {
                let entries = table.scan()?.skip_while(|entry| entry.as_ref().is_ok_and(sinks));
                newest_entries(vec![Box::new(entries)], &mut stale, |entry| {
                    files.grow(entry_bytes(&entry))?;
                    rest.write(entry)
                })?;
            }
            result.upper.insert(table.id(), rest.finish()?);
        }
        result.stale.extend(stale.into_iter().map(|(file, blobs)| (file, blobs.into())));
        Ok(result)
    }

    /// Copies values from the blob files `emptied` to new ones, which it adds to `result`. Returns
    /// a temporary run with the entries that take the place of the old pointers.
    fn move_values(
        &self,
        tree: &AnyTree,
        emptied: &BTreeSet<u64>,
        file_bytes: u64,
        files: &mut NewFiles,
        result: &mut Replacement,
    ) -> lsm_tree::Result<Vec<Table>> {
        let mut run = Vec::new();
        if emptied.is_empty() {
            return Ok(run);
        }
        debug_assert_eq!(self.level, LAST, "only there can an entry be dropped");
        let moved = |entry: lsm_tree::Result<InternalValue>| {
            let entry = entry?;
            let moves = Pointer::of(&entry)?.is_some_and(|it| emptied.contains(&it.file));
            // A damaged value stays where it is, until a read finds and heals it.
            let Some(copy) = moves.then(|| with_value(tree, entry).ok()).flatten() else {
                return Ok(None);
            };
            files.grow(entry_bytes(&copy))?;
            Ok(Some(copy))
        };
        let mut entries = scan(&self.lower).map(moved).filter_map(Result::transpose).peekable();
        while entries.peek().is_some() {
            let mut bytes = 0;
            let of_one_file = std::iter::from_fn(|| {
                let entry = entries.next_if(|_| bytes < file_bytes)?;
                bytes += entry.as_ref().map_or(0, entry_bytes) as u64;
                Some(entry)
            });
            let (tables, blob_files) = tree.flush_to_tables(of_one_file)?.unwrap_or_default();
            tables.iter().for_each(delete_when_unused);
            run.extend(tables);
            result.new_blob_files.extend(blob_files.into_iter().flatten());
        }
        Ok(run)
    }
}

/// The entry with its value in place of the pointer, or a marker if a later write has replaced it.
/// That write must be synced before the entry is dropped.
fn with_value(tree: &AnyTree, mut entry: InternalValue) -> lsm_tree::Result<InternalValue> {
    let key = &entry.key.user_key;
    // The value first: if the entry is the newest one afterwards, then it was so before.
    let value = tree.get(key, SeqNo::MAX)?;
    let newest = tree.get_internal_entry(key, SeqNo::MAX)?;
    if let Some(value) = value
        && newest.is_some_and(|newest| newest.key.seqno <= entry.key.seqno)
    {
        entry.key.value_type = ValueType::Value;
        entry.value = value;
        return Ok(entry);
    }
    Ok(InternalValue::new_tombstone(entry.key.user_key, entry.key.seqno))
}

fn scan(run: &[Table]) -> Entries<'_> {
    Box::new(run.iter().flat_map(|table| -> Entries<'_> {
        match table.scan() {
            Ok(entries) => Box::new(entries),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }))
}

/// Calls `keep` with the newest entry of each key, in order, and counts all others as stale. Of two
/// entries with one sequence number, that of the earlier run is kept.
///
/// A snapshot that needs an older entry also reads the older version of the tree.
fn newest_entries(
    runs: Vec<Entries<'_>>,
    stale: &mut BTreeMap<u64, Blobs>,
    mut keep: impl FnMut(InternalValue) -> lsm_tree::Result<()>,
) -> lsm_tree::Result<()> {
    let mut heads = Vec::new();
    for mut run in runs {
        heads.extend(run.next().transpose()?.map(|head| (head, run)));
    }
    let mut kept: Option<UserKey> = None;
    // Entries sort by their keys, and then from the newest to the oldest.
    while let Some(first) = (0..heads.len()).min_by_key(|index| &heads[*index].0.key) {
        let entry = match heads[first].1.next().transpose()? {
            Some(next) => std::mem::replace(&mut heads[first].0, next),
            None => heads.remove(first).0,
        };
        if kept.as_ref() == Some(&entry.key.user_key) {
            pointer::count(stale, &entry)?;
        } else {
            kept = Some(entry.key.user_key.clone());
            keep(entry)?;
        }
    }
    Ok(())
}
