//! Snapshots that take space, and backups that are overdue.

use std::collections::BTreeSet;

use super::Problem;
use super::Severity::Advice;
use crate::snapshots::SnapshotsReport;
use crate::text;

/// The same age as in the alert `DynkvBackupOld`.
const OVERDUE_MS: u64 = 36 * 60 * 60 * 1000;

/// The snapshots on the nodes, one problem for each name.
pub(super) fn of_snapshots(listed: &SnapshotsReport) -> Vec<Problem> {
    let files = || listed.snapshots.iter().filter(|it| it.item.is_complete());
    let names: BTreeSet<&str> = files().map(|it| it.item.name.as_str()).collect();
    let problem = |name| {
        let named = || files().filter(|it| it.item.name == name);
        let bytes = text::bytes(named().map(|it| it.item.bytes).fold(0, u64::saturating_add));
        let nodes = text::count(named().count() as u64, "node");
        let text = format!("snapshot {name} takes {bytes} on {nodes}");
        let help = format!("if neither you nor a backup needs it: `dyn snapshot delete {name}`");
        Problem::of(Advice, "snapshot_kept", None, text, help)
    };
    names.into_iter().map(problem).collect()
}

/// Only advice, because one backup by hand does not mean that the cluster has a schedule.
pub(super) fn of_age(last_backup_ms: Option<u64>, now_ms: u64) -> Option<Problem> {
    let age_ms = now_ms.checked_sub(last_backup_ms?).filter(|age_ms| *age_ms > OVERDUE_MS)?;
    let text = format!("the latest complete backup is {} old", text::duration(age_ms));
    let help = "read the log of the scheduled backup, or run `dyn snapshot backup --to DIR`";
    Some(Problem::of(Advice, "backup_overdue", None, text, help))
}
