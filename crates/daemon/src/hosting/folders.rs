//! Finds the folder of each node in the data directory of a process.
//!
//! A single node uses the directory itself, and several nodes get a folder each in it. A node that
//! has data keeps its place when the process gets more nodes or fewer.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use dynkv_admin::text;
use dynkv_client::ring::NodeId;

use crate::DaemonError;
use crate::cores::host_of;

/// The folder of the node `id`. `all` are the nodes of the process.
pub(super) fn folder_of(dir: &Path, id: NodeId, all: &[NodeId]) -> Result<PathBuf, DaemonError> {
    let own = dir.join(id.as_str());
    let is_at_top = match owner(dir) {
        Some(owner) => owner == id,
        // The first node reports a damaged directory, instead of starting beside it as a new disk.
        None => has_data(dir) && all.first() == Some(&id),
    };
    let folder = match (is_at_top, has_data(&own)) {
        (true, true) => Err(DaemonError::Usage(format!(
            "node {id} has data in both {} and {}: give it a data directory with only the current one",
            dir.display(),
            own.display()
        ))),
        (true, false) => Ok(dir.into()),
        (false, false) if all.len() == 1 => Ok(dir.into()),
        (false, _) => Ok(own),
    }?;
    match later_folder(dir, &folder, id) {
        Some(later) => Err(DaemonError::Refused(format!(
            "node {id} was restored to {0}, or has run there, since it last ran on {1}: set data_dir to {0}, or move that folder elsewhere to go on with {1}",
            later.display(),
            dir.display()
        ))),
        None => Ok(folder),
    }
}

/// The folders of all nodes that have data in `dir`. Without any, it is `dir`, so that opening it
/// gives the error.
pub fn node_folders(dir: &Path) -> Vec<PathBuf> {
    let inner = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    // A folder with another name is a copy, which no node uses.
    let is_used = |folder: &PathBuf| owner(folder).is_some_and(|id| folder.ends_with(id.as_str()));
    let mut folders = Vec::from_iter(inner.filter(is_used));
    if has_data(dir) || folders.is_empty() {
        folders.push(dir.into());
    }
    folders.sort();
    folders
}

/// A data directory inside `dir` that has superseded the node's `folder`. Each restore and each
/// start writes `node.json`. A copy of the stopped node supersedes nothing.
fn later_folder(dir: &Path, folder: &Path, id: NodeId) -> Option<PathBuf> {
    let written_at = |folder: &Path| fs::metadata(folder.join("node.json")).ok()?.modified().ok();
    let is_copy = |other: &Path| {
        ["node.json", "store/synced"]
            .iter()
            .all(|file| fs::read(other.join(file)).ok() == fs::read(folder.join(file)).ok())
    };
    let is_later = |other: &Path| {
        owner(other) == Some(id) && written_at(other) > written_at(folder) && !is_copy(other)
    };
    let mut inner = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    inner.find(|inner| is_later(inner) || is_later(&inner.join(id.as_str())))
}

/// Warns of nodes that have data in `dir`, and are not among `all`.
///
/// Refuses the directory of another host. The nodes `all` may run elsewhere, and would count as
/// lost disks here. A single node makes this check itself.
pub(super) fn check_others(dir: &Path, all: &[NodeId]) -> Result<(), DaemonError> {
    let folders = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let folders = folders.chain((all.len() > 1).then(|| dir.into()));
    let (own, others): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        folders.filter_map(|folder| owner(&folder)).partition(|id| all.contains(id));
    if others.is_empty() {
        return Ok(());
    }
    let (dir, others) = (dir.display(), text::join(others));
    match host_of(all) {
        Some(host) if own.is_empty() => Err(DaemonError::Refused(format!(
            "the data directory {dir} belongs to {others}, and the certificates are those of host {host}: install the files of this host, or give a new host an empty directory"
        ))),
        _ => {
            tracing::warn!(
                "{dir} has data of {others} without a certificate: unless these nodes have left, issue the certificates again with the cores of this host"
            );
            Ok(())
        }
    }
}

fn has_data(folder: &Path) -> bool {
    folder.join("node.json").exists() || folder.join("store").exists()
}

fn owner(folder: &Path) -> Option<NodeId> {
    let identity: serde_json::Value =
        serde_json::from_slice(&fs::read(folder.join("node.json")).ok()?).ok()?;
    identity["node"].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_data_keeps_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let (top, [a, b]) = (dir.path(), ["a", "a-2"].map(|id| id.parse().unwrap()));
        let fill = |folder: &Path, node: NodeId| {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join("node.json"), format!(r#"{{"node": "{node}"}}"#)).unwrap();
        };
        assert_eq!(folder_of(top, a, &[a]).unwrap(), top);
        assert_eq!(folder_of(top, a, &[a, b]).unwrap(), top.join("a"));
        fill(top, a);
        fill(&top.join("a-2"), b);
        assert_eq!(folder_of(top, a, &[a, b]).unwrap(), top);
        assert_eq!(folder_of(top, b, &[b]).unwrap(), top.join("a-2"));
        assert!(check_others(top, &[a]).is_ok());
        fill(&top.join("copy"), b);
        let own = fs::File::open(top.join("a-2/node.json")).unwrap();
        own.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(folder_of(top, b, &[a, b]).is_ok());
        fs::write(top.join("node.json"), "damaged").unwrap();
        assert_eq!(folder_of(top, a, &[a, b]).unwrap(), top);
        fill(&top.join("a"), a);
        assert!(folder_of(top, a, &[a, b]).is_err());
    }
}
