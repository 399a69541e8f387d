//! `dyn cluster enable`

use clap::Args;
use dynkv_client::Error;
use dynkv_client::proto::{FailureCode, Feature};
use serde_json::json;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{check_founded, wait_until_known};
use crate::output;

/// Enable a feature, once all nodes know it
///
/// This cannot be undone: a node with a version that does not know the feature no longer serves.
/// The command is refused until every member has said that it knows the feature, including members
/// that are down. Needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct Enable {
    /// The feature, as in the list of `dyn cluster features`
    #[arg(value_name = "FEATURE")]
    feature: Feature,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Enable {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let feature = self.feature;
        let name = &feature.name;
        let client = self.connection.client().await?;
        check_founded(&client)?;
        let was_on = client.view().features().level() >= feature.level();
        if !was_on {
            client.enable(&feature).await.map_err(|error| match error {
                // The command line is correct, so this is a refusal and not wrong usage.
                Error::NotDone { code: FailureCode::Invalid, message, .. } => {
                    CliError::Refused(message)
                }
                other => CliError::of(format!("cluster enable {name}"))(other),
            })?;
            wait_until_known(&client, output::note).await;
        }
        if self.json {
            output::json(&json!({"cluster": client.cluster(), "feature": name, "was_on": was_on}))?;
        } else {
            let now = if was_on { "was enabled before" } else { "is enabled" };
            output::line(format_args!("{name} {now}: {}", feature.description()))?;
        }
        Ok(Exit::Ok)
    }
}
