//! `dyn snapshot verify`

use std::path::PathBuf;

use clap::Args;
use dynkv_admin::snapshots::{Coverage, Progress, VerifyReport, verify, verify_on_nodes};
use dynkv_client::ring::NodeId;
use dynkv_datadir::snapshot::MergedSnapshots;
use serde_json::json;

use super::show::{bad_files, with_progress};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::selected_host;
use crate::{output, text};

/// Check that a backup is complete and undamaged
///
/// Reads every file, and compares its checksum. This needs no cluster, except with --on-nodes. The
/// exit code is 3 if a file is missing, damaged or cannot be read. It is 5 if the files of a folder
/// are intact, but the whole cluster cannot be restored from them.
#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// The folder of a backup or a fetch, or one snapshot file; with --on-nodes a snapshot's name
    #[arg(value_name = "PATH")]
    path: PathBuf,
    /// Read the snapshot from the nodes, and keep nothing. Needs an admin's certificate
    #[arg(long)]
    on_nodes: bool,
    /// Only this node or host
    #[arg(long, value_name = "NODE", requires = "on_nodes")]
    node: Option<NodeId>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Verify {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        let mut report = with_progress(|progress| self.read(progress))?;
        let shown = text::one_line(&self.path.to_string_lossy());
        let gap = self.gap(&mut report);
        if self.json {
            let mut answer = json!(report);
            answer["warnings"] = json!(gap.as_slice());
            output::json(&answer)?;
        } else if report.intact {
            let files = text::count(report.files.len() as u64, "file");
            let bytes = text::bytes(report.files.iter().map(|file| file.bytes).sum());
            let time = report
                .time_ms
                .filter(|_| report.not_whole.is_none() && gap.is_none())
                .map(text::utc);
            let whole = time.map(|time| format!(", the whole cluster as of {time}"));
            output::line(format_args!(
                "{shown} is intact: {files}, {bytes}{}",
                whole.unwrap_or_default()
            ))?;
        }
        if let Some(why) = gap {
            output::note(format_args!(
                "warning: {shown} can be restored, but may lack keys: {why}. Make another backup when all members are up"
            ));
        }
        if !report.intact {
            return Err(CliError::Refused(format!(
                "{shown} has not passed the check ({}): do not rely on it, and make another backup",
                bad_files(&report)
            )));
        }
        match report.not_whole {
            None => Ok(Exit::Ok),
            Some(why) => Err(CliError::Unknown(format!(
                "single nodes can be restored from {shown}, but not the whole cluster, because {why}"
            ))),
        }
    }

    /// Reads the files of a "complete" backup again, for the state of their disks. Corrects the
    /// report if they were empty, and returns a warning if they may lack keys for another reason.
    fn gap(&self, report: &mut VerifyReport) -> Option<String> {
        report.whole_cluster.filter(|is_whole| *is_whole)?;
        let mut files = MergedSnapshots::default();
        let read = report.files.iter().try_for_each(|file| files.add(&self.path.join(&file.path)));
        if let Err(error) = read {
            return Some(format!("its files do not tell whether they have all writes ({error})"));
        }
        if let Some(why) = files.gap_of_new_disks() {
            (report.whole_cluster, report.not_whole) = (Some(false), Some(why));
            return None;
        }
        files.gap_of_absent().or_else(|| files.may_lack_buckets().then(|| Coverage::CAVEAT.into()))
    }

    fn read(&self, progress: &Progress) -> Result<VerifyReport, CliError> {
        if self.on_nodes {
            return block_on(async {
                let client = self.connection.client().await?;
                let nodes = selected_host(&client.view(), self.node)?;
                Ok(verify_on_nodes(&client, &nodes, &self.path.to_string_lossy(), progress).await?)
            });
        }
        if self.path.try_exists().is_ok_and(|exists| !exists) {
            return Err(CliError::NotFound(format!(
                "there is no {} on this machine: name the folder of a backup, or add --on-nodes",
                self.path.display()
            )));
        }
        Ok(verify(&self.path, progress)?)
    }
}
