//! `dyn hints list`

use clap::Args;
use dynkv_admin::condition::Condition;
use dynkv_admin::hints::{HintsReport, glance, report};
use dynkv_admin::live::Live;
use dynkv_admin::problems::hint_store;
use dynkv_client::Client;
use serde_json::json;

use super::Answer;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, explain_slow, reason, short_row, unanswered_names};
use crate::watch::Watch;
use crate::{output, text};

/// List how many hints each node keeps, and for which nodes
///
/// Nodes that do not answer are listed as such. They may keep hints, too, so the exit code is then
/// 5, except with --watch. In place of a long list, a terminal shows a line for each host that has
/// missed writes.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Show a line for each pair of nodes in a terminal, also if there are many
    #[arg(long, conflicts_with = "json")]
    nodes: bool,
    /// Print the list as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    watch: Watch,
    #[command(flatten)]
    connection: Connection,
}

/// The output for one round of questions.
struct Page {
    text: String,
    /// Whether all nodes have answered.
    is_complete: bool,
}

impl List {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        if self.watch.is_on() {
            return self.watch.print(async || Ok(self.page(&client).await.text)).await;
        }
        let page = self.page(&client).await;
        output::line(page.text)?;
        Ok(if page.is_complete { Exit::Ok } else { Exit::Unknown })
    }

    async fn page(&self, client: &Client) -> Page {
        if self.json {
            let report = report(client).await;
            return Page { text: json!(report).to_string(), is_complete: report.complete };
        }
        let (mut rows, mut live) = tokio::join!(glance(client), Live::take(client));
        explain_slow(&live, &mut rows);
        let mut table = as_table(&rows);
        if !self.nodes && table.as_deref().is_some_and(output::is_too_long) {
            table = super::hosts::table(client.view().membership(), &live, &rows);
        }
        // The summary names the nodes that are down. Others can lack writes although no hint waits.
        live.conditions.retain(|_, condition| *condition != Condition::Down);
        let sick = live.troubles().into_iter().map(|line| line + " (see `dyn diag`)");
        let sick = sick.chain(live.movement().map(|it| it + ": see `dyn transfers`"));
        let lines = table.into_iter().chain([summary(&rows)]).chain(warnings(&rows));
        Page {
            text: lines.chain(sick).collect::<Vec<_>>().join("\n"),
            is_complete: rows.iter().all(|row| row.answer.is_ok()),
        }
    }
}

/// A row for each pair of fallback and target; `None` if there are no hints.
fn as_table(rows: &[Answer]) -> Option<String> {
    let mut lines = Vec::new();
    for NodeAnswer { node, answer } in rows {
        match answer {
            Ok(reply) => lines.extend(reply.totals.iter().map(|totals| {
                [
                    node.to_string(),
                    totals.target.to_string(),
                    totals.hints.to_string(),
                    text::bytes(totals.bytes),
                    text::duration(totals.oldest_ms),
                    if totals.reachable { "in reach" } else { "out of reach" }.into(),
                    // `dyn diag` says why a node is out of reach.
                    if totals.reachable { totals.last_error.clone() } else { String::new() },
                ]
            })),
            Err(error) => lines.push(short_row(*node, "no answer", reason(error))),
        }
    }
    let header = ["fallback", "target", "hints", "bytes", "oldest", "target is", "note"];
    (!lines.is_empty()).then(|| output::table(header, &[2, 3, 4], lines))
}

/// One line about all hints.
fn summary(rows: &[Answer]) -> String {
    let HintsReport { hints, bytes, .. } = HintsReport::of("", rows);
    let unanswered = unanswered_names(rows);
    let text = match hints {
        0 if unanswered.is_empty() => {
            return "no hints: no node keeps a write for another".into();
        }
        0 => "no hints at the nodes that answered".to_owned(),
        _ => format!("{} to deliver ({})", text::count(hints, "hint"), text::bytes(bytes)),
    };
    if unanswered.is_empty() {
        text
    } else {
        format!("{text}; {unanswered} did not answer and may keep more")
    }
}

/// Warnings about nodes whose limit for hints is too low.
fn warnings(rows: &[Answer]) -> Vec<String> {
    let stores = rows.iter().filter_map(NodeAnswer::answered);
    stores
        .flat_map(|(node, reply)| {
            hint_store(reply)
                .into_iter()
                .map(move |problem| format!("{node}: {}: {}", problem.text, problem.help))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{answer_with, totals};
    use super::*;
    use crate::nodes::tests::{lines, no_answer};

    #[test]
    fn every_pair_and_missing_answer_has_a_row() {
        let rows = vec![
            answer_with(
                "n1",
                vec![
                    totals("n2", 3, false, "timed out\nagain"),
                    totals("n3", 65, true, "the disk\nis full"),
                ],
            ),
            no_answer("n2"),
            answer_with("n3", vec![]),
        ];
        let lines = lines(&as_table(&rows).unwrap());
        assert_eq!(lines[0], "FALLBACK TARGET HINTS BYTES OLDEST TARGET IS NOTE");
        assert_eq!(lines[1], "n1 n2 3 3.0 KiB 3s out of reach");
        assert_eq!(lines[2], "n1 n3 65 65.0 KiB 1m 5s in reach the disk is full");
        assert!(lines[3].starts_with("n2 no answer - - - - is down"), "{lines:?}");
        assert_eq!(lines.len(), 4);
        assert_eq!(
            summary(&rows),
            "68 hints to deliver (68.0 KiB); n2 did not answer and may keep more"
        );
        let json = json!(HintsReport::of("c", &rows).nodes);
        assert_eq!(json[0]["targets"][0]["reachable"], false);
        assert_eq!((&json[1]["answers"], &json[2]["targets"]), (&false.into(), &json!([])));
    }

    #[test]
    fn summary_without_hints_is_one_line() {
        let rows = vec![answer_with("n1", vec![]), answer_with("n2", vec![])];
        assert_eq!(as_table(&rows), None);
        assert_eq!(summary(&rows), "no hints: no node keeps a write for another");
        assert!(warnings(&rows).is_empty());
        let unknown = summary(&[answer_with("n1", vec![]), no_answer("n2")]);
        assert_eq!(
            unknown,
            "no hints at the nodes that answered; n2 did not answer and may keep more"
        );
        let one = vec![answer_with("n1", vec![totals("n2", 1, true, "")])];
        assert_eq!(summary(&one), "1 hint to deliver (1.0 KiB)");
    }

    #[test]
    fn nearly_full_nodes_are_named() {
        // The limit is 1 MiB. At 80 % there is no warning yet.
        let (mut full, quiet) = (
            answer_with("n1", vec![totals("n2", 820, true, "")]),
            answer_with("n2", vec![totals("n1", 819, true, "")]),
        );
        if let Ok(reply) = &mut full.answer {
            reply.refused_full = 7;
        }
        let warnings = warnings(&[full, quiet, no_answer("n3")]);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("n1: its hints take 820.0 KiB of at most 1.0 MiB"));
        assert!(warnings[1].contains("n1: refused 7 hints"), "{warnings:?}");
    }
}
