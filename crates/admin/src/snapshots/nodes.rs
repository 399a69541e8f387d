//! Lists and deletes the snapshots on the nodes, and the stores that were set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynkv_client::proto::{
    DeleteSnapshot, DeleteSnapshotReply, FailureCode, RunState, SnapshotInfo, StoreAside,
    is_snapshot_name, is_store_name,
};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use serde::Serialize;

use crate::error::AdminError;
use crate::nodes::{NodeAnswer, Round, answer_time, ask_each, reason, run_state};
use crate::report::reports;
use crate::text;

/// The least time limit of a request that waits for a node's disk, or for its background work.
const DISK_ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// The snapshots and stores of some nodes.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct SnapshotsReport {
    /// The snapshots of each node, oldest first.
    pub snapshots: Vec<OfNode<Snapshot>>,
    /// The stores that were set aside.
    pub stores: Vec<OfNode<Store>>,
    /// When the latest snapshot that has completely left the cluster was taken.
    pub last_backup_ms: Option<u64>,
    /// The nodes that did not answer.
    pub unanswered: Vec<Unanswered>,
}

/// A snapshot or a store with its node.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct OfNode<T> {
    /// The node.
    pub node: NodeId,
    /// The snapshot or the store.
    #[serde(flatten)]
    pub item: T,
}

reports! {
    /// A node that did not answer.
    pub struct Unanswered, fn of(node: NodeId, error: Error) {
        /// The node.
        node: NodeId = node,
        /// The reason.
        error: String = error.to_string(),
        /// The reason, for programs.
        #[serde(skip)]
        source: Error = error,
    }

    /// The snapshot of one node.
    pub struct Snapshot, pub(super) fn of(info: SnapshotInfo) {
        /// Its name.
        name: String = info.name,
        /// When it was taken, in milliseconds since 1970.
        time_ms: u64 = info.time_ms,
        /// The size of its file.
        bytes: u64 = info.bytes,
        /// `running`, `done` or `failed`.
        state: &'static str = run_state(info.state),
        /// Why it failed, or empty.
        failure: String = info.error,
        /// The file on the node's host.
        path: String = info.path,
    }

    /// A store that was set aside.
    pub struct Store, fn of(store: StoreAside) {
        /// The name of its folder.
        name: String = store.name,
        /// When its files were last written, in milliseconds since 1970.
        time_ms: u64 = store.time_ms,
        /// The size of its files.
        bytes: u64 = store.bytes,
        /// Whether it was fetched. Its node deletes it only then.
        fetched: bool = store.fetched,
        /// The folder on the node's host.
        path: String = store.path,
    }

    /// The outcome of a deletion.
    pub struct DeleteReport, fn of(name: &str, nodes: Vec<NodeAnswer<Deleted>>) {
        /// The name of the snapshot or store.
        name: String = name.into(),
        /// The answer of each node.
        nodes: Vec<NodeAnswer<Deleted>> = nodes,
    }

    /// The deletion on one node.
    pub struct Deleted, fn of(reply: DeleteSnapshotReply) {
        /// Whether the node had something of this name.
        deleted: bool = reply.freed_bytes.is_some(),
        /// The size of the deleted files.
        bytes: u64 = reply.freed_bytes.unwrap_or(0),
    }
}

impl Snapshot {
    /// Whether its file is complete.
    pub fn is_complete(&self) -> bool {
        self.state == run_state(RunState::Done)
    }
}

impl SnapshotsReport {
    /// The nodes that have a snapshot or a store of this name, each with its size.
    pub fn holders(&self, name: &str) -> Vec<(NodeId, u64)> {
        let snapshots = self.snapshots.iter().map(|it| (&it.item.name, it.node, it.item.bytes));
        let stores = self.stores.iter().map(|it| (&it.item.name, it.node, it.item.bytes));
        let named = snapshots.chain(stores).filter(|(found, ..)| *found == name);
        named.map(|(_, node, bytes)| (node, bytes)).collect()
    }

    /// Fails if a node has refused the certificate's role.
    pub fn check_allowed(self) -> Result<SnapshotsReport, AdminError> {
        match self.unanswered.iter().find(|it| it.source.code() == Some(FailureCode::Forbidden)) {
            Some(it) => {
                Err(AdminError::of(format!("snapshot list at {}", it.node))(it.source.clone()))
            }
            None => Ok(self),
        }
    }

    /// The nodes that may have the name but did not answer, each with the reason.
    pub(super) fn silent(&self) -> Vec<(NodeId, String)> {
        self.unanswered.iter().map(|it| (it.node, explain(&it.source))).collect()
    }

