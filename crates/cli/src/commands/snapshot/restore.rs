//! `dyn snapshot restore`

use std::path::{Path, PathBuf};

use clap::Args;
use dynkv_admin::snapshots::{Manifest, verify, verify_parts};
use dynkv_client::ring::NodeId;
use dynkv_datadir::folder::DataDirError;
use dynkv_datadir::snapshot::{
    RestoreAs, RestoreError, WholeCluster, note_backup, restore_absent, restore_snapshot,
    snapshot_founding, snapshot_node, snapshot_set,
};

use super::show::{bad_files, with_progress};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, revoked, text};

/// Make a data directory from a backup or a snapshot
///
/// Run this on the node's host, while the node is stopped. Then start the node on the new
/// directory. It copies what it lacks from the other nodes, and serves a partition when it has
/// everything. If garbage was collected since the snapshot, the node does not use its data, because
/// deleted values could come back.
///
/// If all nodes have lost their data, restore the same backup on all of them, with --whole-cluster.
/// The command then checks first that the folder has the undamaged files of all nodes. The nodes
/// serve once more than half of the hosts run with the same backup. Credentials that were revoked
/// after the backup stay revoked. For that, the command needs the record of `dyn cert revoke`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The folder of a backup. Or a snapshot file, or the files of all nodes of a host. Several
    /// nodes get a folder each in DIR
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// The host or the node whose files to take from the folder
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// The new data directory
    #[arg(long, value_name = "DIR", value_parser = dynkv_daemon::config::place_parser())]
    data_dir: PathBuf,
    /// All nodes of the cluster are restored from the same backup, and none of them runs
    #[arg(long)]
    whole_cluster: bool,
    /// Nodes refuse disks of another generation. Give all nodes the same number
    /// [default: one above that of the snapshot]
    #[arg(long, value_name = "NUMBER", requires = "whole_cluster")]
    generation: Option<u16>,
    /// The nodes find each other only through their seeds, and do not contact the machines from
    /// which the backup was taken. A node that starts with another address does so by itself
    #[arg(long, requires = "whole_cluster")]
    new_addresses: bool,
    /// A copy of the record of `dyn cert revoke`, or `none` if nothing was revoked since the
    /// backup. Needed unless your user has revoked credentials or made a backup on this machine
    #[arg(long, value_name = "FILE|none", requires = "whole_cluster")]
    revoked: Option<PathBuf>,
}

/// The backup from which the whole cluster is restored.
struct WholeBackup {
    time_ms: u64,
    /// Absent nodes get the history in this snapshot.
    any_file: PathBuf,
}

