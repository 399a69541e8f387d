//! `dyn snapshot create`

use std::time::SystemTime;

use clap::Args;
use dynkv_admin::snapshots::{default_name, take};
use dynkv_client::proto::Outcome;
use dynkv_client::ring::NodeId;
use serde_json::json;

use super::show::{snapshot_row, snapshot_table, with_progress};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{reason, selected_host, short_row, unanswered, unanswered_names};
use crate::{output, revoked};

/// Take a snapshot of all nodes, and wait until it is complete
///
/// Each node writes its data to a file in its own data directory. On that disk the file is no
/// backup: copy it with `dyn snapshot fetch`, and free its space with `dyn snapshot delete`. All
/// files show the same moment, so that the whole cluster can be restored from them. For that,
/// writes wait for some milliseconds. Writing the files is background work. Needs an admin's
/// certificate.
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// The name of the snapshot [default: the time, for example 20260131-120000]
    name: Option<String>,
    /// Only this node or host
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Create {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        let name = self.name.unwrap_or_else(|| default_name(SystemTime::now()));
        let report = with_progress(|progress| {
            block_on(async {
                let client = self.connection.client().await?;
                revoked::note_known(&client);
                let nodes = selected_host(&client.view(), self.node)?;
                Ok(take(&client, &nodes, &name, progress).await?)
            })
        })?;
        let rows = &report.snapshots;
        if self.json {
            output::json(&json!(report))?;
        } else {
            let rows = rows.iter().map(|row| match &row.answer {
                Ok(snapshot) => snapshot_row(row.node, snapshot),
                Err(error) => short_row(row.node, "failed", reason(error)),
            });
            output::line(snapshot_table(rows.collect()))?;
        }
        if !report.complete {
            let missing = unanswered_names(rows);
            let text = format!(
                "snapshot {name} is not complete, because {missing} did not take part: solve that, then take another one. `dyn snapshot delete {name}` frees the space of this one"
            );
            let is_certain =
                unanswered(rows).iter().all(|(_, error)| error.outcome() == Outcome::NotDone);
            return Err(if is_certain { CliError::Refused(text) } else { CliError::Unknown(text) });
        }
        if !report.one_moment && rows.len() > 1 {
            return Err(CliError::Unknown(format!(
                "the files of snapshot {name} show different moments, because a node was slow: single nodes can be restored from them, but not the whole cluster; take another snapshot"
            )));
        }
        output::confirm(format_args!(
            "the files are still on the nodes: run `dyn snapshot fetch {name} --to DIR`, then `dyn snapshot delete {name}`"
        ));
        Ok(Exit::Ok)
    }
}
