//! The output that several subcommands of `dyn snapshot` share.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use dynkv_admin::snapshots::{FetchReport, Progress, Snapshot, VerifyReport};
use dynkv_client::ring::NodeId;
use serde_json::json;

use crate::error::CliError;
use crate::{output, text};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work`, and shows its progress on a terminal meanwhile.
pub(crate) fn with_progress<T>(work: impl FnOnce(&Progress) -> T) -> T {
    let (progress, (running, ended)) = (Progress::default(), mpsc::channel());
    let shown = progress.clone();
    // Without a thread there is only no progress bar.
    let drawing = thread::Builder::new().spawn(move || draw(&shown, &ended));
    let outcome = work(&progress);
    drop(running);
    drop(drawing.map(thread::JoinHandle::join));
    outcome
}

fn draw(progress: &Progress, ended: &mpsc::Receiver<()>) {
    let bar = output::progress(0, "{spinner} {msg}, {binary_bytes_per_sec}");
    while ended.recv_timeout(REDRAW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let (step, done, total) = progress.get();
        if step.is_empty() {
            continue;
        }
        let of = if total == 0 { String::new() } else { format!(" of {}", text::bytes(total)) };
        bar.set_message(format!("{}, {}{of}", text::one_line(&step), text::bytes(done)));
        bar.set_position(done);
    }
    bar.finish_and_clear();
}

pub(super) fn snapshot_table(rows: Vec<[String; 6]>) -> String {
    output::table(["node", "state", "name", "time", "size", "file"], &[4], rows)
}

pub(super) fn snapshot_row(node: NodeId, snapshot: &Snapshot) -> [String; 6] {
    let state = if snapshot.is_complete() { "complete" } else { snapshot.state };
    let file = if snapshot.failure.is_empty() { &snapshot.path } else { &snapshot.failure };
    [
        node.to_string(),
        state.into(),
        snapshot.name.clone(),
        text::utc(snapshot.time_ms),
        text::bytes(snapshot.bytes),
        file.clone(),
    ]
}

/// Prints the outcome of a fetch or a backup, except for its problem.
pub(super) fn fetched(report: &FetchReport, as_json: bool) -> Result<(), CliError> {
    report.warnings.iter().for_each(|warning| output::note(text::one_line(warning)));
    if as_json {
        return output::json(&json!(report));
    }
    let rows = report.nodes.iter().map(|row| {
        let state = if row.error.is_none() { "verified" } else { "failed" };
        [
            row.node.to_string(),
            state.into(),
            text::bytes(row.bytes),
            text::bytes(row.received_bytes),
        ]
    });
    let absent = report.absent.iter().map(|it| [it.node.as_str(), "absent", "-", "-"]);
    let rows = rows.chain(absent.map(|row| row.map(String::from)));
    output::line(output::table(["node", "state", "size", "received"], &[2, 3], rows.collect()))?;
    if report.complete {
        let what = if report.whole_cluster { "the whole cluster" } else { "these files" };
        let (folder, time) = (text::one_line(&report.folder), text::utc(report.time_ms));
        output::line(format_args!("{folder} has {what} as of {time}"))?;
    }
    let mut removed = report.removed.iter().map(|path| text::one_line(path));
    removed.try_for_each(|path| output::line(format_args!("deleted the old backup {path}")))
}

/// The first files that are not intact, with the reasons.
pub(super) fn bad_files(report: &VerifyReport) -> String {
    const NAMED_MAX: usize = 5;
    let bad = report.files.iter().filter_map(|file| Some((file, file.problem.as_ref()?)));
    let named = bad.take(NAMED_MAX).map(|(file, problem)| match file.node {
        Some(node) if file.path.is_empty() => format!("{node}: {problem}"),
        _ => format!("{}: {problem}", file.path),
    });
    named.collect::<Vec<_>>().join("; ")
}
