//! Fetches a snapshot, or a store that was set aside, from the nodes into a folder.

use std::path::Path;

use dynkv_client::Client;
use dynkv_client::proto::{FailureCode, is_store_name};
use dynkv_client::ring::NodeId;
use futures_util::{StreamExt, stream};
use serde::Serialize;

use super::download::{Download, NODES_AT_ONCE};
use super::folder::{Destination, Folder};
use super::manifest::AbsentNode;
use super::nodes::{check_name, disk_answer_time, explain, list, problem_of, report};
use super::progress::Progress;
use super::take::written;
use crate::error::AdminError;
use crate::nodes::{answer_time, ask_each, member_ids};
use crate::text;

/// The outcome of a fetch or a backup.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct FetchReport {
    /// The name of the snapshot or the store.
    pub name: String,
    /// The folder that has its files.
    pub folder: String,
    /// Whether all files that were asked for are in the folder, with their manifest. A backup must
    /// also have the whole cluster.
    pub complete: bool,
    /// Whether the folder has its manifest, so that nothing is left to continue.
    pub finished: bool,
    /// The members that a backup has left out.
    pub absent: Vec<AbsentNode>,
    /// Whether the whole cluster can be restored from the folder.
    pub whole_cluster: bool,
    /// When the snapshot was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// The part of each node.
    pub nodes: Vec<FetchedNode>,
    /// Why the folder is not complete, or why it lacks a part of the cluster.
    pub problem: Option<String>,
    /// The folders of earlier backups that were deleted.
    pub removed: Vec<String>,
    /// Failures that do not affect the folder.
    pub warnings: Vec<String>,
    /// Whether the snapshot can never give a backup.
    #[serde(skip)]
    pub(super) is_hopeless: bool,
}

/// The part of one node in a fetch.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct FetchedNode {
    /// The node.
    pub node: NodeId,
    /// The size of its files.
    pub bytes: u64,
    /// The bytes that have crossed the network. The others were in the folder already.
    pub received_bytes: u64,
    /// Why its files were not fetched.
    pub error: Option<String>,
}

/// Fetches the snapshot or the store `name` from those of `nodes` that have it, to `dir/name`.
///
/// A repeated call continues an interrupted one. The nodes keep their files.
pub async fn fetch(
    client: &Client,
    nodes: &[NodeId],
    name: &str,
    dir: &Path,
    progress: &Progress,
) -> Result<FetchReport, AdminError> {
    check_name(name)?;
    let listed = report(client, nodes).await.check_allowed()?;
    let holders = listed.find(name)?;
    if is_store_name(name) && holders.len() > 1 {
        let holders = text::join(holders.iter().map(|(node, _)| node));
        return Err(AdminError::Invalid(format!(
            "{holders} have a {name}: choose one with --node"
        )));
    }
    check_admin(client, holders[0].0, name).await?;
    let destination = Destination::lock(client, dir)?;
    let mut folder = match destination.open(name)? {
        Some(folder) => folder,
        None => destination.create(name, None)?,
    };
    let holders: Vec<NodeId> = holders.iter().map(|(node, _)| *node).collect();
    let silent = if is_store_name(name) { Vec::new() } else { listed.silent() };
    fetch_into(client, &mut folder, &holders, silent, progress).await
}

/// Fails before a folder is made if the certificate does not allow a fetch.
async fn check_admin(client: &Client, node: NodeId, name: &str) -> Result<(), AdminError> {
    match client.begin_fetch(node, name, answer_time(client)).await {
        Err(error) if error.code() == Some(FailureCode::Forbidden) => {
            Err(AdminError::of(format!("snapshot fetch at {node}"))(error))
        }
        _ => Ok(()),
    }
}