    /// The holders of `name`, or an error if there is none.
    pub(super) fn find(&self, name: &str) -> Result<Vec<(NodeId, u64)>, AdminError> {
        let holders = self.holders(name);
        if !holders.is_empty() {
            return Ok(holders);
        }
        let unknown = self.silent();
        Err(match unknown.is_empty() {
            true => AdminError::NotFound(format!("no node has {name}: see `dyn snapshot list`")),
            false => AdminError::Refused(format!("{name} was not found, but {}", list(&unknown))),
        })
    }
}

/// Why a node has not done its part.
pub(super) fn explain(error: &Error) -> String {
    match error {
        Error::Unknown { message, .. } => message.clone(),
        other => reason(other),
    }
}

/// Nodes with their problems, in one line. Nodes with the same problem are named together.
pub(super) fn list(problems: &[(NodeId, String)]) -> String {
    let mut nodes: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for (node, why) in problems {
        let why = why.strip_prefix(&format!("node {node}: ")).unwrap_or(why);
        nodes.entry(why).or_default().insert(*node);
    }
    let lines = nodes.into_iter().map(|(why, nodes)| format!("{}: {why}", text::join(nodes)));
    lines.collect::<Vec<_>>().join("; ")
}

pub(super) fn disk_answer_time(client: &Client) -> Duration {
    client.options().timeout.max(DISK_ANSWER_WITHIN)
}

/// Refuses a text that is the name of neither a snapshot nor a store.
pub(super) fn check_name(name: &str) -> Result<(), AdminError> {
    if is_snapshot_name(name) || is_store_name(name) {
        return Ok(());
    }
    Err(AdminError::Invalid(format!(
        "'{}' is no name of a snapshot or a store: use a name that `dyn snapshot list` shows, without a path",
        name.escape_debug()
    )))
}

/// Asks `nodes` for their snapshots, and for the stores that they have set aside.
pub async fn report(client: &Client, nodes: &[NodeId]) -> SnapshotsReport {
    report_in(&Round::new(client), client, nodes).await
}

pub(crate) async fn report_in(
    round: &Round<'_>,
    client: &Client,
    nodes: &[NodeId],
) -> SnapshotsReport {
    let limit = answer_time(client);
    let (snapshots, stores) = tokio::join!(
        round.ask(nodes, |node| client.snapshots(node).timeout(limit)),
        round.ask(nodes, |node| client.stores_aside(node, limit)),
    );
    let mut report = SnapshotsReport::default();
    for (NodeAnswer { node, answer }, stores) in snapshots.into_iter().zip(stores) {
        let listed = answer.and_then(|reply| {
            let snapshots = reply.snapshots.into_iter().map(Snapshot::of);
            report.snapshots.extend(snapshots.map(|item| OfNode { node, item }));
            stores.answer
        });
        match listed {
            Ok(reply) => {
                let stores = reply.stores.into_iter().map(Store::of);
                report.stores.extend(stores.map(|item| OfNode { node, item }));
                let noted = Some(reply.backup_ms).filter(|time_ms| *time_ms > 0);
                report.last_backup_ms = report.last_backup_ms.max(noted);
            }
            Err(error) => report.unanswered.push(Unanswered::of(node, error)),
        }
    }
    report
}

/// Deletes a snapshot, or a store that was set aside, on `nodes`.
///
/// A node deletes a store only if the store was fetched. Without `force`, all members must also
/// confirm that no data lacks copies.
pub async fn delete(
    client: &Client,
    nodes: &[NodeId],
    name: &str,
    force: bool,
) -> Result<DeleteReport, AdminError> {
    check_name(name)?;
    Ok(delete_with(client, nodes, DeleteSnapshot::new(name.into(), None, force)).await)
}

pub(super) async fn delete_with(
    client: &Client,
    nodes: &[NodeId],
    request: DeleteSnapshot,
) -> DeleteReport {
    let limit = disk_answer_time(client);
    let rows = ask_each(client, nodes, |node| client.delete_snapshot(node, request.clone(), limit));
    let rows = rows.await.into_iter().map(|row| row.map(Deleted::of));
    DeleteReport::of(&request.name, rows.collect())
}

impl DeleteReport {
    /// The nodes that may still have the snapshot or the store, with the reasons.
    pub fn problem(&self) -> Option<String> {
        problem_of(&self.nodes)
    }
}

/// The nodes that have failed, with the reasons.
pub(super) fn failures<T>(rows: &[NodeAnswer<T>]) -> Vec<(NodeId, String)> {
    rows.iter().filter_map(|row| Some((row.node, explain(row.answer.as_ref().err()?)))).collect()
}

/// The [`failures`] in one line, if there are any.
pub(super) fn problem_of<T>(rows: &[NodeAnswer<T>]) -> Option<String> {
    Some(list(&failures(rows))).filter(|text| !text.is_empty())
}
