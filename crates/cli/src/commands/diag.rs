//! `dyn diag`

use std::fmt::Write;

use clap::Args;
use dynkv_admin::hosts::nodes_of;
use dynkv_admin::problems::{self, Problem, Severity, Waiting};
use dynkv_client::ring::{Membership, NodeId};
use serde_json::json;

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, screen, text};

/// List the problems of the cluster, the worst first, and what helps
///
/// It asks all nodes: which are down, which partitions lack replicas, and about disks, clocks,
/// certificates, versions, hints, transfers, siblings and settings. The exit code is 7 if it finds
/// a problem, and 0 if there is none or only advice. While a member is absent, it also shows how
/// much each node keeps for that member, and when its disk would be full.
#[derive(Debug, Args)]
pub(crate) struct Diag {
    /// Print the problems as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Diag {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        block_on(async {
            let client = self.connection.client().await?;
            let report = problems::report(&client).await;
            let problems = &report.problems;
            if self.json {
                output::json(&json!(report))?;
            } else {
                output::line(as_text(
                    client.cluster(),
                    &by_host(client.view().membership(), problems),
                    &report.waiting,
                    screen::width(),
                ))?;
            }
            let is_wrong = problems.iter().any(|problem| problem.severity < Severity::Advice);
            Ok(if is_wrong { Exit::Problems } else { Exit::Ok })
        })
    }
}

/// Lists a problem once if all nodes of a host have it. It keeps the help of the node that has the
/// name of the host.
fn by_host(membership: &Membership, problems: &[Problem]) -> Vec<Problem> {
    let mut merged = problems.to_vec();
    for (name, problem) in problems.iter().filter_map(|it| Some((it.node?, it))) {
        let nodes = nodes_of(membership, name);
        let is_at = |other: &Problem, node: &NodeId| {
            other.node == Some(*node) && other.text == problem.text
        };
        if nodes.len() > 1 && nodes.iter().all(|node| problems.iter().any(|it| is_at(it, node))) {
            if let Some(first) = merged.iter_mut().find(|it| *it == problem) {
                (first.node, first.text) = (None, format!("host {name}: {}", problem.text));
            }
            merged.retain(|it| !nodes.iter().any(|node| is_at(it, node)));
        }
    }
    // Problems with the same text and the same remedy have one cause.
    let mut once: Vec<(Problem, Vec<NodeId>)> = Vec::new();
    for problem in merged {
        match once.iter_mut().find(|(it, _)| it.text == problem.text && it.help == problem.help) {
            Some((_, nodes)) => nodes.extend(problem.node),
            None => once.push((problem.clone(), Vec::from_iter(problem.node))),
        }
    }
    for (problem, nodes) in once.iter_mut().filter(|(_, nodes)| nodes.len() > 1) {
        (problem.node, problem.text) = (None, format!("{}: {}", text::some(nodes), problem.text));
    }
    once.into_iter().map(|(problem, _)| problem).collect()
}

/// The problems as text, each with what helps below it. Lines have at most `width` columns, except
/// for long commands.
fn as_text(cluster: &str, problems: &[Problem], waiting: &[Waiting], width: usize) -> String {
    const WAITING_SHOWN: usize = 8;
    const INDENT: usize = 10;
    let wrapped = |text: String| {
        let lines = text::wrapped(&text::one_line(&text), width.saturating_sub(INDENT));
        lines.join(&format!("\n{:INDENT$}", ""))
    };
    let mut text = match problems.len() {
        0 => return format!("cluster {cluster} has no problems"),
        count => format!("cluster {cluster} has {}", text::count(count as u64, "problem")),
    };
    for problem in problems {
        let (severity, what) = (problem.severity.text(), wrapped(problem.to_string()));
        // Writing to a string cannot fail.
        let _ = write!(text, "\n\n{severity:INDENT$}{what}");
        let _ = write!(text, "\n{:INDENT$}{}", "", wrapped(problem.help.clone()));
    }
    let mut waiting: Vec<_> = waiting.iter().filter(|kept| !kept.is_empty()).collect();
    waiting.sort_by_key(|kept| kept.full_in_s.unwrap_or(u64::MAX));
    for (at, kept) in waiting.iter().take(WAITING_SHOWN).enumerate() {
        let (gap, label) = if at == 0 { ("\n", "waiting") } else { ("", "") };
        let _ = write!(text, "{gap}\n{label:INDENT$}{}", wrapped(kept.to_string()));
    }
    if let more @ 1.. = waiting.len().saturating_sub(WAITING_SHOWN) {
        let _ = write!(text, "\n{:INDENT$}and {more} more: see `dyn diag --json`", "");
    }
    text
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::{Digest, Features, StatusReply};

    use super::*;
    use crate::nodes::NodeStatus;
    use crate::nodes::tests::{node_info, status};

    #[test]
    fn each_problem_has_its_help_below_it() {
        let answer = Ok(StatusReply { warnings: vec!["is\nodd".into()], ..status("n1", vec![]) });
        let rows = [NodeStatus { info: node_info("n1"), answer }];
        let found = problems::of_nodes(Digest(1), &Features::default(), &rows, &[]);
        let text = "cluster c has 1 problem\n\nwarning   n1: is odd\n          see the log of n1";
        assert_eq!(as_text("c", &found, &[], 80), text);
        assert_eq!(as_text("c", &[], &[], 80), "cluster c has no problems");
    }
}
