//! `dyn export --from`

use std::io::{self, BufWriter, Write};
use std::path::Path;

use dynkv_node::NodeCopy;
use dynkv_node::storage::StorageError;
use serde_json::json;
use tempfile::TempDir;

use crate::address::Address;
use crate::error::CliError;
use crate::exit::Exit;
use crate::import::format;
use crate::{json, text};

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Source(#[from] StorageError),
    #[error("stdout cannot be written ({0})")]
    Output(#[from] io::Error),
}

/// Exports the `chosen` buckets of one node's files, or all.
pub(super) fn run(path: &Path, chosen: &[String]) -> Result<Exit, CliError> {
    let scratch = path.is_dir().then(|| scratch_for(path)).transpose()?;
    let copy = NodeCopy::open(path, scratch.as_ref().map_or(path, TempDir::path)).map_err(|error| {
        let reason = match error {
            StorageError::Failed { reason } | StorageError::Damaged { reason } => reason,
            other => other.to_string(),
        };
        CliError::Refused(format!(
            "{} cannot be exported ({reason}): name a snapshot, or a data directory or store that no node uses",
            path.display()
        ))
    })?;
    Err(CliError::Unknown(match write(&copy, path, chosen) {
        Ok((keys, reason)) => format!(
            "the export is not complete, with {}: {reason}; keep the file: `dyn import` accepts it",
            text::count(keys, "key")
        ),
        Err(failure) => format!("the export has ended early: {failure}"),
    }))
}

/// The temporary folder that a store needs, and a snapshot does not. A container may have no place
/// for such folders; then it is beside the store.
fn scratch_for(store: &Path) -> Result<TempDir, CliError> {
    let beside = |error| tempfile::tempdir_in(store.join("..")).map_err(|_| error);
    tempfile::tempdir().or_else(beside).map_err(CliError::file("write to", std::env::temp_dir()))
}

/// Returns the number of keys, and why the export is not complete.
fn write(copy: &NodeCopy, path: &Path, chosen: &[String]) -> Result<(u64, String), Failure> {
    let mut out = BufWriter::with_capacity(super::PIECE_BYTES, io::stdout().lock());
    let origin = json!({"copy_of": path.to_string_lossy()});
    let mut header = super::header(origin, &copy.buckets().cloned().unwrap_or_default(), chosen);
    let is_chosen = |bucket: &String| chosen.is_empty() || chosen.contains(bucket);
    let now_ms = super::now_ms();
    // A pass of its own, because the format is in the first line.
    copy.scan::<Failure>(|bucket, _, state| {
        if is_chosen(&bucket) {
            let live = state.visible_at(now_ms);
            let versions = live.map(|(_, it)| (it.is_element(), it.shown_expires_ms().is_some()));
            let needed = format::of_key(versions, state.has_concurrent_delete(now_ms));
            super::raise_format(&mut header, needed);
        }
        Ok(())
    })?;
    writeln!(out, "{header}")?;
    let mut keys = 0;
    let is_intact = copy.scan::<Failure>(|bucket, key, state| {
        if state.visible_at(now_ms).next().is_some() && is_chosen(&bucket) {
            keys += 1;
            writeln!(
                out,
                "{}",
                json::exported_state(&Address { bucket, key: key.into() }, &state, now_ms)
            )?;
        }
        Ok(())
    })?;
    let mut reason = "it is one node's copy, so values may be missing, old or deleted".to_owned();
    if !is_intact {
        reason += "; the source is damaged, and its unreadable parts are left out";
    }
    if copy.buckets().is_none() {
        reason += "; the properties of its buckets are unknown";
    }
    writeln!(out, "{}", json!({"complete": false, "keys": keys, "reason": reason}))?;
    out.flush()?;
    Ok((keys, reason))
}
