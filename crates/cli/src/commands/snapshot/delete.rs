//! `dyn snapshot delete`

use clap::Args;
use dynkv_admin::snapshots::delete;
use dynkv_client::proto::{Outcome, is_store_name};
use dynkv_client::ring::NodeId;
use serde_json::json;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, selected_host, unanswered};
use crate::{output, text};

/// Delete a snapshot, or a store that was set aside, on the nodes
///
/// A store may hold the last copy of a write. So its node deletes it only after `dyn snapshot
/// fetch` has copied it, and only while all members confirm that no data lacks copies. Fetched
/// files are not changed. Needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// The name of the snapshot or the store, as `dyn snapshot list` shows it
    name: String,
    /// Only this node or host
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Delete a fetched store also while the cluster lacks copies, for example because the node
    /// needs the space for its refill. A store that was not fetched is never deleted
    #[arg(long)]
    force: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Delete {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let name = &self.name;
        let client = self.connection.client().await?;
        let nodes = selected_host(&client.view(), self.node)?;
        let report = delete(&client, &nodes, name, self.force).await?;
        let answers = report.nodes.iter().filter_map(NodeAnswer::answered);
        let deleted: Vec<_> = answers.filter(|(_, answer)| answer.deleted).collect();
        if self.json {
            output::json(&json!(report))?;
        }
        for (node, answer) in deleted.iter().filter(|_| !self.json) {
            output::line(format_args!(
                "{node} has deleted {name} ({})",
                text::bytes(answer.bytes)
            ))?;
        }
        let is_certain =
            unanswered(&report.nodes).iter().all(|(_, error)| error.outcome() == Outcome::NotDone);
        match (report.problem(), deleted.is_empty()) {
            (None, true) => {
                Err(CliError::NotFound(format!("no node has {name}: see `dyn snapshot list`")))
            }
            (None, false) => Ok(Exit::Ok),
            // The name of a store contains the id of a disk, so no silent node has it too.
            (Some(_), false) if is_store_name(name) => Ok(Exit::Ok),
            (Some(why), true) if is_certain => {
                Err(CliError::Refused(format!("nothing was deleted: {why}")))
            }
            (Some(why), _) => Err(CliError::Unknown(format!(
                "{name} may still be on some nodes ({why}): repeat the command later"
            ))),
        }
    }
}
