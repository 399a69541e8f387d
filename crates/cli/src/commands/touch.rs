//! `dyn touch`

use clap::Args;
use dynkv_client::Error;
use dynkv_client::proto::Lifetime;
use serde_json::json;

use crate::commands::map::Target;
use crate::error::CliError;
use crate::exit::Exit;
use crate::quorum::ReadQuorum;
use crate::{expiry, json, output};

/// Prolong a value, a map or a counter
///
/// Lets the key live at least this long from now, without writing it again. A touch makes no
/// sibling, changes no tag, never shortens a life, and does not change a key that has no expiry. It
/// does not bring back a key that is deleted or has expired: then the exit code is 1. It needs the
/// right to write. `dyn get --touch` also prints the value.
#[derive(Debug, Args)]
pub(crate) struct Touch {
    #[command(flatten)]
    target: Target,
    /// How long the key lives at least, for example 30m or 7d [default: the bucket's ttl]
    #[arg(long, value_name = "TIME", value_parser = expiry::parse_limited)]
    ttl: Option<Lifetime>,
    #[command(flatten)]
    quorum: ReadQuorum,
    /// How many nodes must acknowledge [default: the bucket's]
    #[arg(short, value_name = "N", help_heading = "Quorum", value_parser = crate::quorum::parse_count)]
    w: Option<u8>,
}

impl Touch {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let client = self.target.connection.client().await?;
        let get = self.quorum.apply(client.get(&address.bucket, address.key.clone()));
        let touch = get.touch(self.ttl.unwrap_or_default()).for_write(self.w);
        let fetched = touch.await.map_err(failure(format!("touch {address}")))?;
        if self.target.json {
            let found = json!({
                "exists": !fetched.is_absent(),
                "replicas": fetched.replicas,
                "home_replicas": fetched.homes,
            });
            let more = json::merged(found, expiry::json(&fetched));
            output::json(&json::of_key(&address.bucket, &address.key, more))?;
        } else if let Some(expiry) = expiry::describe(&fetched) {
            output::confirm(format_args!("touched {address}: it {expiry}"));
        } else if fetched.is_absent() {
            output::note(format_args!("dyn: {address} does not exist: nothing was prolonged"));
        } else {
            output::note(format_args!("{address} has no expiry, and a touch gives it none"));
        }
        Ok(if fetched.is_absent() { Exit::NotFound } else { Exit::Ok })
    }
}

/// Like [`CliError::of`], for a read that may be a touch.
pub(crate) fn failure(what: String) -> impl FnOnce(Error) -> CliError {
    move |error| match error {
        Error::Unknown { message, .. } => CliError::Unknown(format!(
            "{what}: it is unknown whether the key was prolonged ({message}): repeat it, which does no harm"
        )),
        error => CliError::of(what)(error),
    }
}
