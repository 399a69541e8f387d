#![doc = include_str!("../README.md")]

mod bugs;
mod edit;

use std::{cell::Cell, fmt};

pub use edit::edited_files;

/// Whether this build contains the bugs. Only that of `.ci/planted` does.
pub const IS_POSSIBLE: bool = false;

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants `bug` in all nodes that run on this thread; `None` removes it.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// A bug, named after the broken rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Bug(&'static str);

impl Bug {
    /// All bugs.
    pub fn all() -> impl Iterator<Item = Bug> {
        bugs::all().map(|(bug, _)| *bug)
    }

    /// Whether the bug is planted on this thread.
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    /// Whether the bug shows only in runs that remove tombstones before all faults have ended.
    pub fn is_of_gc(self) -> bool {
        bugs::garbage::BUGS.iter().any(|(bug, _)| *bug == self)
    }
}

impl fmt::Debug for Bug {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0)
    }
}
