//! Takes a snapshot of the whole cluster, fetches it, and removes what is no longer needed.
//!
//! Invariants:
//!
//! - A backup is complete only if its files show one moment, and [`Holdings`] says that their disks
//!   have all writes. Until that answer, its manifest calls it incomplete.
//! - A complete backup is deleted only after a newer complete one is verified and synced, and only
//!   if no member had a disk that lacked its data. Otherwise it may have the last copies.
//! - Only files that a backup has written are deleted. Before it takes a snapshot, a backup notes
//!   the set and the nodes in its folder, and a node deletes only a snapshot of that set.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dynkv_client::Client;
use dynkv_client::proto::{
    DeleteSnapshot, FailureCode, Holdings, RedundancyReply, TakeSnapshot, is_snapshot_name,
};
use dynkv_client::ring::NodeId;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::absent::Coverage;
use super::fetch::{FetchReport, fetch_into};
use super::folder::{Destination, Folder};
use super::manifest::{Absence, AbsentNode, Origin};
use super::nodes::{Snapshot, SnapshotsReport, delete_with, failures, list, problem_of, report};
use super::progress::Progress;
use super::take::{all_written, default_name, new_set, take_set};
use crate::error::AdminError;
use crate::nodes::{NodeAnswer, answer_time, ask_each, check_founded, member_ids};
use crate::text;

/// The default name of a backup begins with this.
const PREFIX: &str = "backup-";

/// A backup without a name continues one that was interrupted less than this time ago.
const RESUMED_WITHIN: Duration = Duration::from_secs(60 * 60);

/// Limit for the snapshots of one run, if their files show different moments.
const ATTEMPTS: usize = 3;

/// A node that has not paused its writes by then is late. The others still pause at that time.
const FREEZE_WITHIN: Duration = Duration::from_millis(600);

/// Why a backup is incomplete until its disks are judged. No run continues such a backup.
const UNJUDGED: &str = "it was interrupted before its disks were checked";

/// The number of incomplete backups that stay beside the complete ones.
const INCOMPLETE_KEPT: usize = 2;

/// The choices for [`back_up`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupOptions {
    /// The name of the backup. Later backups never delete one that has a name of the caller's.
    /// Default: `backup-` and the time.
    pub name: Option<String>,
    /// The number of complete backups with default names that stay, beside the latest two
    /// incomplete ones. Default: all.
    pub keep: Option<NonZeroUsize>,
}

struct Run<'a> {
    client: &'a Client,
    /// The members that answered at the start.
    members: Vec<NodeId>,
    /// The other members, with the reasons.
    silent: Vec<(NodeId, String)>,
    /// Why an older backup may have data that a complete new one lacks.
    doubt: Option<String>,
    destination: Destination,
    progress: &'a Progress,
    removed: Vec<String>,
    warnings: Vec<String>,
}

/// The files of one snapshot, and the holdings just before and after its moment.
struct Taken {
    rows: Vec<NodeAnswer<Snapshot>>,
    late: Vec<NodeId>,
    before: Holdings,
    after: Holdings,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Complete,
    Incomplete,
}

fn why_incomplete(folder: &Folder) -> Option<&str> {
    folder.manifest.absent.as_ref()?.incomplete.as_deref()
}

fn kind_of(folder: &Folder) -> Kind {
    if why_incomplete(folder).is_some() { Kind::Incomplete } else { Kind::Complete }
}

fn refused(why: impl std::fmt::Display) -> AdminError {
    AdminError::Refused(format!("no backup was made, because {why}"))
}

fn rotates(folder: &Folder) -> bool {
    folder.manifest.backup.as_ref().is_some_and(|origin| origin.rotates)
}

/// Refuses while partitions wait for lost disks. Returns the state of each disk.
async fn check_disks(
    client: &Client,
    members: &[NodeId],
) -> Result<Vec<NodeAnswer<RedundancyReply>>, AdminError> {
    let limit = answer_time(client);
    let rows = ask_each(client, members, |node| client.redundancy(node, limit).boxed()).await;
    if rows.iter().filter_map(NodeAnswer::answered).any(|(_, reply)| reply.waiting > 0) {
        return Err(refused(
            "partitions wait for lost disks, so a snapshot may lack keys: see `dyn diag`. `dyn snapshot create` and `dyn snapshot fetch` save the remaining data",
        ));
    }
    Ok(rows)
}

/// The members that answer, but serve no requests, each with the reason. Their disks may be empty.
async fn not_serving(client: &Client, members: &[NodeId]) -> Vec<(NodeId, String)> {
    let limit = answer_time(client);
    let rows = ask_each(client, members, |node| client.status(node).timeout(limit)).await;
    let idle = rows.iter().filter_map(NodeAnswer::answered).filter(|(_, status)| !status.serving);
    idle.map(|(node, _)| (node, "does not serve".into())).collect()
}

