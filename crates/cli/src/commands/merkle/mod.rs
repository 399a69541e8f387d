//! `dyn merkle`

mod all;
mod diff;
mod roots;

use clap::Subcommand;

use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;

/// Show the Merkle trees with which replicas are compared, and the differences between two nodes
///
/// Nodes compare themselves every few seconds and repair differences by themselves. These commands
/// only show the state.
#[derive(Debug, Subcommand)]
pub(crate) enum Merkle {
    Roots(roots::Roots),
    Diff(diff::Diff),
}

impl Merkle {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Merkle::Roots(roots) => block_on(roots.run()),
            Merkle::Diff(diff) => block_on(diff.run()),
        }
    }
}
