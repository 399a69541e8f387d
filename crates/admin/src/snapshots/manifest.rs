//! The manifest, which describes a folder with a fetched snapshot or store.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use dynkv_client::proto::{Past, is_snapshot_name, is_store_name};
use dynkv_client::ring::{HostId, NodeId};
use serde::{Deserialize, Serialize};

use crate::error::AdminError;
use crate::hosts::is_named_after;
use crate::text;

/// The name of the manifest in a folder whose files are all fetched, and before that.
pub(super) const FINISHED: &str = "manifest.json";
pub(super) const UNFINISHED: &str = "manifest.partial";

/// The format of a manifest with absent members. All others have format 1.
pub(super) const FORMAT: u32 = 2;

/// Limit for the size of a manifest.
const BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The content of a folder that [`fetch`](super::fetch()) or [`back_up`](super::back_up) wrote.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The format of the manifest.
    pub dynkv_backup: u32,
    /// The name of the snapshot or the store.
    pub name: String,
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the cluster's founding.
    pub founding: String,
    /// The latest restore of the whole cluster, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub past: Option<Past>,
    /// Present if [`back_up`](super::back_up) took the snapshot.
    pub backup: Option<Origin>,
    /// The files of each node.
    pub nodes: Vec<Part>,
    /// Present if a backup has left out members, or is incomplete. Its files show one moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent: Option<Absence>,
}

/// The members of which a backup has no files.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Absence {
    /// The members.
    pub nodes: Vec<AbsentNode>,
    /// Why the backup may lack acknowledged writes; `None` if the other members had them all.
    pub incomplete: Option<String>,
}

/// A member of which a backup has no file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AbsentNode {
    /// The node.
    pub node: NodeId,
    /// Its host, or empty.
    pub host: String,
    /// Why it was left out.
    pub reason: String,
}

/// The snapshot that a backup has taken. A backup deletes nothing else.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Origin {
    /// The number that its files have in common.
    pub set: u64,
    /// The nodes that were asked to take it.
    pub members: Vec<NodeId>,
    /// Whether it has a default name, so that later backups may delete it.
    pub rotates: bool,
}

/// The files of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Part {
    /// The node.
    pub node: NodeId,
    /// Its host, or empty.
    pub host: String,
    /// When the files were written by the node's clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// The number that the files of one snapshot have in common; 0 for a store, and for files
    /// without such a number.
    pub set: u64,
    /// The number of nodes that make up the whole cluster; 0 if this file may show another moment.
    pub set_size: u32,
    /// The one file of a snapshot, or all files of a store.
    pub files: Vec<ManifestFile>,
}

/// A file in the folder.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ManifestFile {
    /// Its path in the folder, with `/`.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// Its xxh3-64 hash, in hexadecimal digits.
    pub xxh3: String,
}

/// The file or folder that has the copy of a node.
pub(super) fn target(name: &str, node: NodeId) -> String {
    if is_store_name(name) { "store".into() } else { format!("{name}.{node}.snapshot") }
}

/// Whether `path` is relative, and its names have only letters, digits, `.`, `_` and `-`.
pub(super) fn is_plain(path: &str) -> bool {
    let is_good = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    path.split('/').all(|name| !["", ".", ".."].contains(&name) && name.chars().all(is_good))
}

/// The place of `path` in `folder`. Every path from a node or from a manifest passes here.
///
/// # Errors
/// If it could be outside the folder: if it is absolute, has `..`, or leads through a link.
pub(super) fn inside(folder: &Path, path: &str) -> io::Result<PathBuf> {
    if !is_plain(path) {
        return Err(io::Error::other(format!("'{}' is no plain path", path.escape_debug())));
    }
    let mut place = folder.to_owned();
    for name in path.split('/') {
        place.push(name);
        if fs::symlink_metadata(&place).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            return Err(io::Error::other(format!("{name} is a link or a special file")));
        }
    }
    Ok(place)
}

impl Manifest {
    /// Reads the manifest of a folder whose fetch has ended.
    pub fn read(folder: &Path) -> Result<Manifest, AdminError> {
        let shown = folder.display();
        match Manifest::read_file(folder, FINISHED)? {
            Some(manifest) => Ok(manifest),
            None if folder.join(UNFINISHED).exists() => Err(AdminError::Refused(format!(
                "{shown} is not complete, because its fetch has not ended: repeat the command that wrote it, or use another backup"
            ))),
            None => {
                let inner = fs::read_dir(folder).into_iter().flatten().flatten();
                let inner = inner.map(|entry| entry.path()).filter(|it| it.join(FINISHED).exists());
                Err(AdminError::Invalid(match inner.max() {
                    Some(one) => format!(
                        "{shown} is not a backup, but contains backups: name one of them, such as {}",
                        one.display()
                    ),
                    None => format!(
                        "{shown} has no {FINISHED}: name the folder of one backup, or snapshot files"
                    ),
                }))
            }
        }
    }

