//! `dyn snapshot`

mod backup;
mod create;
mod delete;
mod fetch;
mod list;
mod restore;
pub(super) mod show;
mod verify;

use clap::Subcommand;

use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;

/// Back up the data of nodes while they serve, and restore it
///
/// `dyn snapshot backup --to DIR` backs up the whole cluster to this machine. The commands
/// `create`, `fetch` and `delete` are its single steps.
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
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
        match self {
            Snapshot::Backup(backup) => backup.run(),
            Snapshot::Create(create) => create.run(),
            Snapshot::List(list) => block_on(list.run()),
            Snapshot::Fetch(fetch) => fetch.run(),
            Snapshot::Verify(verify) => verify.run(),
            Snapshot::Delete(delete) => block_on(delete.run()),
            Snapshot::Restore(restore) => restore.run(),
        }
    }
}
