//! `dyn snapshot`

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use dynkv_client::proto::{CreateSnapshotReply, FailureCode, Outcome, RunState, SnapshotInfo};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use dynkv_node::{restore_generation, restore_snapshot, snapshot_node};
use serde_json::json;
use tokio::time::sleep;

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{
    NodeAnswer, answer_time, ask_each, check_refused, reason, run_state, selected_host, short_row,
    unanswered, unanswered_json, unanswered_names,
};
use crate::{output, text};

/// The longest time for which nodes stop writing, so that all snapshots show the same moment.
const FREEZE: Duration = Duration::from_millis(900);

/// How often to ask nodes for their progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Copy the data of nodes while they serve, and restore it
#[derive(Debug, Args)]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    Create(Create),
    List(List),
    Restore(Restore),
}

/// Take a snapshot of all nodes, and wait until it is complete
///
/// Each node writes its data to a file in its own data directory. Copy the files to another place:
/// on the same disk they are no backup. All files show the same moment, so that the whole cluster
/// can be restored from them. For that, writes wait for some milliseconds. Writing the files is
/// background work. Needs an admin's certificate.
#[derive(Debug, Args)]
struct Create {
    /// The name of the snapshot [default: the time, for example 20260131-120000]
    name: Option<String>,
    /// Only this node or host
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// List the snapshots on the nodes
#[derive(Debug, Args)]
struct List {
    /// Only this node or host
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print them as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Make a data directory from a snapshot
///
/// Run this on the node's host, while the node is stopped. Then start the node on the new
/// directory. It copies what it lacks from the other nodes, and serves a partition when it has
/// everything. If garbage was collected since the snapshot, the node does not use its data, because
/// deleted values could come back.
///
/// If all nodes have lost their data, restore snapshots of the same name on all of them, with
/// --whole-cluster.
#[derive(Debug, Args)]
struct Restore {
    /// The snapshot, or those of all nodes of a host: each of these gets a folder in DIR
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The new data directory
    #[arg(long, value_name = "DIR", value_parser = crate::typed::place_parser())]
    data_dir: PathBuf,
    /// All nodes of the cluster are restored from snapshots of the same name, and none of them runs
    #[arg(long)]
    whole_cluster: bool,
    /// Nodes refuse disks of another generation. If you repeat a restore, give all nodes a number
    /// above that of the last one [default: one above that of the snapshot]
    #[arg(long, value_name = "NUMBER", requires = "whole_cluster")]
    generation: Option<u16>,
}

impl Snapshot {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
            SnapshotCommand::Create(create) => create.run(),
            SnapshotCommand::List(list) => list.run(),
            SnapshotCommand::Restore(restore) => restore.run(),
        }
    }
}

/// The time as the name of a snapshot: `20260131-120000`.
fn name_of(time: SystemTime) -> String {
    let ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let digits: String = text::utc(ms).chars().filter(char::is_ascii_digit).collect();
    let (date, time) = digits.split_at(8);
    format!("{date}-{time}")
}

impl Create {
    fn run(self) -> Result<Exit, CliError> {
        let name = self.name.clone().unwrap_or_else(|| name_of(SystemTime::now()));
        block_on(async {
            let client = self.connection.client().await?;
            let nodes = selected_host(&client.view(), self.node)?;
            let limit = answer_time(&client);
            let frozen =
                ask_each(&client, &nodes, |node| client.freeze(node, FREEZE).timeout(limit)).await;
            let silent = unanswered_names(&check_refused("snapshot create", frozen)?);
            let taken = ask_each(&client, &nodes, |node| {
                client.create_snapshot(node, name.clone()).timeout(limit)
            });
            let taken = check_refused("snapshot create", taken.await)?;
            let complete = wait(&client, &name, &taken).await?;
            let is_one_moment = silent.is_empty()
                && taken.iter().all(|row| row.answer.as_ref().is_ok_and(|taken| taken.frozen));
            self.report(&name, &taken, &complete, is_one_moment)
        })
    }

    fn report(
        &self,
        name: &str,
        taken: &[NodeAnswer<CreateSnapshotReply>],
        complete: &[NodeAnswer<SnapshotInfo>],
        is_one_moment: bool,
    ) -> Result<Exit, CliError> {
        let whole = complete.iter().all(|row| row.answer.is_ok());
        if self.json {
            let rows = complete.iter().map(|row| row.with(info_json));
            output::json(&json!({
                "name": name,
                "complete": whole,
                "one_moment": is_one_moment,
                "snapshots": rows.collect::<Vec<_>>(),
            }))?;
        } else {
            let rows = complete.iter().map(|row| match &row.answer {
                Ok(info) => info_row(row.node, info),
                Err(error) => short_row(row.node, "failed", reason(error)),
            });
            output::line(table(rows.collect()))?;
        }
        if !whole {
            let missing = unanswered_names(complete);
            let text = format!(
                "snapshot {name} is not complete, because {missing} did not take part: solve that, then take another one"
            );
            let is_certain =
                unanswered(complete).iter().all(|(_, error)| error.outcome() == Outcome::NotDone);
            return Err(if is_certain { CliError::Refused(text) } else { CliError::Unknown(text) });
        }
        if !is_one_moment && taken.len() > 1 {
            return Err(CliError::Unknown(format!(
                "the files of snapshot {name} show different moments, because a node was slow: single nodes can be restored from them, but not the whole cluster; take another snapshot"
            )));
        }
        Ok(Exit::Ok)
    }
}

