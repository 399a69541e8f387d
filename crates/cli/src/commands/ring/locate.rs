//! `dyn ring locate`

use std::sync::Arc;

use clap::Args;
use dynkv_client::ring::{NodeId, PartitionId, Position};
use dynkv_client::{Client, ClusterView};
use serde_json::{Value, json};

use super::address_of;
use super::versions::Versions;
use crate::address::Address;
use crate::compat::{self, Output};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::check_founded;
use crate::{json, output};

/// Show where a key is stored: its partition, home replicas and fallbacks
///
/// With --versions each node tells what it stores of the key, in its own state and in hints for
/// others. This is not a read: nothing is merged or repaired. The exit code is 5 if a node did not
/// answer.
#[derive(Debug, Args)]
pub(super) struct Locate {
    /// BUCKET/KEY, separated by the first slash; without a slash the bucket is `default`
    key: String,
    /// The key is written in hexadecimal
    #[arg(long)]
    key_hex: bool,
    /// Show what each node stores of the key, and which nodes are behind
    #[arg(long)]
    versions: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// The place of a key on the ring, and on request its versions.
struct Place {
    view: Arc<ClusterView>,
    position: Position,
    partition: PartitionId,
    home_replicas: Vec<NodeId>,
    fallbacks: Vec<NodeId>,
    versions: Option<Versions>,
}

/// The output of `dyn ring locate --json`.
pub(crate) async fn report(
    client: &Client,
    address: &Address,
    versions: bool,
) -> Result<Value, CliError> {
    Ok(Place::find(client, address, versions).await?.as_json(address))
}

impl Locate {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        let address = Address::parse(&self.key, self.key_hex)?;
        block_on(async {
            let client = self.connection.client().await?;
            let place = Place::find(&client, &address, self.versions).await?;
            if self.json {
                output::json(&compat::extend(Output::Key, place.as_json(&address)))?;
            } else {
                let Place { position, partition, .. } = &place;
                output::line(format_args!(
                    "{address}: position {position}, partition {partition}"
                ))?;
                match &place.versions {
                    Some(versions) => {
                        output::line(versions.as_table())?;
                        output::line(versions.summary())?;
                    }
                    None => output::line(place.as_table())?,
                }
            }
            place.versions.and_then(|versions| versions.problem()).map_or(Ok(Exit::Ok), Err)
        })
    }
}

impl Place {
    async fn find(client: &Client, address: &Address, versions: bool) -> Result<Place, CliError> {
        check_founded(client)?;
        let view = client.view();
        let ring = view.ring();
        let position = Position::of(&address.bucket, &address.key);
        let partition = position.partition(ring.partitions());
        let home_replicas = ring.homes(partition).to_vec();
        let nodes: Vec<NodeId> = ring.preference_list(partition);
        let versions = match versions {
            true => Some(Versions::ask(client, address, &home_replicas, &nodes).await),
            false => None,
        };
        let fallbacks = nodes.into_iter().filter(|node| !home_replicas.contains(node)).collect();
        Ok(Place { position, partition, home_replicas, fallbacks, versions, view })
    }

    fn as_json(&self, address: &Address) -> Value {
        let list = |nodes: &[NodeId]| -> Value {
            let node = |id: &NodeId| json!({"node": id.to_string(), "address": address_of(&self.view, id)});
            nodes.iter().map(node).collect()
        };
        let mut more = json!({
            "position": self.position.to_string(),
            "partition": self.partition.0,
            "home_replicas": list(&self.home_replicas),
            "fallbacks": list(&self.fallbacks),
        });
        if let Some(versions) = &self.versions {
            more["nodes"] = versions.as_json();
        }
        json::of_key(&address.bucket, &address.key, more)
    }

    fn as_table(&self) -> String {
        let Place { view, home_replicas, fallbacks, .. } = self;
        let homes = home_replicas.iter().map(|id| ("home", id));
        let rows = homes.chain(fallbacks.iter().map(|id| ("fallback", id))).map(|(role, id)| {
            let member = view.ring().member(id);
            let zone = member.map(|member| member.zone_name().to_owned()).unwrap_or_default();
            [role.to_owned(), id.to_string(), address_of(view, id), zone]
        });
        output::table(["role", "node", "address", "zone"], &[], rows.collect())
    }
}
