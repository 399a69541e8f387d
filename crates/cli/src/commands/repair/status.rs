//! `dyn repair status`

use clap::Args;
use dynkv_client::ring::NodeId;
use serde_json::json;

use super::{RepairsReport, as_table, ask_repairs};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::HostOption;
use crate::output;

/// Show the state of repairs: the current one, or the latest since a node's start
///
/// COMPARED counts one comparison for each partition and each other home replica. An entry that
/// differs from two nodes counts twice.
#[derive(Debug, Args)]
pub(crate) struct Status {
    /// The node to ask [default: all nodes]
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    #[command(flatten)]
    host: HostOption,
    /// Print the state as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Status {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = self.host.or_node(&client.view(), self.node)?;
        let rows = ask_repairs(&client, &nodes).await;
        if self.json {
            output::json(&json!(RepairsReport::of(&rows)))?;
        } else {
            output::line(as_table(&rows))?;
        }
        Ok(Exit::Ok)
    }
}
