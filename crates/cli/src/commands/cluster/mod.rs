//! `dyn cluster`

mod accept_loss;
mod apply;
mod changes;
mod create;
mod enable;
mod features;
mod history;
mod init;
mod plan;
mod report;

use clap::{Args, Subcommand};

use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;

/// Create a cluster, change its members, show past changes, and enable features
#[derive(Debug, Args)]
pub(crate) struct Cluster {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    Init(init::Init),
    Create(create::Create),
    Plan(plan::PlanCommand),
    Apply(apply::Apply),
    History(history::HistoryCommand),
    Features(features::FeaturesCommand),
    Enable(enable::Enable),
    AcceptLoss(accept_loss::AcceptLoss),
}

impl Cluster {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
            ClusterCommand::Init(init) => init.run(),
            ClusterCommand::Create(create) => create.run(),
            ClusterCommand::Plan(plan) => block_on(plan.run()),
            ClusterCommand::Apply(apply) => block_on(apply.run()),
            ClusterCommand::History(history) => block_on(history.run()),
            ClusterCommand::Features(features) => block_on(features.run()),
            ClusterCommand::Enable(enable) => block_on(enable.run()),
            ClusterCommand::AcceptLoss(accept) => block_on(accept.run()),
        }
    }
}
