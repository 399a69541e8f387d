//! `dyn snapshot`

mod backup;
mod create;
mod delete;
mod fetch;
mod list;
mod restore;
pub(super) mod show;
mod verify;

use clap::{Args, Subcommand};

use crate::error::CliError;
use crate::exit::Exit;

/// Back up the data of nodes while they serve, and restore it
///
/// `dyn snapshot backup --to DIR` backs up the whole cluster to this machine. The commands
/// `create`, `fetch` and `delete` are its single steps.
#[derive(Debug, Args)]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    Backup(backup::Backup),
    Create(create::Create),
    List(list::List),
    Fetch(fetch::Fetch),
    Verify(verify::Verify),
    Delete(delete::Delete),
    Restore(restore::Restore),
}

impl Snapshot {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
            SnapshotCommand::Backup(backup) => backup.run(),
            SnapshotCommand::Create(create) => create.run(),
            SnapshotCommand::List(list) => list.run(),
            SnapshotCommand::Fetch(fetch) => fetch.run(),
            SnapshotCommand::Verify(verify) => verify.run(),
            SnapshotCommand::Delete(delete) => delete.run(),
            SnapshotCommand::Restore(restore) => restore.run(),
        }
    }
}
