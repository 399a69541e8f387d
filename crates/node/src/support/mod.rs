//! Tools for all other modules. They know nothing of a cluster.
//!
//! Each part uses only parts in lower rows.
//!
//! ```text
//! background memory
//! metrics data_dir
//! tasks
//! ```

pub(crate) mod background;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod tasks;