impl Restore {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        match &self.paths[..] {
            [folder] if folder.is_dir() => {
                let manifest = Manifest::read(folder)?;
                let files = self.checked_files(folder, &manifest)?;
                let absent = self.absent(&manifest);
                let all = manifest.nodes.iter().flat_map(|part| &part.files);
                let smallest = all.min_by_key(|file| file.bytes).filter(|_| self.whole_cluster);
                let whole = smallest.map(|file| WholeBackup {
                    time_ms: manifest.time_ms(),
                    any_file: folder.join(&file.path),
                });
                self.restore(&files, &absent, whole)
            }
            files if self.node.is_none() => {
                self.check_together(files)?;
                self.restore(files, &[], None)
            }
            [path] if path.try_exists().is_ok_and(|exists| !exists) => {
                Err(CliError::Usage(format!(
                    "nothing was restored, because there is no {} on this machine: name the folder of a backup",
                    path.display()
                )))
            }
            _ => Err(CliError::Usage(
                "nothing was restored, because --node chooses from the folder of one backup: name such a folder".into(),
            )),
        }
    }

    /// Reads the files of a host before the first is restored. A single file needs no such check,
    /// because its restore fails as a whole.
    fn check_together(&self, files: &[PathBuf]) -> Result<(), CliError> {
        let [first, _, ..] = files else { return Ok(()) };
        let set = snapshot_set(first)?;
        for file in files {
            if snapshot_set(file)? != set && self.whole_cluster {
                return Err(CliError::Refused(format!(
                    "nothing was restored, because {} and {} come from different snapshots: name the files of one snapshot",
                    first.display(),
                    file.display()
                )));
            }
        }
        for file in files {
            let report = with_progress(|progress| verify(file, progress))?;
            if !report.intact {
                return Err(CliError::Refused(format!(
                    "nothing was restored ({}): use another snapshot, or leave out this file",
                    bad_files(&report)
                )));
            }
        }
        Ok(())
    }

    /// The files of this host. For the whole cluster, those of all hosts must be intact: a cluster
    /// that is restored in part may lack acknowledged writes.
    fn checked_files(&self, folder: &Path, manifest: &Manifest) -> Result<Vec<PathBuf>, CliError> {
        let because =
            |why: String| format!("nothing was restored, because {} {why}", folder.display());
        if manifest.is_store() {
            return Err(CliError::Usage(because(
                "holds a store: read it with `dyn export --from`".into(),
            )));
        }
        let all = Vec::from_iter(&manifest.nodes);
        let own = match self.node {
            Some(node) => manifest.parts_of(node),
            None if all.len() == 1 => all.clone(),
            None => Vec::new(),
        };
        if own.is_empty() && self.absent(manifest).is_empty() {
            let nodes = text::join(all.iter().map(|part| part.node));
            return Err(CliError::Usage(because(format!(
                "has the files of {nodes}: name one of these nodes, or its host, with --node"
            ))));
        }
        let advice = "use another backup, or see \"If a file is missing\" in docs/rare-restores.md";
        if let Some(why) = manifest.why_not_whole().filter(|_| self.whole_cluster) {
            return Err(CliError::Refused(because(format!(
                "does not have the whole cluster ({why}): {advice}"
            ))));
        }
        let checked = if self.whole_cluster { &all } else { &own };
        let report = with_progress(|progress| verify_parts(folder, manifest, checked, progress));
        if !report.intact {
            return Err(CliError::Refused(because(format!(
                "is damaged ({}): {advice}",
                bad_files(&report)
            ))));
        }
        Ok(own.iter().flat_map(|part| &part.files).map(|file| folder.join(&file.path)).collect())
    }

    /// The nodes of this host that the backup has left out.
    fn absent(&self, manifest: &Manifest) -> Vec<NodeId> {
        let mut nodes = self.node.map(|node| manifest.nodes_of(node)).unwrap_or_default();
        nodes.retain(|node| manifest.absent_nodes().iter().any(|it| it.node == *node));
        nodes
    }

    fn restore(
        &self,
        files: &[PathBuf],
        absent: &[NodeId],
        whole: Option<WholeBackup>,
    ) -> Result<Exit, CliError> {
        let folder_of = |node: NodeId| match files.len() + absent.len() {
            1 => self.data_dir.clone(),
            _ => self.data_dir.join(node.as_str()),
        };
        let mut folders = Vec::new();
        for file in files {
            let folder = folder_of(snapshot_node(file)?);
            if folders.contains(&folder) {
                return Err(CliError::Usage(format!(
                    "nothing was restored, because {} is a second snapshot of its node: give one file for each node",
                    file.display()
                )));
            }
            folders.push(folder);
        }
        // Before the first node, so that a host does not get restored nodes beside old ones.
        let empty =
            absent.iter().flat_map(|it| [self.data_dir.clone(), self.data_dir.join(it.as_str())]);
        if let Some(used) =
            folders.iter().cloned().chain(empty).find(|it| it.join("node.json").exists())
        {
            return Err(RestoreError::from(DataDirError::NotEmpty { path: used }).into());
        }
        let mut revoked = Vec::new();
        let any_file = whole.as_ref().map(|whole| &whole.any_file).or(files.first());
        if let Some(file) = any_file.filter(|_| self.whole_cluster) {
            revoked = revoked::for_restore(snapshot_founding(file)?, self.revoked.as_deref())?;
        }
        let cluster = WholeCluster {
            generation: self.generation,
            new_addresses: self.new_addresses,
            revoked: &revoked,
        };
        let mut generation = None;
        for (file, folder) in files.iter().zip(&folders) {
            let how = if self.whole_cluster {
                RestoreAs::PartOf(cluster)
            } else {
                // A disk id of 0 would mean that it is not known.
                RestoreAs::NewDisk(rand::random::<u64>().max(1))
            };
            let restored = restore_snapshot(file, folder, how)?;
            if let Some(whole) = &whole {
                note_backup(folder, whole.time_ms).map_err(CliError::file("write to", folder))?;
            }
            output::note(format_args!(
                "restored {} of node {} as of {} to {}: start the node on this directory",
                text::count(restored.records, "record"),
                restored.node,
                text::utc(restored.time_ms),
                self.data_dir.display()
            ));
            if !restored.enabled.is_empty() {
                output::note(format_args!(
                    "warning: the restore has enabled {}, which the snapshot lacked. Starting the node does that for the whole cluster, and cannot be undone. If your cluster runs an earlier release, restore with the `dyn` of that release instead",
                    restored.enabled.join(", ")
                ));
            }
            generation = restored.generation;
        }
        for node in absent {
            if let Some(WholeBackup { any_file, .. }) = &whole {
                let folder = folder_of(*node);
                generation = restore_absent(any_file, &folder, *node, cluster)?.generation;
            }
            output::note(format_args!(
                "node {node} was absent from the backup: start it on {}, and it copies its data from the other nodes",
                self.data_dir.display()
            ));
        }
        if let Some(generation) = generation {
            output::note(format_args!(
                "the cluster continues as generation {generation}, and refuses the disks of any other restore"
            ));
        }
        Ok(Exit::Ok)
    }
}
