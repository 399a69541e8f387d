//! `dyn node migrate`

use std::path::PathBuf;

use clap::Args;
use dynkv_node::migrate_store;

use crate::daemon::hosting::folders::node_folders;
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
pub(super) struct Migrate {
    /// The folder with the data of the host's nodes, as for `dyn node start`
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

impl Migrate {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        for folder in node_folders(&self.data_dir) {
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
