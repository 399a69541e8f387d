//! Replaces some tables of a key space by others, in one atomic step.
//!
//! The engine has no call for this, and other crates cannot implement its compaction strategies.
//! But a tree can take over the *version* of another tree, which is its list of files. So a
//! temporary tree, the draft, gets handles of all files at their new places. It writes only
//! manifests, in a folder of its own that no start reads.
//!
//! Invariant: the key space takes the draft only if its files and its sealed memtables are still
//! those from which the draft was made. The old tables are deleted only after the key space's own
//! manifest has ceased to name them, and its former manifest stays until then, too.

use std::{
    collections::BTreeMap,
    fs, io,
    ops::ControlFlow::{self, Break, Continue},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use lsm_tree::{
    AbstractTree, AnyTree, BlobFile, Config, SequenceNumberCounter, Table, TableId,
    blob_tree::FragmentationMap, compaction::MoveDown,
};

use crate::{
    Space,
    fjall::{engine::name_of, merges::Levels},
};

/// How long an attempt waits for the flushes of the key space.
const FLUSH_WAIT: Duration = Duration::from_secs(1);

/// Flushes can overtake every draft of a busy store. So writes are held back during one in so many.
const HOLD_PERIOD: u32 = 4;

/// The runs of each level, newest first. A run is a sorted list of tables that do not overlap.
type Runs = Vec<Vec<Vec<Table>>>;

/// The outcome of a merge into `level`.
#[derive(Default)]
pub(super) struct Replacement {
    pub(super) level: usize,
    /// The merged tables of the level above, each with the tables that hold its unmerged rest.
    pub(super) upper: BTreeMap<TableId, Vec<Table>>,
    /// The merged tables of `level`, and the tables that it gets instead.
    pub(super) lower: Vec<TableId>,
    pub(super) merged: Vec<Table>,
    pub(super) new_blob_files: Vec<BlobFile>,
    /// The values in blob files to which no table points any more.
    pub(super) stale: FragmentationMap,
}

impl Replacement {
    /// The runs afterwards, and the replaced tables. `None` if the engine has moved a flushed table
    /// meanwhile, so that the replacement no longer fits.
    fn apply(&self, mut runs: Runs) -> Option<(Runs, Vec<Table>)> {
        let mut replaced = Vec::new();
        for run in &mut runs[self.level - 1] {
            for table in std::mem::take(run) {
                if let Some(rest) = self.upper.get(&table.id()) {
                    run.extend(rest.iter().cloned());
                    replaced.push(table);
                } else {
                    run.push(table);
                }
            }
        }
        let mut run = runs[self.level].concat();
        replaced.extend(run.extract_if(.., |table| self.lower.contains(&table.id())));
        run.extend(self.merged.iter().cloned());
        run.sort_by(|a, b| a.metadata.key_range.min().cmp(b.metadata.key_range.min()));
        let is_run =
            run.is_sorted_by(|a, b| a.metadata.key_range.max() < b.metadata.key_range.min());
        runs[self.level] = vec![run];
        let has_all = replaced.len() == self.upper.len() + self.lower.len();
        (is_run && has_all).then_some((runs, replaced))
    }
}

/// The runs of a tree.
pub(super) fn runs_of(tree: &AnyTree) -> Runs {
    let version = tree.current_version();
    version.iter_levels().map(|level| level.iter().map(|run| run.to_vec()).collect()).collect()
}

impl Levels {
    /// Carries out the replacement, and returns the replaced tables. `None` if it no longer fits,
    /// or if the store ends. The caller must hold the locks of both levels.
    pub(super) fn replace(
        &self,
        space: Space,
        replacement: &Replacement,
    ) -> fjall::Result<Option<Vec<Table>>> {
        let tree = &self.engine.keyspace(space).tree;
        // The lock of a level makes the name unique.
        let folder = self.directory.join(format!("draft-{}-{}", name_of(space), replacement.level));
        let remove_folder = || match fs::remove_dir_all(&folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        remove_folder()?;
        // A snapshot picks its version by the sequence number, so both trees draw from one counter.
        let seqno = self.engine.database.supervisor.seqno.clone();
        let draft = Config::new(&folder, seqno, SequenceNumberCounter::default())
            .with_kv_separation(tree.tree_config().kv_separation_opts.clone())
            .open()?;
        let attempt = || -> lsm_tree::Result<ControlFlow<Option<Vec<Table>>>> {
            self.wait_for_flushes(&[space], FLUSH_WAIT);
            let latest = tree.get_version_history_lock().latest_version();
            draft.get_version_history_lock().append_version(latest);
            let base = draft.current_version().id();
            let fitting = replacement.apply(runs_of(&draft)).filter(|_| !self.has_ended());
            let Some((runs, old)) = fitting else { return Ok(Break(None)) };
            rebuild(&draft, &runs, replacement)?;
            Ok(if take_over(tree, &draft, base) { Break(Some(old)) } else { Continue(()) })
        };
        // The engine takes each version for stored, and deletes the manifests before it unless a
        // snapshot needs them.
        let database = &self.engine.database;
        let keeps_manifest = database.snapshot();
        let mut attempts = 0;
        let replaced = loop {
            attempts += 1;
            // While the engine's worker compacts, no flush would end.
            let holds = attempts % HOLD_PERIOD == 0 && database.active_compactions() == 0;
            let outcome = if holds { self.health.holding_writes(attempt) } else { attempt() };
            if let Break(replaced) = outcome? {
                break replaced;
            }
        };
        if let Some(old) = &replaced {
            // This adds nothing, but writes the manifest.
            if let Err(error) = tree.register_tables(&[], None, None, &[], 0) {
                // The next start may need the former manifest.
                std::mem::forget(keeps_manifest);
                return Err(error.into());
            }
            old.iter().for_each(delete_when_unused);
        }
        remove_folder()?;
        Ok(replaced)
    }
}

/// Has the engine delete the file when no version and no read uses the table any more.
pub(super) fn delete_when_unused(table: &Table) {
    table.is_deleted.store(true, Ordering::Release);
}

/// Gives the draft these runs. It keeps its blob files, and gets those of the replacement.
fn rebuild(draft: &AnyTree, runs: &Runs, replacement: &Replacement) -> lsm_tree::Result<()> {
    let before = draft.current_version();
    draft.clear()?;
    // Tables enter a tree only at its top, so the oldest come first.
    for (level, runs) in runs.iter().enumerate().rev() {
        for run in runs.iter().rev().filter(|run| !run.is_empty()) {
            draft.register_tables(run, None, None, &[], 0)?;
            if level > 0 {
                draft.compact(Arc::new(MoveDown(0, level as u8)), 0)?;
            }
        }
    }
    let mut blob_files = replacement.new_blob_files.clone();
    blob_files.extend(before.blob_files.iter().cloned());
    let mut stale = before.gc_stats().clone();
    replacement.stale.clone().merge_into(&mut stale);
    draft.register_tables(&[], Some(&blob_files), Some(stale), &[], 0)
}

/// Gives `tree` the version of the draft, if it still has the version `base` and no sealed
/// memtable. A draft cannot carry those.
fn take_over(tree: &AnyTree, draft: &AnyTree, base: u64) -> bool {
    let mut next = draft.get_version_history_lock().latest_version();
    let mut history = tree.get_version_history_lock();
    let latest = history.latest_version();
    next.active_memtable = latest.active_memtable.clone();
    // The lock keeps `tree` from answering, so the draft answers for it.
    draft.get_version_history_lock().append_version(latest);
    let is_unchanged = draft.current_version().id() == base && draft.sealed_memtable_count() == 0;
    if is_unchanged {
        history.append_version(next);
    }
    is_unchanged
}
