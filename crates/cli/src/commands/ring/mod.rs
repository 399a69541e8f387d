//! `dyn ring`

mod drawing;
mod host_ring;
mod locate;
mod overview;
mod picture;
mod versions;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dynkv_admin::live::Live;
use dynkv_admin::ring::{Share, report};
use dynkv_client::Client;
use serde_json::json;

use self::locate::Locate;
use self::overview::Progress;
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::nodes::{check_founded, summary};
use crate::watch::Watch;
use crate::{output, screen};

/// Show the ring: the members and their shares, and where a key is stored
#[derive(Debug, Subcommand)]
pub(crate) enum Ring {
    Show(Show),
    Locate(Locate),
}

/// Show who is up, who holds how much, what moves, and which partitions lack copies
///
/// A terminal gets an overview of the hosts, and beside them the ring, if that fits. A full bar
/// stands for all partitions, and SHARE is the planned part of all copies. In the ring, a digit
/// marks the partitions that have only so many copies in reach.
///
/// A pipe gets a table with a line for each node, below a circle whose letters name the first home
/// replica of each partition. There, STATUS says whether a node stays a member, and STATE says
/// whether it is up.
#[derive(Debug, Args)]
pub(crate) struct Show {
    /// Print the overview also into a pipe, such as that of a pager
    #[arg(long, conflicts_with_all = ["json", "nodes"])]
    overview: bool,
    /// Give each host a line of the overview, also if there are more than 20
    #[arg(long, conflicts_with_all = ["json", "nodes"])]
    all: bool,
    /// Print only the table of the nodes
    #[arg(long, conflicts_with = "json")]
    nodes: bool,
    /// Also draw the ring as SVG
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Print the members as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    watch: Watch,
    #[command(flatten)]
    connection: Connection,
}

impl Ring {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Ring::Show(show) => block_on(show.run()),
            Ring::Locate(locate) => block_on(locate.run()),
        }
    }
}

impl Show {
    async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        check_founded(&client)?;
        if let Some(path) = &self.svg {
            let picture = picture::svg(client.cluster(), client.view().ring());
            files::output(path, picture.as_bytes(), Access::Public)?;
            if files::is_stdout(path) {
                return Ok(Exit::Ok);
            }
        }
        self.watch.print(async || self.page(&client).await).await
    }

    async fn page(&self, client: &Client) -> Result<String, CliError> {
        let live = Live::take(client).await;
        let (report, view) = (report(client)?, client.view());
        if self.json {
            let progress = Progress::of(view.membership(), &live);
            let mut all = json!(report);
            for (at, Share { node, .. }) in report.members.iter().enumerate() {
                all["members"][at]["state"] = json!(live.state(node));
                all["members"][at]["condition"] = json!(live.condition(node));
                all["members"][at]["partitions_held"] = progress.held_by(node).into();
            }
            let mut lacking = Vec::from_iter(live.lacking(view.ring()).into_values().flatten());
            lacking.sort_unstable();
            (all["moving"], all["lacking_copies"]) = (live.moving.into(), lacking.into());
            all["holders_unknown"] = progress.unknown.into();
            Ok(all.to_string())
        } else if self.nodes {
            Ok(show_table(report.members, &live))
        } else if self.overview || self.all || output::is_for_people() {
            // The screen of --watch shows escape sequences as text.
            let colours = output::stdout_colours() && !self.watch.is_on();
            let drawn =
                overview::draw(view.membership(), &live, self.all, screen::width(), colours);
            Ok(format!("{}\n\n{drawn}", summary(client)))
        } else {
            let (circle, table) = (drawing::draw(view.ring()), show_table(report.members, &live));
            Ok(format!("{}\n{circle}\n{table}", summary(client)))
        }
    }
}

fn show_table(members: Vec<Share>, live: &Live) -> String {
    let rows = members.into_iter().map(|member| {
        let Share { node, address, zone, host, status, .. } = member;
        let [weight, partitions] = [member.weight, member.partitions].map(|n| n.to_string());
        let share = format!("{:.1} %", member.share * 100.0);
        let region = member.region.unwrap_or_default();
        let state = match output::is_for_people() {
            true => live.condition(&node).text(),
            false => live.state(&node).text(),
        };
        let (status, state) = (status.into(), state.into());
        [node.to_string(), address, zone, host, weight, status, partitions, share, region, state]
    });
    let header = [
        "node",
        "address",
        "zone",
        "host",
        "weight",
        "status",
        "partitions",
        "share",
        "region",
        "state",
    ];
    output::table_with_optional(header, &[4, 6, 7], rows.collect())
}
