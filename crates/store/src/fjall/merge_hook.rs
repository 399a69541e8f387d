//! What the store does inside a merge, as the engine's compaction filter. It changes no value.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::{self, File},
    io,
    iter::Peekable,
    path::PathBuf,
    sync::Arc,
};

use lsm_tree::{
    AbstractTree, AnyTree, Slice, Table, ValueType,
    compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict},
};
use thiserror::Error;

use crate::fjall::reader::Outlook;

/// New files are synced in steps of this size. The engine syncs a file only at its end, which
/// delays the journal. For the last file of a merge, it also blocks all reads meanwhile.
const STEP_BYTES: usize = 2 * 1024 * 1024;

thread_local! {
    /// The engine has one factory for all merges, and calls it on the thread that merges.
    static NEXT: Cell<Option<Hook>> = const { Cell::new(None) };
}

/// The error of a merge that its hook has stopped. The engine's state is as before that merge.
#[derive(Error)]
#[error("the node has stopped the merge; no data is affected")]
pub(super) struct Stopped;

/// The engine logs its errors in this form.
impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Stopped {
    pub(super) fn has_caused(error: &fjall::Error) -> bool {
        let fjall::Error::Storage(lsm_tree::Error::Io(error)) = error else { return false };
        matches!(error.get_ref(), Some(cause) if cause.is::<Stopped>())
    }
}

pub(super) struct Hook {
    /// The keys whose values go to new blob files, in order.
    moved: Peekable<Box<dyn Iterator<Item = Slice> + Send>>,
    /// The folders of new files, each with the lowest number that these can have.
    folders: [(PathBuf, u64); 2],
    synced_bytes: BTreeMap<PathBuf, u64>,
    step_bytes: usize,
    must_stop: Box<dyn Fn() -> bool + Send>,
    outlook: Arc<Outlook>,
}

impl Hook {
    /// For a merge into `level` that empties these blob files. It calls `must_stop` at each step.
    pub(super) fn new(
        tree: &AnyTree,
        level: usize,
        emptied: BTreeSet<u64>,
        must_stop: impl Fn() -> bool + Send + 'static,
        outlook: Arc<Outlook>,
    ) -> Hook {
        let (version, folder) = (tree.current_version(), &tree.tree_config().path);
        let run =
            version.level(level).and_then(|of| of.first_run()).filter(|_| !emptied.is_empty());
        let tables: Vec<Table> = run.map(|run| run.to_vec()).unwrap_or_default();
        // A filter is not told where a value is. The merge itself reports unreadable tables.
        let entries = tables.into_iter().flat_map(|table| table.scan()).flatten();
        let moved = entries.map_while(Result::ok).filter_map(move |entry| {
            let is_blob = entry.key.value_type == ValueType::Indirection;
            (is_blob && emptied.contains(&blob_file(&entry.value)?)).then_some(entry.key.user_key)
        });
        let next_blob = version.blob_files.list_ids().max().map_or(0, |id| id + 1);
        Hook {
            moved: (Box::new(moved) as Box<dyn Iterator<Item = Slice> + Send>).peekable(),
            folders: [
                (folder.join("tables"), tree.next_table_id()),
                (folder.join("blobs"), next_blob),
            ],
            synced_bytes: BTreeMap::new(),
            step_bytes: 0,
            must_stop: Box::new(must_stop),
            outlook,
        }
    }

    pub(super) fn during<T>(self, merge: impl FnOnce() -> T) -> T {
        NEXT.set(Some(self));
        let result = merge();
        NEXT.take();
        result
    }

    /// Syncs the new files that have grown. The engine's own sync reports any error again.
    fn write_back(&mut self) {
        for (folder, first) in &self.folders {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
                if number >= Some(*first)
                    && let Ok(bytes) = entry.metadata().map(|file| file.len())
                    && self.synced_bytes.insert(entry.path(), bytes) != Some(bytes)
                {
                    drop(File::open(entry.path()).and_then(|file| file.sync_data()));
                }
            }
        }
    }
}

/// The second of a pointer's numbers, which are in LEB128.
fn blob_file(pointer: &[u8]) -> Option<u64> {
    let number = pointer.split_inclusive(|byte| *byte < 128).nth(1)?;
    Some(number.iter().rfold(0, |high, byte| high << 7 | u64::from(byte & 127)))
}

impl CompactionFilter for Hook {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if self.step_bytes >= STEP_BYTES {
            if (self.must_stop)() {
                return Err(io::Error::other(Stopped).into());
            }
            self.step_bytes = 0;
            self.write_back();
        }
        while self.moved.next_if(|key| key < item.key()).is_some() {}
        let moves = self.moved.peek() == Some(item.key());
        // A damaged value stays where it is, until a read finds and heals it.
        let value = if moves || !item.is_indirection() { item.value().ok() } else { None };
        self.step_bytes += item.key().len() + value.as_ref().map_or(0, |value| value.len());
        Ok(value.filter(|_| moves).map_or(Verdict::Keep, Verdict::ReplaceValue))
    }

    fn finish(mut self: Box<Self>) {
        self.write_back();
        self.outlook.expect_new_files();
    }
}

/// Hands a [`Hook`] to its merge, and keeps everything in the engine's own merges.
pub(super) struct Hooks;

impl Factory for Hooks {
    fn name(&self) -> &str {
        "dynkv"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        match NEXT.take() {
            Some(hook) => Box::new(hook),
            None => Box::new(Hooks),
        }
    }
}

impl CompactionFilter for Hooks {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        Ok(Verdict::Keep)
    }
}
