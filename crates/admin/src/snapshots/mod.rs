//! Snapshots, stores that were set aside, and backups in folders of this machine.
//!
//! `docs/backup.md` describes the folders, and `docs/internals/protocols/snapshots.md` the
//! invariants. The functions that use a folder wait for its disk now and then, so give them a
//! runtime on which no urgent task runs.

mod absent;
mod backup;
mod download;
mod fetch;
mod folder;
mod manifest;
mod nodes;
mod progress;
mod take;
mod verify;

pub use self::absent::Coverage;
pub use self::backup::{BackupOptions, back_up};
pub use self::fetch::{FetchReport, FetchedNode, fetch};
pub use self::manifest::{Absence, AbsentNode, Manifest, ManifestFile, Origin, Part};
pub(crate) use self::nodes::report_in;
pub use self::nodes::{
    DeleteReport, Deleted, OfNode, Snapshot, SnapshotsReport, Store, Unanswered, delete, report,
};
pub use self::progress::Progress;
pub use self::take::{TakeReport, default_name, take};
pub use self::verify::{CheckedFile, VerifyReport, verify, verify_on_nodes, verify_parts};
