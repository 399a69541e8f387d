//! `dyn ring locate`

use std::collections::BTreeSet;

use clap::Args;
use dynkv_admin::address::Address;
use dynkv_admin::locate::{Node, Place, report};
use dynkv_client::ClusterView;
use serde_json::json;

use super::versions::Versions;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// Show where a key is stored: its partition, home replicas and fallbacks
///
/// With --versions each node tells what it stores of the key, in its own state and in hints for
/// others. This is not a read: nothing is merged or repaired. The exit code is 5 if a node did not
/// answer.
#[derive(Debug, Args)]
pub(crate) struct Locate {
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

impl Locate {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let address = Address::parse(&self.key, self.key_hex)?;
        let client = self.connection.client().await?;
        let place = report(&client, &address.bucket, &address.key, self.versions).await?;
        let versions = place.nodes.as_deref().map(Versions::new);
        if self.json {
            output::json(&json!(place))?;
        } else {
            let Place { position, partition, .. } = &place;
            output::line(format_args!("{address}: position {position}, partition {partition}"))?;
            match &versions {
                Some(versions) => {
                    output::line(versions.as_table())?;
                    output::line(versions.summary())?;
                }
                None => output::line(as_table(&client.view(), &place))?,
            }
            moving(&place).into_iter().try_for_each(output::line)?;
        }
        versions.and_then(|versions| versions.problem()).map_or(Ok(Exit::Ok), Err)
    }
}

/// Names the present holders if they are not the planned ones.
fn moving(place: &Place) -> Option<String> {
    let ids = |nodes: &[Node]| BTreeSet::from_iter(nodes.iter().map(|it| it.node));
    let (now, planned) = (ids(place.holders.as_ref()?), ids(&place.home_replicas));
    (now != planned).then(|| {
        let now = if now.is_empty() { "no disk of a member".into() } else { text::join(now) };
        let planned = text::join(planned);
        format!("the partition is moving: it is on {now} now, and will be on {planned}")
    })
}

fn as_table(view: &ClusterView, place: &Place) -> String {
    let homes = place.home_replicas.iter().map(|node| ("home", node));
    let rows =
        homes.chain(place.fallbacks.iter().map(|node| ("fallback", node))).map(|(role, it)| {
            let zone = view.ring().member(&it.node).map_or("", |member| member.zone_name());
            [
                role.into(),
                it.node.to_string(),
                it.address.clone(),
                zone.into(),
                it.region.clone().unwrap_or_default(),
                it.state.text().into(),
            ]
        });
    output::table_with_optional(
        ["role", "node", "address", "zone", "region", "state"],
        &[],
        rows.collect(),
    )
}