/// Why a disk may lack its data, if one may.
fn doubt(rows: &[NodeAnswer<RedundancyReply>]) -> Option<String> {
    let replies = || rows.iter().filter_map(NodeAnswer::answered);
    // A node on an empty directory begins its refill only when it has learned the history.
    let histories: Vec<_> = replies().map(|(_, reply)| reply.view).collect();
    let differ = histories.iter().any(|history| *history != histories[0]);
    match replies().find(|(_, reply)| reply.is_refilling) {
        Some((node, _)) => Some(format!("the disk of {node} is being refilled")),
        None if differ => Some("the members have different histories".into()),
        None => problem_of(rows),
    }
}

/// Whether to fetch these files. A late node is left out only in the last attempt.
fn is_usable(rows: &[NodeAnswer<Snapshot>], late: &[NodeId], is_last: bool) -> bool {
    let written = || rows.iter().filter_map(NodeAnswer::answered);
    let in_time = written().filter(|(node, _)| !late.contains(node)).count();
    in_time > 0 && (is_last || in_time == written().count())
}

/// Names the snapshots that backups have left on the nodes, for example those to another folder.
fn left_on_nodes(listed: &SnapshotsReport) -> Option<String> {
    let names = listed.snapshots.iter().map(|it| it.item.name.as_str());
    let names: BTreeSet<&str> = names.filter(|name| name.starts_with(PREFIX)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the nodes still keep {}: unless another backup is running, free that space with `dyn snapshot delete`",
            text::join(names)
        )
    })
}

/// Takes a snapshot of the whole cluster, fetches it into a new folder of `dir`, and deletes it on
/// the nodes. If the report is not `finished`, a repeated call continues.
///
/// It goes on without members that fail. If too many do, the backup is kept, but not `complete`.
pub async fn back_up(
    client: &Client,
    dir: &Path,
    options: &BackupOptions,
    progress: &Progress,
) -> Result<FetchReport, AdminError> {
    if let Some(name) = options.name.as_ref().filter(|name| !is_snapshot_name(name)) {
        return Err(AdminError::Invalid(format!(
            "'{}' cannot be the name of a backup: use up to 64 letters, digits, - and _",
            name.escape_debug()
        )));
    }
    check_founded(client)?;
    let mut members = member_ids(&client.view());
    let listed = report(client, &members).await.check_allowed()?;
    let mut silent = listed.silent();
    members.retain(|member| silent.iter().all(|(node, _)| node != member));
    if members.is_empty() {
        return Err(refused(format_args!("no member answers ({}): see `dyn diag`", list(&silent))));
    }
    let disks = check_disks(client, &members).await?;
    silent.extend(not_serving(client, &members).await);
    members.retain(|member| silent.iter().all(|(node, _)| node != member));
    if members.is_empty() {
        return Err(refused(format_args!("no member serves ({}): see `dyn diag`", list(&silent))));
    }
    let destination = Destination::lock(client, dir)?;
    let mut run = Run {
        client,
        members,
        silent,
        doubt: doubt(&disks),
        destination,
        progress,
        removed: Vec::new(),
        warnings: Vec::new(),
    };
    let name = options.name.as_deref();
    let resumed = match run.tidy(name, &listed).await {
        Some(folder) => run.fetch(folder).await?.ok(),
        None => None,
    };
    let mut told = match resumed {
        Some(told) => {
            let name = &told.name;
            // Its manifest does not tell by which rules, or by which release, it was judged.
            if !told.absent.is_empty() {
                run.doubt.get_or_insert_with(|| "the continued backup lacks members".into());
            }
            run.warnings.push(format!(
                "this run continues the unfinished backup {name}, which lacks all later writes"
            ));
            told
        }
        None => run.begin(name).await?,
    };
    if !told.absent.is_empty() {
        let absent: Vec<_> = told.absent.iter().map(|it| (it.node, it.reason.clone())).collect();
        run.warnings.push(format!("this backup has no file of {}", list(&absent)));
    }
    if let Some(keep) = options.keep.filter(|_| told.finished) {
        run.prune(&told.name, INCOMPLETE_KEPT, Kind::Incomplete);
        let others = run.destination.backups_of_other_pasts().filter(rotates);
        let others = BTreeSet::from_iter(others.map(|folder| folder.manifest.name));
        if !others.is_empty() {
            run.warnings.push(format!(
                "--keep neither counts nor deletes {}, which a restore separates from this cluster: see docs/backup.md",
                text::join(others)
            ));
        }
        match run.doubt.take() {
            _ if !told.complete => {}
            None => run.prune(&told.name, keep.get(), Kind::Complete),
            Some(why) => {
                run.warnings.push(format!("no complete backup was deleted, because {why}"));
            }
        }
    }
    if told.finished {
        run.warnings.extend(left_on_nodes(&report(client, &run.members).await));
    }
    told.removed = run.removed;
    told.warnings.extend(run.warnings);
    Ok(told)
}

