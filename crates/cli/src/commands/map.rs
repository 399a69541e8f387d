//! `dyn map`

use clap::{Args, Subcommand};
use dynkv_admin::address::Address;
use dynkv_admin::with_quorum;
use dynkv_client::proto::ChangeId;
use dynkv_client::{ChangeMap, Error, Fetched, MapContext, Stored};
use serde_json::{Value, json};

use crate::context::ContextArgument;
use crate::error::CliError;
use crate::exit::Exit;
use crate::expiry::{self, MapLifetime};
use crate::quorum::{DataConnection, ReadQuorum, WriteQuorum};
use crate::value::ValueArgument;
use crate::{fields, json, output, text};

/// Read and change maps and sets, which the store merges
///
/// A map has fields, each with a value or a quantity. A set is a map whose values are empty.
/// Concurrent changes make no siblings: increments add up, and an assignment or a removal replaces
/// only what it has read. In a bucket with a ttl, each change prolongs the whole map. With
/// `one_life`, it does not prolong a lifetime that --ttl or --window has set.
#[derive(Debug, Subcommand)]
pub(crate) enum Map {
    Get(Get),
    /// Add members to a set
    Add {
        #[command(flatten)]
        change: Change,
        /// The members
        #[arg(required = true, value_name = "MEMBER")]
        members: Vec<String>,
    },
    /// Give a field a value; a whole number sets its quantity
    Assign {
        #[command(flatten)]
        change: Change,
        /// The field
        field: String,
        #[command(flatten)]
        value: ValueArgument,
    },
    /// Change the quantity of a field
    ///
    /// Stderr tells the new quantity, and --json has it in `quantities`.
    Increment {
        #[command(flatten)]
        change: Change,
        /// The field
        field: String,
        /// The number to add; it may be negative
        #[arg(allow_negative_numbers = true, default_value_t = 1)]
        #[arg(value_parser = parse_amount)]
        amount: i64,
    },
    /// Remove fields of a map, or members of a set
    Remove {
        #[command(flatten)]
        change: Change,
        /// The fields or members
        #[arg(required = true, value_name = "FIELD")]
        fields: Vec<String>,
    },
    /// Remove all fields
    Clear {
        #[command(flatten)]
        change: Change,
    },
}

/// Print a line for each field: its name, a tab, and its value or quantity
///
/// Members of a set have only a name. If a field has concurrent values, the latest one is printed;
/// --json prints all of them. If there are no fields, the exit code is 1. While all home replicas
/// of the key are down, it is 3. Stderr tells when the map expires.
#[derive(Debug, Args)]
pub(crate) struct Get {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    quorum: ReadQuorum,
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// BUCKET/KEY, separated by the first slash; without a slash the bucket is `default`
    key: String,
    /// The key is written in hexadecimal
    #[arg(long)]
    key_hex: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: DataConnection,
}

impl Target {
    pub(crate) fn address(&self) -> Result<Address, CliError> {
        Ok(Address::parse(&self.key, self.key_hex)?)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Change {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    context: ContextArgument,
    /// Repeat a change whose outcome is unknown, so that it takes effect once. Changes other than
    /// increments need the same --context
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    retry_of: Option<ChangeId>,
    #[command(flatten)]
    lifetime: MapLifetime,
    #[command(flatten)]
    read_quorum: ReadQuorum,
    #[command(flatten)]
    quorum: WriteQuorum,
}

impl Map {
    /// The value of an assignment.
    pub(crate) fn value_mut(&mut self) -> Option<&mut ValueArgument> {
        match self {
            Map::Assign { value, .. } => Some(value),
            _ => None,
        }
    }

    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Map::Get(get) => get.run().await,
            Map::Add { change, members } => {
                change.run(|map, _| Ok(members.into_iter().fold(map, ChangeMap::insert))).await
            }
            Map::Assign { change, field, value } => {
                let source = value.open()?;
                let assign = |map: ChangeMap, (bucket, limit): (&str, u64)| {
                    Ok(map.assign(field, source.read(bucket, limit)?))
                };
                change.run(assign).await
            }
            Map::Increment { change, field, amount } => {
                change.run(|map, _| Ok(map.increment(field, amount))).await
            }
            Map::Remove { change, fields } => {
                change.run(|map, _| Ok(fields.into_iter().fold(map, ChangeMap::remove))).await
            }
            Map::Clear { change } => change.run(|map, _| Ok(map.clear())).await,
        }
    }
}

