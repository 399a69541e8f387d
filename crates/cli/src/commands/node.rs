//! `dyn node`

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dynkv_daemon::config::TEMPLATE;
use dynkv_daemon::hosting::{Outcome, Start};
use dynkv_daemon::logging::LogOptions;
use dynkv_datadir::conversion::convert_store;

use crate::commands::migrate::Migrate;
use crate::commands::removable::Removable;
use crate::connection::block_on;
use crate::environment::with_variable;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output;

/// Run one node of a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum Node {
    #[command(mut_args = with_variable)]
    Start(Box<Start>),
    Config(Config),
    Removable(Removable),
    Convert(Convert),
    Migrate(Migrate),
}

/// Convert the store of a stopped node to the layout for large stores (format 3)
///
/// Convert one node at a time. It needs free space for a second copy of the store. If it is
/// interrupted, run it again, or start the node as it was.
#[derive(Debug, Args)]
pub(crate) struct Convert {
    /// The folder with the node's data
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

impl Convert {
    fn run(self) -> Result<Exit, CliError> {
        let mut shown = 0;
        let progress = |copied: u64, all: u64| {
            let tenths = copied * 10 / all.max(1);
            if std::mem::replace(&mut shown, tenths) < tenths {
                output::note(format_args!("copied {tenths}0 %"));
            }
        };
        let outcome = match convert_store(&self.data_dir, progress)? {
            true => "the store is converted: start the node\n",
            false => "the store has the latest layout already\n",
        };
        output::data(outcome.as_bytes()).map(|()| Exit::Ok)
    }
}

/// Print a commented configuration file with the defaults
#[derive(Debug, Args)]
pub(crate) struct Config {}

impl Node {
    pub(crate) fn log_options(&self) -> LogOptions {
        match self {
            Node::Start(start) => start.log,
            _ => LogOptions::default(),
        }
    }

    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Node::Start(start) => Ok(match start.run()? {
                Outcome::Stopped => Exit::Ok,
                Outcome::Removed => Exit::Refused,
                Outcome::Interrupted => Exit::Interrupted,
            }),
            Node::Convert(convert) => convert.run(),
            Node::Migrate(migrate) => block_on(migrate.run()),
            Node::Removable(removable) => block_on(removable.run()),
            Node::Config(Config {}) => output::data(TEMPLATE.as_bytes()).map(|()| Exit::Ok),
        }
    }
}
