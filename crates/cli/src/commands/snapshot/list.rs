//! `dyn snapshot list`

use clap::Args;
use dynkv_admin::snapshots::{OfNode, SnapshotsReport, Store, report};
use dynkv_client::ring::NodeId;
use serde_json::json;

use super::show::{snapshot_row, snapshot_table};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::selected_host;
use crate::{output, text};

/// List the snapshots on the nodes, and the stores that were set aside
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Only this node or host
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print them as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = selected_host(&client.view(), self.node)?;
        let report = report(&client, &nodes).await.check_allowed()?;
        if self.json {
            output::json(&json!(report))?;
        } else {
            print(&report)?;
        }
        match text::join(report.unanswered.iter().map(|row| row.node)) {
            silent if silent.is_empty() => Ok(Exit::Ok),
            silent => Err(CliError::Unknown(format!("no answer from {silent}"))),
        }
    }
}

fn print(report: &SnapshotsReport) -> Result<(), CliError> {
    let snapshots = report.snapshots.iter().map(|it| snapshot_row(it.node, &it.item));
    let rows: Vec<_> = snapshots.chain(report.stores.iter().map(store_row)).collect();
    if rows.is_empty() {
        output::note("there are no snapshots on the nodes");
    } else {
        output::line(snapshot_table(rows))?;
    }
    if let Some(time_ms) = report.last_backup_ms {
        output::note(format_args!(
            "the latest backup shows the cluster as of {}",
            text::utc(time_ms)
        ));
    }
    Ok(())
}

fn store_row(OfNode { node, item: store, .. }: &OfNode<Store>) -> [String; 6] {
    [
        node.to_string(),
        if store.fetched { "set aside, fetched" } else { "set aside" }.into(),
        store.name.clone(),
        text::utc(store.time_ms),
        text::bytes(store.bytes),
        store.path.clone(),
    ]
}
