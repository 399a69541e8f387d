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

use clap::Subcommand;

use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;

/// Create a cluster, change its members, show past changes, and enable features
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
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
        match self {
            Cluster::Init(init) => init.run(),
            Cluster::Create(create) => block_on(create.run()),
            Cluster::Plan(plan) => block_on(plan.run()),
            Cluster::Apply(apply) => block_on(apply.run()),
            Cluster::History(history) => block_on(history.run()),
            Cluster::Features(features) => block_on(features.run()),
            Cluster::Enable(enable) => block_on(enable.run()),
            Cluster::AcceptLoss(accept) => block_on(accept.run()),
        }
    }
}
