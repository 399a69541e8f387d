//! `dyn cluster plan`

use clap::Args;
use dynkv_admin::members::{plan, plan_hosts};
use serde_json::json;

use super::changes::ChangeOptions;
use super::report::as_text;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output;
use crate::text::parse_rate;

/// Show the effect of changes of the members, without making them
///
/// Shows which replicas would move, the share of each node before and after, how well the replicas
/// of a partition would be spread over nodes, zones and hosts, and warnings. Bytes and times are
/// estimates from the current data. A plan that leaves a partition with too few nodes or zones is
/// refused. The last line is the command that makes exactly these changes.
///
/// In place of a node, each change takes a host, and then applies to all nodes of that host.
#[derive(Debug, Args)]
pub(crate) struct PlanCommand {
    #[command(flatten)]
    changes: ChangeOptions,
    /// Let a name such as db1 stand only for the node db1, and not for all nodes of the host db1
    /// (db1, db1-2 and so on)
    #[arg(long)]
    only_nodes: bool,
    /// Show each partition that changes
    #[arg(long)]
    partitions: bool,
    /// The bytes per second that each node sends and receives, for the estimate of the time
    /// [default: one estimate for an idle cluster and one for a busy cluster]
    #[arg(long, value_name = "BYTES/s", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl PlanCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let report = match self.only_nodes {
            true => plan(&client, self.changes.into(), self.rate).await?,
            false => plan_hosts(&client, self.changes.into(), self.rate).await?,
        };
        if self.json {
            let mut value = json!(report);
            if self.partitions {
                value["partitions"] = json!(report.partitions);
            }
            output::json(&value)?;
        } else {
            output::data(as_text(&report, self.partitions, self.rate.is_some()).as_bytes())?;
        }
        Ok(Exit::Ok)
    }
}
