//! `dyn diag`

use std::collections::BTreeSet;
use std::fmt::Write;

use clap::Args;
use dynkv_admin::hosts::nodes_of;
use dynkv_admin::problems::{self, Problem, Severity, Waiting};
use dynkv_client::ring::{Membership, NodeId};
use serde_json::json;

use crate::connection::Connection;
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
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let report = problems::report(&client).await;
        let problems = &report.problems;
        if self.json {
            output::json(&json!(report))?;
        } else {
            let mut merged = by_host(client.view().membership(), problems);
            if output::is_for_people() {
                merge_stalled(&mut merged);
            }
            output::line(as_text(client.cluster(), &merged, &report.waiting, screen::width()))?;
            if output::is_for_people() && !report.shortages.is_empty() {
                output::line(format_args!("\n{}", report.shortages.join("\n")))?;
            }
            if let Some(movement) = &report.movement {
                output::line(format_args!("\n{movement}: see `dyn transfers`"))?;
            }
        }
        let is_wrong = problems.iter().any(|problem| problem.severity < Severity::Advice);
        Ok(if is_wrong { Exit::Problems } else { Exit::Ok })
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
        let has_all = nodes.iter().all(|node| problems.iter().any(|it| is_at(it, node)));
        let mut same =
            problems.iter().filter(|it| it.text == problem.text && it.help == problem.help);
        let is_only_here = same.all(|it| nodes.iter().any(|node| is_at(it, node)));
        if nodes.len() > 1 && has_all && is_only_here {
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

/// Lets the first stalled transfer stand for all, because one dead host stalls many.
fn merge_stalled(problems: &mut Vec<Problem>) {
    let is_stalled = |problem: &Problem| problem.code == "transfer_stalled";
    let mut stalled = 0;
    problems.retain(|problem| {
        stalled += u64::from(is_stalled(problem));
        !is_stalled(problem) || stalled == 1
    });
    if let Some(first) = problems.iter_mut().find(|it| is_stalled(it) && stalled > 1) {
        first.text += &format!(" (and {})", text::count(stalled - 1, "further transfer"));
    }
}

/// The problems as text, each with what helps below it. Lines have at most `width` columns, except
/// for long commands.
fn as_text(cluster: &str, problems: &[Problem], waiting: &[Waiting], width: usize) -> String {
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
    for (at, line) in waiting_lines(waiting, output::is_for_people()).into_iter().enumerate() {
        let (gap, label) = if at == 0 { ("\n", "waiting") } else { ("", "") };
        let _ = write!(text, "{gap}\n{label:INDENT$}{}", wrapped(line));
    }
    text
}

/// What nodes keep for absent members, beginning with the disk that is full first. If `is_short`,
/// many nodes are one sum, and only those whose disks fill within a month are named.
fn waiting_lines(waiting: &[Waiting], is_short: bool) -> Vec<String> {
    const MONTH_S: u64 = 30 * 86_400;
    let shown_max = if is_short { 3 } else { 8 };
    let mut all: Vec<_> = waiting.iter().filter(|kept| !kept.is_empty()).collect();
    all.sort_by_key(|kept| kept.full_in_s.unwrap_or(u64::MAX));
    let shown = all.iter().take(shown_max);
    if all.len() <= shown_max {
        return shown.map(ToString::to_string).collect();
    }
    if !is_short {
        let more = format!("and {} more: see `dyn diag --json`", all.len() - shown_max);
        return shown.map(ToString::to_string).chain([more]).collect();
    }
    let sum = |of: fn(&Waiting) -> u64| all.iter().map(|it| of(it)).fold(0, u64::saturating_add);
    let amounts = [
        (sum(|it| it.hints), "hint"),
        (sum(|it| it.tombstones), "tombstone"),
        (sum(|it| it.hollow_versions), "hollow version"),
    ];
    let amounts = amounts.into_iter().filter(|(count, _)| *count > 0);
    let total = format!(
        "{} nodes keep {} for {}: `dyn diag --json` has the forecasts",
        all.len(),
        text::join(amounts.map(|(count, noun)| text::count(count, noun))),
        text::some(BTreeSet::from_iter(all.iter().flat_map(|it| &it.absent))),
    );
    let urgent = shown.filter(|kept| kept.full_in_s.is_some_and(|seconds| seconds < MONTH_S));
    [total].into_iter().chain(urgent.map(ToString::to_string)).collect()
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
