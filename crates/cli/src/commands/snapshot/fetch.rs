//! `dyn snapshot fetch`

use std::path::PathBuf;

use clap::Args;
use dynkv_admin::snapshots::fetch;
use dynkv_client::ring::NodeId;

use super::show::{fetched, with_progress};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::selected_host;

/// Copy a snapshot, or a store that was set aside, from the nodes to this machine
///
/// The files go to DIR/NAME, with a manifest. A file gets its name only when it is verified and
/// synced. After an interruption, repeat the command: it transfers only the missing pieces. The
/// nodes keep their files until `dyn snapshot delete`. Needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct Fetch {
    /// The name of the snapshot or the store, as `dyn snapshot list` shows it
    name: String,
    /// The folder in which the folder NAME is made
    #[arg(long, value_name = "DIR", value_parser = dynkv_daemon::config::place_parser())]
    to: PathBuf,
    /// Only this node or host
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Fetch {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        let report = with_progress(|progress| {
            block_on(async {
                let client = self.connection.client().await?;
                let nodes = selected_host(&client.view(), self.node)?;
                Ok(fetch(&client, &nodes, &self.name, &self.to, progress).await?)
            })
        })?;
        fetched(&report, self.json)?;
        let name = &report.name;
        match &report.problem {
            Some(why) if !report.complete => Err(CliError::Unknown(format!(
                "{name} was not fetched completely ({why}): solve that, and repeat the command to continue"
            ))),
            Some(why) if self.node.is_none() => Err(CliError::Unknown(format!(
                "single nodes can be restored from {name}, but not the whole cluster, because {why}: use `dyn snapshot backup`"
            ))),
            _ => Ok(Exit::Ok),
        }
    }
}