    pub(super) fn read_file(folder: &Path, file: &str) -> Result<Option<Manifest>, AdminError> {
        let refused = |why: String| {
            AdminError::Refused(format!("{} cannot be used: {why}", folder.join(file).display()))
        };
        let mut bytes = Vec::new();
        let opened = inside(folder, file).and_then(File::open);
        match opened.and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(refused(format!(
                    "{error}; only its owner may read a backup, so give this user a copy (`chown -R`)"
                )));
            }
            read => read.map_err(|error| refused(error.to_string()))?,
        };
        Manifest::parse(&bytes).map(Some).map_err(refused)
    }

    fn parse(bytes: &[u8]) -> Result<Manifest, String> {
        let damaged = |why: &dyn std::fmt::Display| {
            format!("it is damaged ({why}); use another backup, or name the snapshot files")
        };
        let json: serde_json::Value = serde_json::from_slice(bytes).map_err(|it| damaged(&it))?;
        if let Some(format) = json["dynkv_backup"].as_u64().filter(|it| *it > FORMAT.into()) {
            return Err(format!(
                "it has format {format}, and this version knows format {FORMAT}; use the version that wrote it"
            ));
        }
        let manifest: Manifest = serde_json::from_value(json).map_err(|it| damaged(&it))?;
        if !is_snapshot_name(&manifest.name) && !manifest.is_store() {
            return Err(damaged(&"its name is not valid"));
        }
        let mut nodes = BTreeSet::new();
        for Part { node, files, .. } in &manifest.nodes {
            let has_own_files = match manifest.is_store() {
                true => files.iter().all(|file| file.path.starts_with("store/")),
                false => matches!(&files[..], [file] if file.path == target(&manifest.name, *node)),
            };
            if !has_own_files || !nodes.insert(node) {
                return Err(damaged(&format!("it names wrong files for {node}")));
            }
        }
        Ok(manifest)
    }

    /// Whether the folder holds a store that was set aside, and not a snapshot.
    pub fn is_store(&self) -> bool {
        is_store_name(&self.name)
    }

    /// The members that a backup has left out.
    pub fn absent_nodes(&self) -> &[AbsentNode] {
        self.absent.as_ref().map_or(&[], |absence| &absence.nodes)
    }

    /// The nodes whose files belong to a backup.
    pub(super) fn sources(&self) -> Vec<NodeId> {
        let asked = self.backup.iter().flat_map(|origin| origin.members.iter().copied());
        asked.filter(|node| self.absent_nodes().iter().all(|it| it.node != *node)).collect()
    }

    /// Why the whole cluster cannot be restored from these files; `None` if it can.
    pub fn why_not_whole(&self) -> Option<String> {
        self.why_not_one_set().or_else(|| {
            let why = self.absent.as_ref()?.incomplete.as_ref()?;
            let nodes = text::join(self.absent_nodes().iter().map(|it| it.node));
            Some(if nodes.is_empty() {
                why.clone()
            } else {
                format!("it lacks {nodes}, and {why}")
            })
        })
    }

    /// Why the files do not show all members, except for the absent ones, at one moment.
    pub(super) fn why_not_one_set(&self) -> Option<String> {
        let Some(first) = self.nodes.first() else { return Some("it has no files".into()) };
        let (found, wanted) = (self.nodes.len(), first.set_size as usize);
        if self.nodes.iter().any(|part| part.set == 0) {
            Some("the version that took it did not note whether the files show one moment".into())
        } else if self.nodes.iter().any(|part| part.set != first.set) {
            Some("its files come from different snapshots of the same name".into())
        } else if let (Some(origin), Some(_)) = (&self.backup, &self.absent) {
            let nodes: BTreeSet<NodeId> = self.nodes.iter().map(|part| part.node).collect();
            (first.set != origin.set || nodes != BTreeSet::from_iter(self.sources()))
                .then(|| "its files are not those that the backup has taken".into())
        } else if self.nodes.iter().any(|part| part.set_size == 0) {
            Some("its files do not show all members at one moment".into())
        } else {
            let nodes = text::join(self.nodes.iter().map(|part| part.node));
            (found != wanted)
                .then(|| format!("it has the files of {found} of {wanted} nodes ({nodes})"))
        }
    }

    /// When the snapshot was taken. It is the median, so one wrong clock does not change it.
    pub fn time_ms(&self) -> u64 {
        let mut times: Vec<u64> = self.nodes.iter().map(|part| part.time_ms).collect();
        times.sort_unstable();
        times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }

    /// The parts of the host `name`, or else only that of the node `name`.
    ///
    /// The id of a node stands for the nodes of its host that are named after it.
    pub fn parts_of(&self, name: NodeId) -> Vec<&Part> {
        let nodes = self.nodes_of(name);
        self.nodes.iter().filter(|part| nodes.contains(&part.node)).collect()
    }

    /// The nodes of [`parts_of`](Manifest::parts_of), and the absent ones that `name` stands for.
    pub fn nodes_of(&self, name: NodeId) -> Vec<NodeId> {
        let absent = self.absent_nodes().iter().map(|it| (&it.node, &it.host));
        let all = self.nodes.iter().map(|part| (&part.node, &part.host)).chain(absent);
        let all = all.map(|(node, host)| (*node, HostId::of(node, host)));
        let first = all.clone().find(|(node, _)| *node == name);
        let belongs = |(node, host): &(NodeId, HostId<'_>)| {
            let has_name = host.name() == name.as_str();
            first.map_or(has_name, |(_, first)| {
                is_named_after(*node, name) && (has_name || *host == first)
            })
        };
        all.filter(belongs).map(|(node, _)| node).collect()
    }
}
