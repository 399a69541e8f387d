//! `dyn metrics`

use std::io::{self, IsTerminal};

use clap::Args;
use dynkv_client::ring::NodeId;
use serde_json::{Map, Value};

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::HostOption;
use crate::output;
use crate::text::{printable, printable_json};

/// Print the metrics of one node, or of all nodes in turn, as OpenMetrics text
#[derive(Debug, Args)]
pub(crate) struct Metrics {
    /// The node [default: all nodes]
    node: Option<NodeId>,
    #[command(flatten)]
    host: HostOption,
    /// Print a JSON object with the text of each node
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Metrics {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = self.host.or_node(&client.view(), self.node)?;
        let mut texts = Map::new();
        let mut first_error = None;
        for node in nodes {
            match client.metrics(node).await {
                Ok(text) if self.json => {
                    texts.insert(node.to_string(), text.into());
                }
                // OpenMetrics has no such escapes, so programs get the labels as they are.
                Ok(text) if io::stdout().is_terminal() => {
                    text.lines().map(printable).try_for_each(output::line)?;
                }
                Ok(text) => output::data(text.as_bytes())?,
                Err(source) => {
                    let error = CliError::of(format!("metrics of {node}"))(source);
                    // The first error becomes the result of the command.
                    match &first_error {
                        None => first_error = Some(error),
                        Some(_) => output::error(&error),
                    }
                }
            }
        }
        if self.json {
            output::line(printable_json(&Value::from(texts).to_string()))?;
        }
        first_error.map_or(Ok(Exit::Ok), Err)
    }
}