/// Fetches the files of `holders`. `failed` are other nodes that may have such files.
pub(super) async fn fetch_into(
    client: &Client,
    folder: &mut Folder,
    holders: &[NodeId],
    mut failed: Vec<(NodeId, String)>,
    progress: &Progress,
) -> Result<FetchReport, AdminError> {
    let name = folder.manifest.name.clone();
    failed.retain(|(node, _)| !holders.contains(node));
    let mut sizes = Vec::new();
    if is_store_name(&name) {
        sizes = report(client, holders).await.holders(&name);
        let silent = holders.iter().filter(|_| sizes.is_empty());
        failed.extend(silent.map(|node| (*node, "does not list the store any more".into())));
    }
    for node in holders.iter().filter(|_| !is_store_name(&name)) {
        match written(client, *node, &name, progress).await {
            Ok(snapshot) => sizes.push((*node, snapshot.bytes)),
            Err(error) => failed.push((*node, explain(&error))),
        }
    }
    progress.set(format!("fetching {name}"), 0, sizes.iter().map(|(_, bytes)| bytes).sum());
    let path = &folder.path;
    let downloads = stream::iter(sizes).map(|(node, bytes)| {
        let download = Download::new(client, node, &name, progress);
        async move { (download.to(path).await, node, bytes, download.received.get()) }
    });
    let ended: Vec<_> = downloads.buffer_unordered(NODES_AT_ONCE).collect().await;

    let row = |(node, why): &(NodeId, String)| FetchedNode {
        node: *node,
        bytes: 0,
        received_bytes: 0,
        error: Some(why.clone()),
    };
    let mut told =
        FetchReport { nodes: failed.iter().map(row).collect(), ..FetchReport::default() };
    let parts = &mut folder.manifest.nodes;
    for (part, node, bytes, received_bytes) in ended {
        let error = part.as_ref().err().map(ToString::to_string);
        told.nodes.push(FetchedNode { node, bytes, received_bytes, error });
        match part {
            Ok(part) => {
                parts.retain(|other| other.node != node && !is_store_name(&name));
                parts.push(part);
            }
            Err(failure) => {
                told.is_hopeless |= failure.is_lasting();
                if is_store_name(&name) && failure.is_of_the_files() {
                    told.warnings.push(format!(
                        "{node} never deletes a store that cannot be fetched: if the cause stays, save the readable files on its host, and remove the folder there. `dyn snapshot list` shows the path"
                    ));
                }
                failed.push((node, failure.to_string()));
            }
        }
    }
    parts.sort_by_key(|part| part.node);
    told.nodes.sort_by_key(|row| row.node);
    conclude(client, folder, &failed, &mut told).await?;
    Ok(told)
}

/// Writes the manifest if the folder is complete, and tells the nodes if it is a backup.
async fn conclude(
    client: &Client,
    folder: &mut Folder,
    failed: &[(NodeId, String)],
    told: &mut FetchReport,
) -> Result<(), AdminError> {
    let manifest = &folder.manifest;
    (told.name, told.folder) = (manifest.name.clone(), folder.path.display().to_string());
    told.time_ms = manifest.time_ms();
    told.absent = manifest.absent_nodes().to_vec();
    let (not_whole, is_one_set) = (manifest.why_not_whole(), manifest.why_not_one_set().is_none());
    // A silent node that has joined after the snapshot has no part in it.
    let has_failed = failed
        .iter()
        .any(|(node, _)| !is_one_set || manifest.nodes.iter().any(|part| part.node == *node));
    if has_failed {
        told.problem = Some(list(failed));
        return Ok(());
    }
    told.problem = not_whole.clone().filter(|_| !manifest.is_store());
    if manifest.backup.is_some() && !is_one_set {
        told.is_hopeless = true;
        return Ok(());
    }
    folder.finish()?;
    (told.finished, told.whole_cluster) = (true, not_whole.is_none());
    told.complete = told.whole_cluster || folder.manifest.backup.is_none();
    if told.whole_cluster {
        let (mut members, limit) = (member_ids(&client.view()), disk_answer_time(client));
        members.retain(|node| told.absent.iter().all(|it| it.node != *node));
        let noted =
            ask_each(client, &members, |node| client.note_backup(node, told.time_ms, limit));
        let problem = problem_of(&noted.await);
        told.warnings
            .extend(problem.map(|why| format!("the time of this backup was not noted on {why}")));
    }
    Ok(())
}
