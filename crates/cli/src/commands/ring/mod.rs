//! `dyn ring`

mod drawing;
mod locate;
mod picture;
mod versions;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dynkv_admin::ring::{Share, report};

use self::locate::Locate;
use crate::compat::{self, Output};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::nodes::summary;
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

impl Show {
    async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let report = report(&client)?;
        let view = client.view();
        if let Some(path) = &self.svg {
            let picture = picture::svg(client.cluster(), view.ring());
            files::write(path, picture.as_bytes(), Access::Public)?;
        }
        if self.json {
            output::json(&compat::extend(Output::Ring(view.ring()), report))?;
        } else {
            output::line(summary(&client))?;
            output::line(drawing::draw(view.ring(), output::stdout_colours()))?;
            output::line(show_table(report.members))?;
        }
        Ok(Exit::Ok)
    }
}

fn show_table(members: Vec<Share>) -> String {
    let rows = members.into_iter().map(|member| {
        let Share { node, address, zone, host, status, .. } = member;
        let [weight, partitions] = [member.weight, member.partitions].map(|n| n.to_string());
        let share = format!("{:.1} %", member.share * 100.0);
        let region = member.region.unwrap_or_default();
        [node.to_string(), address, zone, host, weight, status.into(), partitions, share, region]
    });
    let header =
        ["node", "address", "zone", "host", "weight", "status", "partitions", "share", "region"];
    output::table_with_optional(header, &[4, 6, 7], rows.collect())
}
