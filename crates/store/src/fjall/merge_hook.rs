//! What the store does inside a merge of the engine, as its compaction filter. It changes no value.

use std::{cell::Cell, collections::BTreeSet, iter::Peekable, sync::Arc};

use lsm_tree::{
    Slice, Table,
    compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict},
};

use crate::fjall::{new_files::NewFiles, pointer::Pointer, reader::Outlook};

type Keys = Box<dyn Iterator<Item = Slice> + Send>;

thread_local! {
    /// The engine has one factory for all merges, and calls it on the thread that merges.
    static NEXT: Cell<Option<Hook>> = const { Cell::new(None) };
}

pub(super) struct Hook {
    /// The keys whose values go to new blob files, in order.
    moved: Peekable<Keys>,
    files: NewFiles,
    outlook: Arc<Outlook>,
}

impl Hook {
    pub(super) fn new(files: NewFiles, outlook: Arc<Outlook>) -> Hook {
        Hook { moved: (Box::new(std::iter::empty()) as Keys).peekable(), files, outlook }
    }

    /// For a merge of these tables that empties these blob files.
    pub(super) fn emptying(self, tables: Vec<Table>, emptied: BTreeSet<u64>) -> Hook {
        // A filter is not told where a value is. The merge itself reports unreadable tables.
        let entries = tables.into_iter().flat_map(|table| table.scan()).flatten();
        let moved = entries.map_while(Result::ok).filter_map(move |entry| {
            emptied.contains(&Pointer::of(&entry).ok()??.file).then_some(entry.key.user_key)
        });
        Hook { moved: (Box::new(moved) as Keys).peekable(), ..self }
    }

    pub(super) fn during<T>(self, merge: impl FnOnce() -> T) -> T {
        NEXT.set(Some(self));
        let result = merge();
        NEXT.take();
        result
    }
}

impl CompactionFilter for Hook {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        while self.moved.next_if(|key| key < item.key()).is_some() {}
        let moves = self.moved.peek() == Some(item.key());
        // A damaged value stays where it is, until a read finds and heals it.
        let value = if moves || !item.is_indirection() { item.value().ok() } else { None };
        self.files.grow(item.key().len() + value.as_ref().map_or(0, |value| value.len()))?;
        Ok(value.filter(|_| moves).map_or(Verdict::Keep, Verdict::ReplaceValue))
    }

    fn finish(mut self: Box<Self>) {
        self.files.write_back.sync_grown();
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
