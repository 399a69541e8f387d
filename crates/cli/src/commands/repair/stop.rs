//! `dyn repair stop`

use clap::Args;
use dynkv_client::proto::StopRepairReply;
use dynkv_client::ring::NodeId;
use serde_json::json;

use super::RepairsReport;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{HostOption, NodeAnswer, answer_time, ask_each, check_answered, check_refused};
use crate::{output, text};

/// Stop repairs that were started with `dyn repair start`
///
/// Differences that were repaired stay repaired. The comparisons that nodes make by themselves go
/// on. Needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// The node to stop [default: all nodes]
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    #[command(flatten)]
    host: HostOption,
    /// Print the state of the repairs as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Stop {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = self.host.or_node(&client.view(), self.node)?;
        let limit = answer_time(&client);
        let rows = ask_each(&client, &nodes, |node| client.stop_repair(node).timeout(limit)).await;
        let rows = check_refused("repair stop", rows)?;
        if self.json {
            let runs: Vec<_> = rows.iter().map(|row| row.with(|reply| reply.run.clone())).collect();
            output::json(&json!(RepairsReport::of(&runs)))?;
        } else {
            output::line(summary(&rows, self.node))?;
        }
        check_answered(&rows, "go on with a repair")
    }
}

fn summary(rows: &[NodeAnswer<StopRepairReply>], only: Option<NodeId>) -> String {
    let stopped = rows.iter().filter_map(NodeAnswer::answered).filter(|(_, reply)| reply.stopped);
    let stopped = text::join(stopped.map(|(node, _)| node));
    if stopped.is_empty() {
        let at = only.map(|node| format!(" at the node {node}")).unwrap_or_default();
        format!("no repair was running{at}")
    } else {
        format!("stopped the repair at {stopped}; anti-entropy goes on by itself")
    }
}
