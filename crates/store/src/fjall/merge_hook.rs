//! Lets the store watch a merge of the engine, as its compaction filter. It changes no value.

use std::{cell::Cell, sync::Arc};

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use crate::fjall::{new_files::NewFiles, reader::Outlook};

thread_local! {
    /// The engine has one factory for all merges, and calls it on the thread that merges.
    static NEXT: Cell<Option<Hook>> = const { Cell::new(None) };
}

pub(super) struct Hook {
    pub(super) files: NewFiles,
    pub(super) outlook: Arc<Outlook>,
}

impl Hook {
    pub(super) fn during<T>(self, merge: impl FnOnce() -> T) -> T {
        NEXT.set(Some(self));
        let result = merge();
        NEXT.take();
        result
    }
}

impl CompactionFilter for Hook {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        let value_bytes = if item.is_indirection() { 0 } else { item.value()?.len() };
        self.files.grow(item.key().len() + value_bytes)?;
        Ok(Verdict::Keep)
    }

    fn finish(mut self: Box<Self>) {
        self.files.write_back();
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