impl Get {
    async fn run(self) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let client = self.target.connection.client().await?;
        let get = client.get(&address.bucket, address.key.clone());
        let (fetched, map) = read_map(get, &address, self.quorum, "map get").await?;
        if self.target.json {
            let more =
                json!({"fields": json::fields(&map.fields), "context": map.context.to_string()});
            let mut more = json::merged(more, expiry::json(&fetched));
            more["home_replicas"] = fetched.homes.into();
            output::json(&json::of_key(&address.bucket, &address.key, more))?;
        }
        if map.fields.is_empty() {
            if !self.target.json {
                output::note(format_args!("dyn: {address} has no fields"));
            }
            return Ok(Exit::NotFound);
        }
        if !self.target.json {
            output::data(fields::lines(&map.fields).as_bytes())?;
            expiry::note(&address, &fetched);
        }
        Ok(Exit::Ok)
    }
}

impl Change {
    /// `edit` also gets the bucket, and its limit for values.
    async fn run(
        self,
        edit: impl FnOnce(ChangeMap, (&str, u64)) -> Result<ChangeMap, CliError>,
    ) -> Result<Exit, CliError> {
        let address = self.target.address()?;
        let context: Option<MapContext> = self.context.read()?;
        let client = self.target.connection.client().await?;
        let limit = client.view().buckets().get(&address.bucket).value_bytes_max;
        let change = client.change(&address.bucket, address.key.clone());
        let change = edit(change, (&address.bucket, limit.into()))?;
        let change = context.iter().fold(change, ChangeMap::context);
        let change = self.retry_of.into_iter().fold(change, ChangeMap::retry_of);
        let change = self.read_quorum.set(change, ChangeMap::r, ChangeMap::pr);
        let change = with_quorum!(self.lifetime.apply(change), self.quorum);
        let stored = change.await.map_err(|error| failure(&address, error))?;
        if self.target.json {
            let more = json!({"id": stored.put_id.to_string(), "quantities": stored.quantities});
            let more = json::merged(more, acknowledged_json(&stored));
            output::json(&json::of_key(&address.bucket, &address.key, more))?;
            return Ok(Exit::Ok);
        }
        output::confirm(format_args!("changed {address}: {}", acknowledged(&stored)));
        // Not on stdout, where scripts expect nothing from a change.
        self.lifetime.note_expiry(&address, &stored);
        for (field, quantity) in &stored.quantities {
            let field = text::printable(field);
            output::note(match quantity {
                Some(quantity) => format!("{address}: {field} is now {quantity}"),
                None => format!("{address}: {field} has no quantity: assign it a whole number"),
            });
        }
        Ok(Exit::Ok)
    }
}

/// After an unknown outcome, says whether the change can be repeated.
fn failure(address: &Address, error: Error) -> CliError {
    match &error {
        Error::Unknown { put_id: Some(id), .. } => CliError::Unknown(format!(
            "map {address}: {error}; an increment counts once if you repeat it within a minute with --retry-of {id}"
        )),
        Error::Unknown { message, .. } => CliError::Unknown(format!(
            "map {address}: it is unknown whether this was done ({message}): the map is busy, so the change had no id, and a repetition could take effect twice; first look at `dyn map get`"
        )),
        _ => CliError::of(format!("map {address}"))(error),
    }
}

/// Reads a key that must be a map, or absent. `command` is for the error.
pub(crate) async fn read_map(
    get: dynkv_client::Get,
    address: &Address,
    quorum: ReadQuorum,
    command: &str,
) -> Result<(Fetched, dynkv_client::Map), CliError> {
    let read = quorum.apply(get).await;
    read.and_then(|fetched| fetched.map().map(|map| (fetched, map)))
        .map_err(CliError::of(format!("{command} {address}")))
}

pub(crate) fn acknowledged(stored: &Stored) -> String {
    let (nodes, disks) = (text::count(stored.replicas.into(), "node"), stored.durable);
    format!("acknowledged by {nodes} ({disks} from disk)")
}

pub(crate) fn acknowledged_json(stored: &Stored) -> Value {
    json!({
        "replicas": stored.replicas,
        "home_replicas": stored.homes,
        "durable": stored.durable,
        "expires_ms": stored.expires_ms,
    })
}

/// Refuses the name of a change that was sent without an id: no map remembers it.
fn parse_id(text: &str) -> Result<ChangeId, String> {
    match text.parse::<ChangeId>().map_err(|error| error.to_string())? {
        id if id.time_ms() == 0 => {
            Err("the map was busy and has not kept this id, so a repetition would count twice"
                .into())
        }
        id => Ok(id),
    }
}

pub(crate) fn parse_amount(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "write a whole number that fits into 64 bits, such as 2 or -1")
}
