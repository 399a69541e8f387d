//! `dyn counter`

use clap::{Args, Subcommand};
use dynkv_admin::address::Address;
use dynkv_admin::with_quorum;
use dynkv_client::proto::COUNTER_FIELD;
use dynkv_client::{ChangeMap, Client, Error, MapContext, Stored, proto::FailureCode};
use serde_json::{Value, json};

use crate::commands::map::{Target, acknowledged, acknowledged_json, parse_amount, read_map};
use crate::error::CliError;
use crate::exit::Exit;
use crate::expiry::{self, MapLifetime};
use crate::quorum::{ReadQuorum, WriteQuorum};
use crate::{json, output};

/// Count up and down
///
/// A counter is a map with the one field `value`. Concurrent additions add up, and a reset or a
/// delete takes away only the additions that it has read.
#[derive(Debug, Subcommand)]
pub(crate) enum Counter {
    Add(Add),
    Get(Get),
    Reset(Reset),
    Delete(Delete),
}

/// Add to a counter, and print its new value
///
/// The addition is sent once. If its node fails meanwhile, the exit code is 5: it may have counted,
/// and a repetition could count twice. While all home replicas of the counter are down, the
/// addition is stored, but no value is printed.
#[derive(Debug, Args)]
pub(crate) struct Add {
    #[command(flatten)]
    target: Target,
    /// The number to add; it may be negative
    #[arg(allow_negative_numbers = true, default_value_t = 1, value_parser = parse_amount)]
    amount: i64,
    #[command(flatten)]
    lifetime: MapLifetime,
    #[command(flatten)]
    quorum: WriteQuorum,
}

/// Print the value of a counter
///
/// A counter that does not exist has the value 0. While all its home replicas are down, the read
/// fails with exit code 3. Stderr tells when the counter expires.
#[derive(Debug, Args)]
pub(crate) struct Get {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    quorum: ReadQuorum,
}

/// Set a counter to 0
#[derive(Debug, Args)]
pub(crate) struct Reset {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    lifetime: MapLifetime,
    #[command(flatten)]
    read_quorum: ReadQuorum,
    #[command(flatten)]
    quorum: WriteQuorum,
}

/// Delete a counter
///
/// If it does not exist, the exit code is 1. Other fields of the map stay.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    read_quorum: ReadQuorum,
    #[command(flatten)]
    quorum: WriteQuorum,
}

impl Counter {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Counter::Add(add) => add.run().await,
            Counter::Get(get) => get.run().await,
            Counter::Reset(reset) => reset.run().await,
            Counter::Delete(delete) => delete.run().await,
        }
    }
}

impl Add {
    async fn run(self) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let client = self.target.connection.client().await?;
        let add = client.count(&address.bucket, address.key.clone(), self.amount);
        let stored = with_quorum!(self.lifetime.apply(add), self.quorum).await.map_err(failure(
            "add",
            &address,
            "count twice",
        ))?;
        if stored.quantities.is_empty() {
            output::note(format_args!(
                "the addition is stored, but no home replica of {address} answers to tell the sum"
            ));
        } else if stored.count().is_none() {
            output::note(format_args!("the addition is stored, but {}", no_number(&address)));
        }
        if self.target.json {
            let value = json!({"value": stored.count()});
            print_json(&address, json::merged(value, acknowledged_json(&stored)))?;
        } else if let Some(value) = stored.count() {
            self.lifetime.note_expiry(&address, &stored);
            output::line(value)?;
        }
        Ok(Exit::Ok)
    }
}

impl Get {
    async fn run(self) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let client = self.target.connection.client().await?;
        let get = client.get(&address.bucket, address.key.clone());
        let (fetched, map) = read_map(get, &address, self.quorum, "counter get").await?;
        let value = map.count().ok_or_else(|| CliError::Refused(no_number(&address)))?;
        let exists = map.fields.contains_key(COUNTER_FIELD);
        if self.target.json {
            let found = json!({"value": value, "exists": exists});
            let mut found = json::merged(found, expiry::json(&fetched));
            found["home_replicas"] = fetched.homes.into();
            print_json(&address, found)?;
        } else {
            output::line(value)?;
            expiry::note(&address, &fetched);
        }
        Ok(Exit::Ok)
    }
}

impl Reset {
    async fn run(self) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let client = self.target.connection.client().await?;
        let get = before_removal(&client, &address, self.quorum);
        let (_, map) = read_map(get, &address, self.read_quorum, "counter reset").await?;
        let reset = client.reset_count(&address.bucket, address.key.clone());
        let stored =
            after_read(with_quorum!(self.lifetime.apply(reset), self.quorum), &map.context)
                .await
                .map_err(failure("reset", &address, TAKES_MORE))?;
        report("reset", &address, &stored, self.target.json)
    }
}

impl Delete {
    async fn run(self) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let client = self.target.connection.client().await?;
        let get = before_removal(&client, &address, self.quorum);
        let (_, map) = read_map(get, &address, self.read_quorum, "counter delete").await?;
        if !map.fields.contains_key(COUNTER_FIELD) {
            let message = format!("the counter {address} does not exist: nothing was deleted");
            return Err(CliError::NotFound(message));
        }
        let change = client.change(&address.bucket, address.key.clone()).remove(COUNTER_FIELD);
        let stored = after_read(with_quorum!(change, self.quorum), &map.context)
            .await
            .map_err(failure("delete", &address, TAKES_MORE))?;
        report("deleted", &address, &stored, self.target.json)
    }
}

/// The read that precedes a reset or a delete.
fn before_removal(client: &Client, address: &Address, quorum: WriteQuorum) -> dynkv_client::Get {
    client.get(&address.bucket, address.key.clone()).before_delete().for_write(quorum.w)
}

/// Sends a change with the context of the command's own read. If tallies were joined since that
/// read, the change reads again.
async fn after_read(change: ChangeMap, read: &MapContext) -> Result<Stored, Error> {
    match change.clone().context(read).await {
        Err(Error::NotDone { code: FailureCode::Context, .. }) => change.await,
        sent => sent,
    }
}

/// What a second reset or delete could do.
const TAKES_MORE: &str = "take away later additions";

/// Like [`CliError::of`]. After an unknown outcome, it names the `risk` of a repetition.
fn failure(command: &str, address: &Address, risk: &'static str) -> impl FnOnce(Error) -> CliError {
    let what = format!("counter {command} {address}");
    move |error| match error {
        Error::Unknown { message, .. } => CliError::Unknown(format!(
            "{what}: it is unknown whether this was done ({message}): a repetition could {risk}, so first look at `dyn counter get`"
        )),
        error => CliError::of(what)(error),
    }
}

fn no_number(address: &Address) -> String {
    format!(
        "the value of {address} is no whole number of 64 bits: see `dyn map get`, or begin again with `dyn counter reset`"
    )
}

fn report(done: &str, address: &Address, stored: &Stored, as_json: bool) -> Result<Exit, CliError> {
    match as_json {
        true => print_json(address, acknowledged_json(stored))?,
        false => output::confirm(format_args!("{done} {address}: {}", acknowledged(stored))),
    }
    Ok(Exit::Ok)
}

fn print_json(address: &Address, more: Value) -> Result<(), CliError> {
    output::json(&json::of_key(&address.bucket, &address.key, more))
}
