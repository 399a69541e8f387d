//! `dyn dev --from`: a development cluster with the keys of a backup.
//!
//! The keys pass through an export. So the new nodes learn no address, certificate or founding of
//! the cluster that the backup comes from, and cannot contact it.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use clap::{Args, Command, FromArgMatches};
use dynkv_daemon::dev::folder::{Folder, refuse_foreign};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::commands::export::open_backup;
use crate::commands::import::Import;
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::{output, text};

/// The export in the cluster's folder. It exists until the cluster has all its keys.
const EXPORT: &str = "backup.ndjson";

/// The file with the [`Drill`], for later runs.
const DESCRIPTION: &str = "backup.json";

/// The backup from which a cluster is filled.
#[derive(Serialize, Deserialize)]
pub(super) struct Drill {
    cluster: String,
    time_ms: u64,
    keys: u64,
    complete: bool,
    reason: Option<String>,
}

/// Creates the folder `dir` of a new cluster, and exports the backup `from` into it.
pub(super) fn prepare(from: &Path, dir: &Path, nodes: Option<u8>) -> Result<Folder, CliError> {
    if dir.exists() {
        refuse_foreign(dir)?;
    }
    let mut backup = open_backup(from)?;
    let folder = Folder::open(dir, nodes, None)?;
    let path = dir.join(EXPORT);
    // Like the backup, its copy is only for its owner.
    #[cfg(unix)]
    fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .map_err(CliError::file("protect", dir))?;
    let export = File::create(&path).map_err(CliError::file("create", &path))?;
    let keys = backup.export_as_complete(&export)?;
    let (reason, time_ms) = (backup.why_incomplete(), backup.manifest.time_ms());
    let drill = Drill {
        cluster: backup.manifest.cluster,
        time_ms,
        keys,
        complete: reason.is_none(),
        reason,
    };
    let description = serde_json::json!(drill).to_string();
    files::write(&dir.join(DESCRIPTION), description.as_bytes(), Access::Public)?;
    Ok(folder)
}

/// Imports the export in `dir` into the cluster of that folder, whatever `DYN_CLUSTER` says.
pub(super) async fn fill(dir: &Path) -> Result<(), CliError> {
    let (export, cluster) = (dir.join(EXPORT), dir.join("cluster.toml"));
    let words = ["import", "--concurrency=64", "--cluster"].map(Path::new);
    let import = Import::augment_args(Command::new("import"))
        .try_get_matches_from(words.into_iter().chain([&*cluster, &*export]))
        .and_then(|matches| Import::from_arg_matches(&matches))
        .map_err(|error| CliError::Usage(error.to_string()))?;
    if spawn_blocking(|| import.run()).await.unwrap_or(Ok(Exit::Unknown))? == Exit::Ok {
        fs::remove_file(&export).map_err(CliError::file("delete", export))?;
    }
    check_filled(dir)
}

/// Refuses a cluster that has only a part of its backup.
pub(super) fn check_filled(dir: &Path) -> Result<(), CliError> {
    match dir.join(EXPORT).exists() {
        false => Ok(()),
        true => Err(CliError::Unknown(format!(
            "the cluster in {} has only a part of its backup: repeat `dyn dev --from` with an empty folder",
            dir.display()
        ))),
    }
}

impl Drill {
    /// `None` if the cluster in `dir` does not come from a backup.
    pub(super) fn read(dir: &Path) -> Result<Option<Drill>, CliError> {
        let path = dir.join(DESCRIPTION);
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map_err(CliError::file("read", path)),
        }
    }

    pub(super) fn describe(&self) {
        output::note(format_args!(
            "this is a copy of cluster {} as of {}: {}",
            text::printable(&self.cluster),
            text::utc(self.time_ms),
            ports_on(std::env::consts::OS)
        ));
        if let Some(reason) = &self.reason {
            output::note(format_args!("warning: the copy is not complete: {reason}"));
        }
    }
}

/// Says which clients the ports of a copy serve. Only Linux tells the user of a connection.
fn ports_on(system: &str) -> &'static str {
    if system == "linux" {
        "its ports serve only your user"
    } else {
        "this system does not tell the user of a connection, so the ports for HTTP, gRPC and Redis refuse all clients, also the console and the subcommands of `dyn dev`. The other commands of `dyn` and the Rust client work"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_systems_learn_what_works() {
        assert!(ports_on("linux").contains("only your user"));
        let told = ports_on("macos");
        assert!(told.contains("refuse all clients") && told.contains("commands of `dyn`"));
    }
}
