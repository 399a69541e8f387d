//! `dyn compact`

use std::time::Duration;

use clap::Args;
use dynkv_admin::{snapshots, usage};
use dynkv_client::Client;
use dynkv_client::proto::CompactReply;
use dynkv_client::ring::NodeId;
use futures_util::future::join_all;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::commands::repair::repair_for;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, answer_time, member_ids, selected_host, short_row};
use crate::{output, text};

const POLL_PERIOD: Duration = Duration::from_millis(500);

/// A node that has begun is given up after this silence, which allows for a restart.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Without a terminal, a line tells the progress at this interval.
const NOTE_PERIOD: Duration = Duration::from_secs(10);

/// Rewrite the files of nodes, so that deleted values are gone from their disks
///
/// Nodes return the space of deleted and overwritten values by themselves, but only where that is
/// worth the work. This command first repairs them, so that each has all deletes. Then it replaces
/// all their tables, blob files and journals. The nodes keep serving, and finish the present step
/// after Ctrl-C. The output names what may still hold old data, such as hints and snapshots. Needs
/// an admin's certificate. The exit code is 5 if a node or a repair has not finished.
#[derive(Debug, Args)]
pub(crate) struct Compact {
    /// The node or host [default: all nodes, at the same time]
    #[arg(value_name = "NODE")]
    node: Option<NodeId>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// The latest answer of one node.
struct Run {
    latest: NodeAnswer<CompactReply>,
    answered_at: Instant,
}

/// Something that may still hold deleted data.
#[derive(Serialize)]
struct Remnant {
    /// A name for programs.
    kind: &'static str,
    text: String,
}

impl Compact {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = selected_host(&client.view(), self.node)?;
        // A replica that has missed a delete would copy the value into its new files.
        let unrepaired = repair_for("compact", &client, &nodes).await?;
        // Before the runs, because data that goes during them may stay in the new files.
        let mut remnants = waiting_data(&client).await;
        remnants.extend(unrepaired.iter().map(|why| Remnant {
            kind: "replicas",
            text: format!("replicas that have missed a delete ({why})"),
        }));
        let first = join_all(nodes.iter().map(|node| ask(&client, *node, None))).await;
        let answers = follow(&client, first).await;
        remnants.extend(other_files(&client, &answers).await);
        if self.json {
            let nodes = Vec::from_iter(answers.iter().map(|row| {
                let error = why_undone(row);
                let bytes = row.answer.as_ref().ok().map(|reply| reply.done_bytes);
                let done = error.is_none();
                json!({"node": row.node, "done": done, "replaced_bytes": bytes, "error": error})
            }));
            output::json(&json!({"nodes": nodes, "may_hold_old_data": remnants}))?;
        } else {
            output::line(table(&answers))?;
            output::line("\nDeleted data may still be in:")?;
            for remnant in &remnants {
                output::line(format_args!("- {}", text::printable(&remnant.text)))?;
            }
        }
        let undone = answers.iter().filter(|answer| why_undone(answer).is_some());
        let undone = text::join(undone.map(|answer| answer.node));
        if undone.is_empty() && unrepaired.is_none() {
            return Ok(Exit::Ok);
        }
        let undone = if undone.is_empty() { "unrepaired replicas" } else { &undone };
        Err(CliError::Unknown(format!(
            "the files of {undone} may still hold deleted values: see the output and `dyn diag`, then repeat"
        )))
    }
}

async fn ask(client: &Client, node: NodeId, number: Option<u64>) -> NodeAnswer<CompactReply> {
    NodeAnswer { node, answer: client.compact(node, number, answer_time(client)).await }
}

impl Run {
    async fn poll(&mut self, client: &Client) {
        let Some(reply) = self.running() else { return };
        let next = ask(client, self.latest.node, Some(reply.number)).await;
        if next.answer.is_ok() || self.answered_at.elapsed() >= SILENCE_MAX {
            *self = Run { latest: next, answered_at: Instant::now() };
        }
    }

    fn running(&self) -> Option<&CompactReply> {
        self.latest.answer.as_ref().ok().filter(|reply| !reply.has_ended)
    }
}