/// Waits until the nodes have written their files.
async fn wait(
    client: &Client,
    name: &str,
    taken: &[NodeAnswer<CreateSnapshotReply>],
) -> Result<Vec<NodeAnswer<SnapshotInfo>>, CliError> {
    let bar = output::progress(0, "{spinner} {msg}, {bytes}, {binary_bytes_per_sec}");
    let limit = answer_time(client);
    let mut done: Vec<NodeAnswer<SnapshotInfo>> = Vec::new();
    for row in taken {
        let node = row.node;
        let answer = match &row.answer {
            Err(error) => Err(error.clone()),
            Ok(_) => loop {
                // A node that restarts forgets the snapshot, and does not complete it.
                let all = match client.snapshots(node).timeout(limit).await {
                    Ok(reply) => reply.snapshots,
                    Err(error) => break Err(error),
                };
                let failed = |message: String| Error::NotDone {
                    code: FailureCode::Storage,
                    node: Some(node),
                    message,
                };
                match all.into_iter().find(|info| info.name == name) {
                    None => break Err(failed("the node has stopped before the end".into())),
                    Some(info) if info.state == RunState::Running => {
                        bar.set_message(format!("{node} writes its snapshot"));
                        bar.set_position(info.bytes);
                        sleep(POLL_INTERVAL).await;
                    }
                    Some(info) if info.state == RunState::Done => break Ok(info),
                    Some(info) => break Err(failed(info.error)),
                }
            },
        };
        done.push(NodeAnswer { node, answer });
    }
    bar.finish_and_clear();
    Ok(done)
}

impl List {
    fn run(self) -> Result<Exit, CliError> {
        block_on(async {
            let client = self.connection.client().await?;
            let nodes = selected_host(&client.view(), self.node)?;
            let limit = answer_time(&client);
            let answers =
                ask_each(&client, &nodes, |node| client.snapshots(node).timeout(limit)).await;
            let answers = check_refused("snapshot list", answers)?;
            let found = || {
                let answered = answers.iter().filter_map(NodeAnswer::answered);
                answered.flat_map(|(node, reply)| reply.snapshots.iter().map(move |s| (node, s)))
            };
            if self.json {
                let of = |(node, info): (NodeId, &SnapshotInfo)| {
                    crate::json::merged(json!({"node": node.to_string()}), info_json(info))
                };
                output::json(&json!({
                    "snapshots": found().map(of).collect::<Vec<_>>(),
                    "unanswered": unanswered_json(&answers),
                }))?;
            } else if found().next().is_none() {
                output::note("there are no snapshots");
            } else {
                output::line(table(found().map(|(node, info)| info_row(node, info)).collect()))?;
            }
            match unanswered_names(&answers) {
                silent if silent.is_empty() => Ok(Exit::Ok),
                silent => Err(CliError::Unknown(format!("no answer from {silent}"))),
            }
        })
    }
}

fn table(rows: Vec<[String; 6]>) -> String {
    output::table(["node", "state", "name", "time", "size", "file"], &[4], rows)
}

fn info_row(node: NodeId, info: &SnapshotInfo) -> [String; 6] {
    let state = match info.state {
        RunState::Done => "complete",
        state => run_state(state),
    };
    let file = if info.error.is_empty() { info.path.clone() } else { info.error.clone() };
    [
        node.to_string(),
        state.into(),
        info.name.clone(),
        text::utc(info.time_ms),
        text::bytes(info.bytes),
        file,
    ]
}

fn info_json(info: &SnapshotInfo) -> serde_json::Value {
    json!({
        "name": info.name,
        "time_ms": info.time_ms,
        "bytes": info.bytes,
        "state": run_state(info.state),
        "failure": info.error,
        "path": info.path,
    })
}

impl Restore {
    fn run(self) -> Result<Exit, CliError> {
        let mut folders = Vec::new();
        for file in &self.files {
            let folder = match self.files.len() {
                1 => self.data_dir.clone(),
                _ => self.data_dir.join(snapshot_node(file)?.as_str()),
            };
            if folders.contains(&folder) {
                return Err(CliError::Usage(format!(
                    "nothing was restored, because {} is a second snapshot of its node: give one file for each node",
                    file.display()
                )));
            }
            folders.push(folder);
        }
        let mut generation = None;
        for (file, folder) in self.files.iter().zip(&folders) {
            // A disk id of 0 would mean that it is not known.
            let new_disk = (!self.whole_cluster).then(|| rand::random::<u64>().max(1));
            let restored = match self.generation {
                Some(generation) => restore_generation(file, folder, generation)?,
                None => restore_snapshot(file, folder, new_disk)?,
            };
            output::note(format_args!(
                "restored {} of node {} as of {} to {}: start the node on this directory",
                text::count(restored.records, "record"),
                restored.node,
                text::utc(restored.time_ms),
                self.data_dir.display()
            ));
            generation = restored.generation;
        }
        if let Some(generation) = generation {
            output::note(format_args!(
                "the cluster continues as generation {generation}, and refuses disks of any other. If an earlier restore had this number, restore all nodes with a greater --generation"
            ));
            output::note(
                "credentials that were revoked after the snapshot work again: revoke them",
            );
        }
        Ok(Exit::Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_name_is_the_time() {
        let time = UNIX_EPOCH + Duration::from_secs(951_782_399);
        assert_eq!(name_of(time), "20000228-235959");
    }
}
