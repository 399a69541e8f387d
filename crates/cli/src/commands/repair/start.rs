//! `dyn repair start`

use std::time::Duration;

use clap::Args;
use dynkv_client::Client;
use dynkv_client::proto::RunState;
use dynkv_client::ring::{NodeId, PartitionId};
use serde_json::json;
use tokio::time::sleep;

use super::{RepairAnswer, RepairsReport, as_table, ask_repairs};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{
    HostOption, NodeAnswer, about, answer_time, ask_each, check_answered, check_refused, unanswered,
};
use crate::{output, text};

/// How often the nodes are asked for their progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// After this many missing answers in a row, a node is not waited for any more.
const UNANSWERED_MAX: u32 = 5;

/// Start a repair: compare all home replicas, and repair the differences
///
/// The repair continues when this command has ended; `dyn repair status` shows its state. A node
/// runs one repair at a time. Needs an admin's certificate. With --wait, the exit code is 5 if
/// something could not be compared or repaired.
#[derive(Debug, Args)]
pub(crate) struct Start {
    /// The node to compare with the others [default: all nodes]
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    #[command(flatten)]
    host: HostOption,
    /// Compare only this partition
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// Wait for the end. Ctrl-C ends only the waiting
    #[arg(long)]
    wait: bool,
    /// Print the state of the repairs as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Start {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = self.nodes(&client).await?;
        let limit = answer_time(&client);
        let started = ask_each(&client, &nodes, |node| {
            let repair = client.repair(node).timeout(limit);
            match self.partition {
                Some(partition) => repair.partition(partition),
                None => repair,
            }
        });
        let started = check_refused("repair", started.await)?;
        // A running repair of the same partitions is as good as a new one.
        let busy: Vec<NodeId> = started
            .iter()
            .filter_map(NodeAnswer::answered)
            .filter(|(_, reply)| !reply.started && reply.run.partition != self.partition)
            .map(|(node, _)| node)
            .collect();
        let running: Vec<NodeId> =
            started.iter().filter_map(NodeAnswer::answered).map(|(node, _)| node).collect();
        let all_started = check_answered(&started, "not have started a repair");
        let mut rows: Vec<RepairAnswer> =
            started.into_iter().map(|row| row.map(|reply| Some(reply.run))).collect();
        if !busy.is_empty() {
            output::line(as_table(&rows))?;
            return Err(CliError::Refused(format!(
                "another repair is running at {}: wait for its end, or stop it with `dyn repair stop`",
                text::join(busy)
            )));
        }
        if self.wait && !running.is_empty() {
            let ended = follow(&client, &running).await;
            rows.retain(|row| row.answer.is_err());
            rows.extend(ended);
            rows.sort_by_key(|row| row.node);
        }
        if self.json {
            output::json(&json!(RepairsReport::of(&rows)))?;
        } else if self.wait {
            output::line(as_table(&rows))?;
        } else if !running.is_empty() {
            output::line(format_args!(
                "started a repair at {}: see its state with `dyn repair status`",
                text::join(&running)
            ))?;
        }
        all_started?;
        if self.wait { problem(&rows).map_or(Ok(Exit::Ok), Err) } else { Ok(Exit::Ok) }
    }

    /// The nodes that compare themselves. For a single partition these are its home replicas.
    async fn nodes(&self, client: &Client) -> Result<Vec<NodeId>, CliError> {
        let view = client.view();
        let mut nodes = self.host.or_node(&view, self.node)?;
        if let Some(partition) = self.partition {
            let partitions = view.membership().partitions().get();
            if partition >= partitions {
                return Err(CliError::Usage(format!(
                    "there is no partition {partition}: the cluster has {partitions}, counted from 0"
                )));
            }
            if self.node.is_none() {
                let partition = PartitionId(partition);
                let homes = client.holders(partition, client.options().timeout).await;
                let homes = homes.unwrap_or_else(|| view.ring().homes(partition).to_vec());
                nodes.retain(|node| homes.contains(node));
                if nodes.is_empty() && !homes.is_empty() {
                    return Err(CliError::Usage(format!(
                        "partition {partition} is not on that host: use one of {}",
                        text::join(homes)
                    )));
                }
            }
        }
        Ok(nodes)
    }
}

