//! Calls `Table::recover`, whichever features the engine has.
//!
//! The feature `metrics` adds a parameter to that function. Any crate of a program can switch the
//! feature on, and `cfg` does not see the features of a dependency. So the function's signature
//! selects one of two implementations of a trait. Switching the feature on here would be shorter,
//! but then all reading threads would update the same counters for every block.

use std::{path::PathBuf, sync::Arc};

use lsm_tree::{Cache, Checksum, DescriptorTable, Result, SeqNo, Table, TreeId};

type Descriptors = Option<Arc<DescriptorTable>>;
type Arguments = (PathBuf, Checksum, SeqNo, TreeId, Arc<Cache>, Descriptors, bool, bool);

/// `Table::recover`. `Added` is the type of the parameter that the feature adds, or `()`.
pub(super) trait Recover<Added> {
    fn call_with(self, arguments: Arguments) -> Result<Table>;
}

impl<F> Recover<()> for F
where
    F: Fn(PathBuf, Checksum, SeqNo, TreeId, Arc<Cache>, Descriptors, bool, bool) -> Result<Table>,
{
    fn call_with(self, it: Arguments) -> Result<Table> {
        self(it.0, it.1, it.2, it.3, it.4, it.5, it.6, it.7)
    }
}

impl<F, Metrics: Default> Recover<Arc<Metrics>> for F
where
    F: Fn(
        PathBuf,
        Checksum,
        SeqNo,
        TreeId,
        Arc<Cache>,
        Descriptors,
        bool,
        bool,
        Arc<Metrics>,
    ) -> Result<Table>,
{
    fn call_with(self, it: Arguments) -> Result<Table> {
        // The store neither reads nor exposes the engine's counters.
        self(it.0, it.1, it.2, it.3, it.4, it.5, it.6, it.7, Arc::default())
    }
}
