//! `dyn node migrate`

use std::path::PathBuf;

use clap::Args;
use dynkv_daemon::hosting::folders::node_folders;
use dynkv_node::migrate_store;

use crate::error::CliError;
use crate::exit::Exit;
use crate::output;

/// Enable the missing features in the data of a stopped host, so that this version starts on it
///
/// Stop all nodes of the cluster, run this command on each host as the user that runs its nodes,
/// and start them again. It changes no value, and nothing at all if no feature is missing. It
/// cannot be undone: a version that lacks one of the features does not serve the data any more. If
/// it is interrupted, run it again.
#[derive(Debug, Args)]
pub(crate) struct Migrate {
    /// The folder with the data of the host's nodes, as for `dyn node start`
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

impl Migrate {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        for folder in node_folders(&self.data_dir) {
            if !folder.join("node.json").exists() {
                return Err(CliError::Refused(format!(
                    "{} has the data of no node: name the folder that `dyn node start` uses",
                    folder.display()
                )));
            }
            #[cfg(unix)]
            check_user(&folder)?;
            let enabled = migrate_store(&folder).await?.join(", ");
            let folder = folder.display();
            if enabled.is_empty() {
                output::line(format_args!("{folder} needs no migration"))?;
            } else {
                output::line(format_args!("{folder} is migrated, and now has {enabled}"))?;
            }
        }
        Ok(Exit::Ok)
    }
}

/// Opening a store creates files. A node could not open those of another user, such as root.
#[cfg(unix)]
fn check_user(folder: &std::path::Path) -> Result<(), CliError> {
    use std::os::unix::fs::MetadataExt;

    // Each start replaces this file.
    let file = folder.join("node.json");
    let owner = file.metadata().map_err(CliError::file("read", &file))?.uid();
    if owner != rustix::process::geteuid().as_raw() {
        return Err(CliError::Refused(format!(
            "the node in {} runs as another user: run this command as that user, for example with `sudo -u '#{owner}'`",
            folder.display()
        )));
    }
    Ok(())
}
