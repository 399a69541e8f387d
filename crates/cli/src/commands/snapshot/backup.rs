//! `dyn snapshot backup`

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dynkv_admin::snapshots::{BackupOptions, back_up};
use dynkv_daemon::signals::Stop;
use tokio::time::sleep;

use super::show::{fetched, with_progress};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, revoked, text};

/// Back up the whole cluster to a folder of this machine
///
/// Takes a snapshot of all nodes, fetches it to DIR/NAME with a manifest, verifies it, and deletes
/// it on the nodes. It goes on without members that are down, but no partition may wait for a lost
/// disk. Needs an admin's certificate.
///
/// The exit code is 0 only if the whole cluster can be restored from the folder. If too many
/// members were absent for that, the backup is kept as an incomplete one, with the exit code 5.
/// After an interruption or a failed fetch (also 5), repeat the command within an hour to continue;
/// later it takes a new snapshot.
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// The name of the backup. --keep never deletes a backup that you have named [default: the
    /// time, for example backup-20260131-120000]
    name: Option<String>,
    /// The folder for backups. Each backup gets a folder in it
    #[arg(long, value_name = "DIR", value_parser = dynkv_daemon::config::place_parser())]
    to: PathBuf,
    /// Keep only the latest N complete backups of this cluster in DIR, and at most two incomplete
    /// ones. No complete one is deleted while a node's disk is being refilled [default: keep all]
    #[arg(long, value_name = "N")]
    keep: Option<NonZeroUsize>,
    /// Give up after this time, with the exit code 5
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "20h")]
    deadline: Duration,
    /// End an incomplete backup with the exit code 7 instead of 5, so that a scheduler can tell it
    /// from a failed fetch, which it should repeat
    #[arg(long, env = "DYN_BACKUP_SCHEDULED")]
    scheduled: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Backup {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        let mut options = BackupOptions::default();
        (options.name, options.keep) = (self.name, self.keep);
        let ended = with_progress(|progress| {
            block_on(async {
                let client = self.connection.client().await?;
                // The user of a scheduler revokes nothing, so its record would be incomplete.
                if !self.scheduled {
                    revoked::note_known(&client);
                }
                let mut stop = Stop::listen()?;
                tokio::select! {
                    report = back_up(&client, &self.to, &options, progress) => Ok(Some(report?)),
                    _ = stop.recv() => Ok(None),
                    () = sleep(self.deadline) => Err(CliError::Unknown(
                        "the backup has not ended within its --deadline: see `dyn diag`, and repeat the command to continue".into(),
                    )),
                }
            })
        });
        let Some(report) = ended? else {
            output::note("the backup was interrupted: repeat the command to continue");
            return Ok(Exit::Interrupted);
        };
        fetched(&report, self.json)?;
        match report.problem {
            None => Ok(Exit::Ok),
            Some(why) if report.finished => {
                output::note(text::one_line(&format!(
                    "the backup {} is kept, but is incomplete, because {why}: see `dyn diag`, and make another backup when the cause is gone",
                    report.folder
                )));
                Ok(if self.scheduled { Exit::Problems } else { Exit::Unknown })
            }
            Some(why) => Err(CliError::Unknown(format!(
                "the backup {} is not complete ({why}): solve that, and repeat the command to continue. Until then its snapshot takes space on the nodes",
                report.name
            ))),
        }
    }
}