impl Run<'_> {
    /// Removes what failed backups have left. Returns the backup that this run continues.
    async fn tidy(&mut self, name: Option<&str>, listed: &SnapshotsReport) -> Option<Folder> {
        let mut resumed = None;
        for folder in self.destination.backups() {
            let named = listed.snapshots.iter().filter(|it| it.item.name == folder.manifest.name);
            let holders: Vec<_> =
                named.filter(|it| it.item.failure.is_empty()).map(|it| it.node).collect();
            let is_named = name == Some(&folder.manifest.name);
            let is_recent = name.is_none() && rotates(&folder) && folder.idle() < RESUMED_WITHIN;
            let is_held = folder.manifest.sources().iter().all(|node| holders.contains(node));
            let is_judged = why_incomplete(&folder) != Some(UNJUDGED);
            if folder.is_finished {
                if !holders.is_empty() && folder.looks_intact() {
                    self.free(&folder).await;
                }
            } else if (is_named || is_recent) && is_held && is_judged && resumed.is_none() {
                resumed = Some(folder);
            } else if is_named || name.is_none() && rotates(&folder) {
                self.discard(&folder).await;
            }
        }
        resumed
    }

    /// Takes a new snapshot, and fetches it.
    async fn begin(&mut self, name: Option<&str>) -> Result<FetchReport, AdminError> {
        let by_time = || format!("{PREFIX}{}", default_name(SystemTime::now()));
        for attempt in 1..=ATTEMPTS {
            if name.is_none() && self.destination.path.join(by_time()).exists() {
                sleep(Duration::from_secs(1)).await;
            }
            let origin = Origin {
                set: TakeSnapshot::backup_set(new_set()),
                members: self.members.clone(),
                rotates: name.is_none(),
            };
            let (name, set) = (name.map_or_else(by_time, String::from), origin.set);
            if let Some(Folder { path, .. }) = self.destination.open(&name)? {
                return Err(refused(format_args!(
                    "{} exists: choose another name",
                    path.display()
                )));
            }
            if let Some((node, _)) = report(self.client, &self.members).await.holders(&name).first()
            {
                return Err(refused(format_args!(
                    "{node} has a snapshot {name}: choose another name, or use `dyn snapshot fetch`"
                )));
            }
            let mut folder = self.destination.create(&name, Some(origin))?;
            folder.note(Some(Absence { nodes: Vec::new(), incomplete: Some(UNJUDGED.into()) }))?;
            let taken = Box::pin(self.take(&name, set)).await;
            if let Ok(taken) = &taken
                && is_usable(&taken.rows, &taken.late, attempt == ATTEMPTS)
            {
                self.judge(&mut folder, taken).await?;
                return self
                    .fetch(folder)
                    .await?
                    .map_err(|why| refused(format_args!("its snapshot is of no use: {why}")));
            }
            match &taken {
                Err(AdminError::Request(_, error))
                    if error.code() == Some(FailureCode::Forbidden) =>
                {
                    self.remove(&folder, true);
                }
                _ => self.discard(&folder).await,
            }
            // The node's own advice is to delete that snapshot, which another backup may need.
            if matches!(&taken, Err(AdminError::Request(_, error)) if error.code() == Some(FailureCode::Invalid))
            {
                return Err(refused(format_args!(
                    "a node has a snapshot {name} already, perhaps of a backup that began at the same time: repeat the command later, or choose another name"
                )));
            }
            let rows = taken?.rows;
            if rows.iter().all(|row| row.answer.is_err()) {
                let why = problem_of(&rows).unwrap_or_default();
                return Err(refused(format_args!("no member has written a snapshot: {why}")));
            }
        }
        Err(refused(format_args!(
            "in {ATTEMPTS} attempts the nodes were too slow for a snapshot of one moment: see `dyn diag`"
        )))
    }

    async fn take(&self, name: &str, set: u64) -> Result<Taken, AdminError> {
        let (client, limit) = (self.client, answer_time(self.client));
        let before = client.holdings(&self.members, limit).await;
        let (begun, late) = take_set(client, &self.members, name, set, FREEZE_WITHIN).await?;
        let in_time = Vec::from_iter(self.members.iter().copied().filter(|it| !late.contains(it)));
        let after = client.holdings(&in_time, limit).await;
        let rows = all_written(client, begun, name, self.progress).await;
        Ok(Taken { rows, late, before, after })
    }

    /// Notes in the folder which members have no file of the common moment, and whether the files
    /// of the others have all writes.
    async fn judge(
        &mut self,
        folder: &mut Folder,
        Taken { rows, late, before, after }: &Taken,
    ) -> Result<(), AdminError> {
        let mut absent = BTreeMap::from_iter(self.silent.clone());
        absent.extend(late.iter().map(|node| (*node, "did not pause its writes in time".into())));
        absent.extend(failures(rows));
        // The nodes confirm only a set of all members, so they would not report a further one.
        let view = self.client.refresh().await.map_err(AdminError::of("snapshot backup"))?;
        let all = view.membership().members().map(|state| state.member.id);
        for node in all.filter(|node| !self.members.contains(node)) {
            absent.entry(node).or_insert_with(|| "has just joined, or has no known address".into());
        }
        let sources = self.members.iter().copied().filter(|it| !absent.contains_key(it)).collect();
        let incomplete = match Coverage::of(self.client, &sources, before, after).await {
            Coverage::All => None,
            Coverage::KnownBuckets => {
                self.warnings.push(Coverage::CAVEAT.into());
                self.doubt.get_or_insert_with(|| "this one could lack a bucket".into());
                None
            }
            Coverage::Partial(why) => Some(why),
        };
        if absent.is_empty() && incomplete.is_none() {
            return folder.note(None);
        }
        let nodes = absent.into_iter().map(|(node, reason)| {
            let host = view.membership().member(&node).map(|state| state.member.host.clone());
            AbsentNode { node, host: host.unwrap_or_default(), reason }
        });
        folder.note(Some(Absence { nodes: nodes.collect(), incomplete }))
    }

    /// Fetches the snapshot, and deletes it on the nodes. If it can never become a backup, discards
    /// it and returns the reason.
    async fn fetch(
        &mut self,
        mut folder: Folder,
    ) -> Result<Result<FetchReport, String>, AdminError> {
        let nodes = folder.manifest.sources();
        let told = fetch_into(self.client, &mut folder, &nodes, Vec::new(), self.progress).await?;
        if told.is_hopeless {
            self.discard(&folder).await;
            return Ok(Err(told.problem.unwrap_or_default()));
        }
        if told.finished {
            self.free(&folder).await;
        }
        Ok(Ok(told))
    }

    /// Deletes the snapshot of a backup on the nodes. Returns whether none of them has it now.
    async fn free(&mut self, folder: &Folder) -> bool {
        let (name, Some(origin)) = (&folder.manifest.name, &folder.manifest.backup) else {
            return true;
        };
        let request = DeleteSnapshot::new(name.clone(), Some(origin.set), false);
        let mut failed = failures(&delete_with(self.client, &self.members, request).await.nodes);
        failed.extend(self.silent.iter().filter(|it| origin.members.contains(&it.0)).cloned());
        if failed.is_empty() {
            return true;
        }
        let why = list(&failed);
        self.warnings.push(format!("snapshot {name} stays until the next backup on {why}"));
        false
    }

    /// Gives up an unfinished backup. Its manifest stays as long as a node may have its snapshot.
    async fn discard(&mut self, folder: &Folder) {
        let is_freed = self.free(folder).await;
        self.remove(folder, is_freed);
    }

    fn remove(&mut self, folder: &Folder, with_manifest: bool) {
        let removed = folder.remove_files();
        let removed =
            removed.and_then(|()| if with_manifest { folder.remove_rest() } else { Ok(()) });
        let path = folder.path.display();
        match removed {
            Ok(()) if folder.is_finished => self.removed.push(path.to_string()),
            Ok(()) => {}
            Err(error) => self.warnings.push(format!("{path} was not deleted completely: {error}")),
        }
    }

    /// Deletes the backups that are older than the latest `keep` of this kind. Incomplete backups
    /// displace only each other. The new one always stays, but it does not displace a later one: it
    /// may have been interrupted long ago.
    fn prune(&mut self, new: &str, keep: usize, kind: Kind) {
        let mut folders = self.destination.backups();
        folders.retain(|folder| folder.is_finished && rotates(folder));
        folders.sort_by_key(|it| Reverse(it.manifest.time_ms()));
        let mut kept = 0;
        for folder in folders {
            if kept == keep {
                if folder.manifest.name != new
                    && (kind == Kind::Complete || kind_of(&folder) == kind)
                {
                    self.remove(&folder, true);
                }
            } else if kind_of(&folder) != kind {
                continue;
            } else if folder.looks_intact() {
                kept += 1;
            } else {
                let path = folder.path.display();
                self.warnings
                    .push(format!("{path} has lost files, and does not count as a backup"));
            }
        }
    }
}
