//! `dyn ring`

mod drawing;
mod locate;
mod picture;
mod versions;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dynkv_client::ring::{NodeId, Status};
use dynkv_client::{Client, ClusterView};
use serde_json::{Value, json};

use self::locate::Locate;
pub(crate) use self::locate::report as locate;
use crate::compat::{self, Output};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::nodes::{check_founded, summary};
use crate::output;

/// Show the ring: the members and their shares, and where a key is stored
#[derive(Debug, Args)]
pub(crate) struct Ring {
    #[command(subcommand)]
    command: RingCommand,
}

#[derive(Debug, Subcommand)]
enum RingCommand {
    Show(Show),
    Locate(Locate),
}

/// Draw the ring, and show the members and their shares
///
/// Each letter of the circle stands for a partition, and names the node that owns it: the first of
/// its home replicas. The ring begins at the top and runs clockwise.
#[derive(Debug, Args)]
struct Show {
    /// Also draw the ring as SVG
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Print the members as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Ring {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
            RingCommand::Show(show) => block_on(show.run()),
            RingCommand::Locate(locate) => locate.run(),
        }
    }
}

fn address_of(view: &ClusterView, node: &NodeId) -> String {
    view.node(node).map(|info| info.address.clone()).unwrap_or_default()
}

impl Show {
    async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        check_founded(&client)?;
        let view = client.view();
        if let Some(path) = &self.svg {
            let picture = picture::svg(client.cluster(), view.ring());
            files::write(path, picture.as_bytes(), Access::Public)?;
        }
        if self.json {
            output::json(&compat::extend(Output::Ring(view.ring()), show_json(&client, &view)))?;
        } else {
            output::line(summary(&client))?;
            output::line(drawing::draw(view.ring(), output::stdout_colours()))?;
            output::line(show_table(&view))?;
        }
        Ok(Exit::Ok)
    }
}

/// The output of `dyn ring show --json`.
pub(crate) fn report(client: &Client) -> Result<Value, CliError> {
    check_founded(client)?;
    Ok(show_json(client, &client.view()))
}

fn status_text(status: Status) -> &'static str {
    match status {
        Status::Active => "active",
        Status::Leaving => "leaving",
    }
}

fn show_table(view: &ClusterView) -> String {
    let ring = view.ring();
    let rows = view.membership().members().map(|state| {
        let member = &state.member;
        let load = ring.load(&member.id);
        [
            member.id.to_string(),
            address_of(view, &member.id),
            member.zone_name().to_owned(),
            member.host.clone(),
            member.weight.to_string(),
            status_text(state.status).into(),
            load.partitions.to_string(),
            format!("{:.1} %", ring.share(&member.id) * 100.0),
        ]
    });
    let header = ["node", "address", "zone", "host", "weight", "status", "partitions", "share"];
    output::table(header, &[4, 6, 7], rows.collect())
}

fn show_json(client: &Client, view: &ClusterView) -> Value {
    let (membership, ring) = (view.membership(), view.ring());
    let members = membership.members().map(|state| {
        let member = &state.member;
        let load = ring.load(&member.id);
        json!({
            "node": member.id.to_string(),
            "address": address_of(view, &member.id),
            "zone": member.zone_name(),
            "host": member.host,
            "weight": member.weight,
            "status": status_text(state.status),
            "partitions": load.partitions,
            "share": ring.share(&member.id),
        })
    });
    // By partition.
    let home_replicas = ring
        .partitions()
        .ids()
        .map(|partition| ring.homes(partition).iter().map(NodeId::to_string).collect::<Vec<_>>());
    json!({
        "cluster": client.cluster(),
        "partitions": membership.partitions().get(),
        "replicas": membership.replicas(),
        "view": view.digest().to_string(),
        "members": members.collect::<Vec<_>>(),
        "departed": membership.departed().map(|(id, _)| id.to_string()).collect::<Vec<_>>(),
        "home_replicas": home_replicas.collect::<Vec<_>>(),
    })
}