/// Shows the progress until no repair is running.
async fn follow(client: &Client, nodes: &[NodeId]) -> Vec<RepairAnswer> {
    let bar = output::progress(0, "{bar:30} {pos}/{len} comparisons, {eta} left {msg}");
    let mut unanswered_polls = 0;
    loop {
        let rows = ask_repairs(client, nodes).await;
        let runs =
            || rows.iter().filter_map(NodeAnswer::answered).filter_map(|(_, run)| run.as_ref());
        bar.set_length(runs().map(|run| run.comparisons).sum());
        bar.set_position(runs().map(|run| run.compared).sum());
        let differences = runs().map(|run| run.differences).sum();
        bar.set_message(format!("({})", text::count(differences, "difference")));
        unanswered_polls = if unanswered(&rows).is_empty() { 0 } else { unanswered_polls + 1 };
        let running = runs().any(|run| run.state == RunState::Running);
        if !running && (unanswered_polls == 0 || unanswered_polls >= UNANSWERED_MAX) {
            bar.finish_and_clear();
            return rows;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Repairs all partitions of these nodes, as a step of `command`. Returns why that is incomplete.
pub(crate) async fn repair_for(
    command: &str,
    client: &Client,
    nodes: &[NodeId],
) -> Result<Option<String>, CliError> {
    let start = || ask_each(client, nodes, |node| client.repair(node).timeout(answer_time(client)));
    let mut started = check_refused(command, start().await)?;
    // An earlier repair may have passed a key before its delete.
    let earlier = started.iter().filter_map(NodeAnswer::answered).filter(|(_, it)| !it.started);
    let earlier = Vec::from_iter(earlier.map(|(node, _)| node));
    if !earlier.is_empty() {
        follow(client, &earlier).await;
        started = start().await;
    }
    let running = Vec::from_iter(started.iter().filter_map(NodeAnswer::answered).map(|it| it.0));
    let ended = follow(client, &running).await;
    let unstarted = check_answered(&started, "not have started a repair").err();
    Ok(unstarted.or_else(|| problem(&ended)).map(|error| error.to_string()))
}

/// The error, unless all repairs are complete.
fn problem(rows: &[RepairAnswer]) -> Option<CliError> {
    let mut problems = Vec::new();
    for NodeAnswer { node, answer } in rows {
        match answer {
            Err(_) => problems.push(format!("{node} does not answer any more")),
            Ok(None) => problems.push(format!("{node} was restarted, which ended its repair")),
            Ok(Some(run)) => match run.state {
                RunState::Stopped => problems.push(format!("the repair at {node} was stopped")),
                _ if run.errors > 0 => problems.push(about(*node, super::note(run))),
                _ => {}
            },
        }
    }
    (!problems.is_empty()).then(|| {
        CliError::Unknown(format!(
            "the repair is incomplete: {}; anti-entropy goes on by itself, and `dyn status` shows nodes that are down",
            problems.join("; ")
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::run;
    use super::*;
    use crate::nodes::tests::{answer, no_answer};

    #[test]
    fn incomplete_repairs_are_explained() {
        assert!(problem(&[answer("n1", Some(run(RunState::Done, 32)))]).is_none());
        let mut part = run(RunState::Done, 16);
        (part.errors, part.last_errors) = (1, vec!["n3 is out of reach".into()]);
        let mut failed = run(RunState::Done, 16);
        (failed.errors, failed.last_errors) = (1, vec!["node n5: the store failed".into()]);
        let rows = [
            answer("n1", Some(part)),
            answer("n2", None),
            no_answer("n4"),
            answer("n5", Some(failed)),
        ];
        let error = problem(&rows).unwrap();
        assert_eq!(error.exit(), Exit::Unknown);
        let text = error.to_string();
        for expected in [
            "n1: n3 is out of reach",
            "n2 was restarted",
            "n4 does not answer",
            "; node n5: the store failed",
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }
}
