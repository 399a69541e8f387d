//! The record of a cluster's revocations, on the operator's machine.
//!
//! A backup lacks later revocations, and the disks that have them may be lost. So a restore of the
//! whole cluster takes them from this record.

use std::fs::File;
use std::path::{Path, PathBuf};

use dynkv_client::proto::Revocation;
use dynkv_client::ring::FoundingId;
use dynkv_client::{Client, ClusterFile};
use serde::{Deserialize, Serialize};

use crate::error::CliError;
use crate::files::{self, Access};
use crate::{output, text};

/// The content of a record, which is one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    cluster: String,
    founding: FoundingId,
    revoked: Vec<Revocation>,
}

impl Record {
    /// The revocations that `client` knows, and `more`. `None` before the founding.
    pub(crate) fn of(client: &Client, more: &[Revocation]) -> Option<Record> {
        let view = client.view();
        let founding = view.history().founding()?.id;
        let known = view.history().entries().filter_map(|it| Revocation::from_change(it.change()));
        let mut record = Record { cluster: client.cluster().into(), founding, revoked: Vec::new() };
        record.add(known.chain(more.iter().cloned()));
        Some(record)
    }

    fn add(&mut self, more: impl IntoIterator<Item = Revocation>) {
        for revocation in more {
            if !self.revoked.contains(&revocation) {
                self.revoked.push(revocation);
            }
        }
    }

    pub(crate) fn line(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Merges this record with the user's own, and stores the result. Returns its path.
    pub(crate) fn save(&mut self) -> Result<PathBuf, CliError> {
        let folder = folder();
        dynkv_store::durable::create_dir_durably(&folder)
            .map_err(CliError::file("create", &folder))?;
        // Two commands at once must not overwrite each other's revocations.
        let lock = File::open(&folder).map_err(CliError::file("open", &folder))?;
        lock.lock().map_err(CliError::file("lock", &folder))?;
        let path = own_path(self.founding);
        if path.exists() {
            self.add(read(&path, Some(self.founding))?);
        }
        // Public, because it has no secret, and the user of the nodes must read a copy.
        files::write(&path, (self.line() + "\n").as_bytes(), Access::Public)?;
        Ok(path)
    }
}

/// Begins or updates the record when an operator takes a snapshot. So the record also exists for a
/// cluster in which nothing is ever revoked.
pub(crate) fn note_known(client: &Client) {
    // A snapshot needs no record, and a restore says so if it finds none.
    let _ = Record::of(client, &[]).map(|mut record| record.save());
}

/// The revocations for a restore: those of the user's own record, and of the `given` one.
///
/// # Errors
/// Also if there is neither, unless `given` is the word `none`.
pub(crate) fn for_restore(
    founding: Option<FoundingId>,
    given: Option<&Path>,
) -> Result<Vec<Revocation>, CliError> {
    let own = founding.map(own_path).filter(|path| path.exists());
    if own.is_none() && given.is_none() {
        let name = founding.map_or("ID".into(), |id| id.to_string());
        return Err(CliError::Refused(format!(
            "nothing was restored, because credentials that were revoked after the backup would work again: copy ~/.local/share/dynkv/revoked/{name}.json from the user and machine that last ran `dyn cert revoke`, and add --revoked FILE. If nothing was revoked since the backup, add --revoked none"
        )));
    }
    let mut revoked = Vec::new();
    for path in own.as_deref().into_iter().chain(given.filter(|path| *path != Path::new("none"))) {
        let recorded = read(path, founding)?;
        output::note(format_args!(
            "{} has {}: any that another operator has made since are not restored",
            path.display(),
            text::count(recorded.len() as u64, "revocation")
        ));
        revoked.extend(recorded);
    }
    Ok(revoked)
}

/// The revocations in the record at `path`, which must belong to the `founding`, if that is known.
fn read(path: &Path, founding: Option<FoundingId>) -> Result<Vec<Revocation>, CliError> {
    let shown = path.display();
    let record: Record = serde_json::from_str(&files::read_text(path)?).map_err(|error| {
        CliError::Usage(format!(
            "{shown} is no record of revocations ({error}): use an intact copy of the file that `dyn cert revoke` has written"
        ))
    })?;
    match founding {
        Some(founding) if founding != record.founding => Err(CliError::Usage(format!(
            "{shown} has the revocations of another cluster, with the founding {}: use the file {founding}.json",
            record.founding
        ))),
        _ => Ok(record.revoked),
    }
}

/// The folder of the user's records, beside the default folder of `dyn dev`.
pub(crate) fn folder() -> PathBuf {
    let mut dev = ClusterFile::default_path();
    dev.pop();
    dev.with_file_name("revoked")
}

/// Two clusters can have the same name, so a record is named after the founding.
fn own_path(founding: FoundingId) -> PathBuf {
    folder().join(format!("{founding}.json"))
}