/// Shows the progress until all runs have ended. Returns the last answers.
async fn follow(
    client: &Client,
    first: Vec<NodeAnswer<CompactReply>>,
) -> Vec<NodeAnswer<CompactReply>> {
    let runs = first.into_iter().map(|latest| Run { latest, answered_at: Instant::now() });
    let mut runs = Vec::from_iter(runs);
    let bar = output::progress(0, "{elapsed} {wide_bar} {msg}");
    let mut noted_at = Instant::now();
    while runs.iter().any(|run| run.running().is_some()) {
        sleep(POLL_PERIOD).await;
        join_all(runs.iter_mut().map(|run| run.poll(client))).await;
        let replies = || runs.iter().flat_map(|run| &run.latest.answer);
        let done: u64 = replies().map(|reply| reply.done_bytes).sum();
        let total: u64 = replies().map(|reply| reply.total_bytes).sum();
        let message = format!("{} of {} replaced", text::bytes(done), text::bytes(total));
        if bar.is_hidden() && noted_at.elapsed() >= NOTE_PERIOD {
            output::note(&message);
            noted_at = Instant::now();
        }
        bar.set_length(total);
        bar.set_position(done);
        bar.set_message(message);
    }
    bar.finish_and_clear();
    runs.into_iter().map(|run| run.latest).collect()
}

fn why_undone(row: &NodeAnswer<CompactReply>) -> Option<String> {
    row.answer.as_ref().map_or_else(|error| Some(error.to_string()), |reply| reply.failure.clone())
}

fn table(answers: &[NodeAnswer<CompactReply>]) -> String {
    let row = |row: &NodeAnswer<CompactReply>| match &row.answer {
        Ok(reply) => {
            let state = if reply.failure.is_none() { "done" } else { "failed" };
            let note = reply.failure.clone().unwrap_or_default();
            [row.node.to_string(), state.into(), text::bytes(reply.done_bytes), note]
        }
        Err(error) => short_row(row.node, "no answer", error.to_string()),
    };
    output::table(["node", "state", "replaced", "note"], &[2], answers.iter().map(row).collect())
}

/// The records and hints that are still stored, although their data is deleted or has expired.
async fn waiting_data(client: &Client) -> Vec<Remnant> {
    let view = client.view();
    let mut found = Vec::new();
    let mut add = |kind, text| found.push(Remnant { kind, text });
    match usage::report(client, &[]).await {
        Ok(usage) => {
            for (name, size) in &usage.buckets {
                if size.tombstones > 0 {
                    let count = text::count(size.tombstones, "tombstone");
                    let grace = text::duration(view.buckets().get(name).grace_ms);
                    add(
                        "tombstones",
                        format!(
                            "{count} of bucket '{name}': each keeps its key for the grace period of {grace}; repeat this command after that"
                        ),
                    );
                }
                if size.expired_bytes > 0 {
                    let bytes = text::bytes(size.expired_bytes);
                    add(
                        "expired",
                        format!(
                            "expired keys and values of bucket '{name}' ({bytes}): repeat this command in two minutes, with all members up"
                        ),
                    );
                }
            }
            if let Some(why) = usage.why_partial() {
                add("unknown", format!("further tombstones, because {why}"));
            }
        }
        Err(error) => add("unknown", format!("tombstones, which were not counted: {error}")),
    }
    for row in dynkv_admin::hints::ask_all(client, &member_ids(&view)).await {
        let hints = row.answer.map(|reply| reply.totals.iter().map(|totals| totals.hints).sum());
        match hints {
            Ok(0) => {}
            Ok(hints) => add(
                "hints",
                format!(
                    "{} on {}, and the replicas that have missed these writes: repeat this command after `dyn hints drain`",
                    text::count(hints, "hint"),
                    row.node
                ),
            ),
            Err(_) => add(
                "unknown",
                format!("the records and hints of {}, which did not answer", row.node),
            ),
        }
    }
    found
}

/// The files that no run replaces.
async fn other_files(client: &Client, answers: &[NodeAnswer<CompactReply>]) -> Vec<Remnant> {
    let members = member_ids(&client.view());
    let report = snapshots::report(client, &members).await;
    let mut found = Vec::new();
    let mut add = |kind, text| found.push(Remnant { kind, text });
    let others = members.iter().filter(|member| answers.iter().all(|row| row.node != **member));
    let others = text::join(others);
    if !others.is_empty() {
        add("nodes", format!("the files of {others}, which this command has left out"));
    }
    for it in &report.snapshots {
        add(
            "snapshot",
            format!("the snapshot {} on {}: see `dyn snapshot delete`", it.item.name, it.node),
        );
    }
    for it in &report.stores {
        add(
            "store",
            format!(
                "the store {} that {} has set aside: see `dyn snapshot list`",
                it.item.name, it.node
            ),
        );
    }
    for it in &report.unanswered {
        add("unknown", format!("snapshots on {}, which did not answer", it.node));
    }
    for (node, reply) in answers.iter().filter_map(NodeAnswer::answered) {
        for path in &reply.kept_files {
            add("journal", format!("the end of a torn journal on {node}: {path}"));
        }
    }
    add("backups", "backups, exports, and the disks of former members".into());
    found
}
