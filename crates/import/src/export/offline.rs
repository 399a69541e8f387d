//! The export of one node's files, and what it shares with that of a backup.

use std::convert::Infallible;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use dynkv_admin::address::Address;
use dynkv_admin::{AdminError, text};
use dynkv_client::proto::State;
use dynkv_datadir::salvage::offline::NodeCopy;
use dynkv_store::StorageError;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Selection, lines};
use crate::{ImportError, format};

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Source(#[from] StorageError),
    #[error("its output cannot be written ({0})")]
    Output(#[from] io::Error),
}

impl From<Failure> for ImportError {
    fn from(failure: Failure) -> ImportError {
        ImportError::Incomplete(format!("the export has ended early: {failure}"))
    }
}

/// Writes the selected keys of one node's files to stdout. One copy is never a complete export, so
/// this always ends with an error.
pub fn export_copy(path: &Path, selection: &Selection) -> Result<Infallible, ImportError> {
    let scratch = path.is_dir().then(|| scratch_for(path)).transpose()?;
    let copy = NodeCopy::open(path, scratch.as_ref().map_or(path, TempDir::path)).map_err(|error| {
        let reason = match error {
            StorageError::Failed { reason } | StorageError::Damaged { reason } => reason,
            other => other.to_string(),
        };
        AdminError::Refused(format!(
            "{} cannot be exported ({reason}): name the folder of a backup with its manifest.json, a snapshot, or a data directory or store that no node uses",
            path.display()
        ))
    })?;
    let mut out = io::stdout().lock();
    let origin = json!({"copy_of": path.to_string_lossy()});
    let header =
        super::header(origin, &copy.buckets().cloned().unwrap_or_default(), &selection.buckets);
    let (keys, is_intact) = write_keys(&mut out, header, super::now_ms(), |visit| {
        copy.scan(|bucket, key, state| match selection.has(&bucket, &key) {
            true => visit(bucket, key, state),
            false => Ok(()),
        })
    })?;
    let mut reason = "it is one node's copy, so values may be missing, old or deleted".to_owned();
    if !is_intact {
        reason += "; the source is damaged, and its unreadable parts are left out";
    }
    if copy.buckets().is_none() {
        reason += "; the properties of its buckets are unknown";
    }
    write_end(out, keys, Some(&reason))?;
    Err(incomplete(keys, &reason))
}

pub(super) fn incomplete(keys: u64, reason: &str) -> ImportError {
    ImportError::Incomplete(format!(
        "the export is not complete, with {}: {reason}; keep the file: `dyn import` accepts it",
        text::count(keys, "key")
    ))
}

/// The temporary folder that a store needs, and a snapshot does not. A container may have no place
/// for such folders; then it is beside the store.
fn scratch_for(store: &Path) -> Result<TempDir, AdminError> {
    let mut options = tempfile::Builder::new();
    // The folder gets a copy of the store's journals, with their keys and values.
    #[cfg(unix)]
    options.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let beside = |error| options.tempdir_in(store.join("..")).map_err(|_| error);
    options
        .tempdir()
        .or_else(beside)
        .map_err(AdminError::file("write to", tempfile::env::temp_dir()))
}

/// Takes a bucket, a key and its state.
type Visit<'a> = &'a mut dyn FnMut(String, Bytes, State) -> Result<(), Failure>;

/// Writes the first line and the keys that have a value at `time_ms`. Returns their number, and the
/// result of `scan`.
pub(super) fn write_keys<T>(
    out: impl Write,
    mut header: Value,
    time_ms: u64,
    mut scan: impl FnMut(Visit<'_>) -> Result<T, Failure>,
) -> Result<(u64, T), Failure> {
    let mut out = BufWriter::with_capacity(super::PIECE_BYTES, out);
    let with_one_life = header["one_life"].as_array().cloned().unwrap_or_default();
    let has_one_life = |bucket: &str| with_one_life.iter().any(|it| it == bucket);
    let has_life = |bucket: &str, state: &State| {
        let is_map = state.visible_at(time_ms).any(|(_, it)| it.is_element());
        state.visible_at(time_ms).next().is_some()
            && super::has_own_life(state.context(), is_map, has_one_life(bucket))
    };
    // A pass of its own, because the format is in the first line.
    scan(&mut |bucket, _, state| {
        let live = state.visible_at(time_ms);
        let versions = live.map(|(_, it)| (it.is_element(), it.shown_expires_ms().is_some()));
        let needed = format::of_key(versions, state.has_concurrent_delete(time_ms));
        let needed = if has_life(&bucket, &state) { format::LATEST } else { needed };
        super::raise_format(&mut header, needed);
        Ok(())
    })?;
    writeln!(out, "{header}")?;
    let mut keys = 0;
    let scanned = scan(&mut |bucket, key, state| {
        if state.visible_at(time_ms).next().is_some() {
            keys += 1;
            let one_life = has_one_life(&bucket);
            let has_life = has_life(&bucket, &state);
            let address = Address { bucket, key: key.into() };
            let mut line = lines::exported_state(&address, &state, time_ms);
            if has_life {
                line["has_life"] = true.into();
            }
            if state.has_own_lifetime() && (one_life || has_life) {
                lines::add_own_lifetime(&mut line, state.latest_time().wall_ms());
            }
            writeln!(out, "{line}")?;
        }
        Ok(())
    })?;
    out.flush()?;
    Ok((keys, scanned))
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn scratch_is_closed_to_other_users() {
        let store = tempfile::tempdir().unwrap();
        let scratch = scratch_for(store.path()).unwrap();
        assert_eq!(scratch.path().metadata().unwrap().mode() & 0o777, 0o700);
    }
}

/// Writes the last line. The export is complete unless there is a `reason`.
pub(super) fn write_end(
    mut out: impl Write,
    keys: u64,
    reason: Option<&str>,
) -> Result<(), Failure> {
    writeln!(out, "{}", lines::end(keys, reason))?;
    Ok(out.flush()?)
}
