//! `dyn transfers limit`

use clap::Args;
use dynkv_client::ring::NodeId;
use serde_json::json;

use super::{ask, selected_nodes};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, answer_time, ask_each, check_answered, check_refused, reason};
use crate::text::parse_rate;
use crate::{output, text};

/// Limit the bytes per second that each node receives in transfers, or show the limits
///
/// The limit applies at once and until the node is restarted. A node that joins later does not
/// adopt it: name that node with --node, which works as soon as it runs. A limit is seldom needed:
/// transfers give way to requests of clients by themselves. The last part of a partition's transfer
/// is never slowed down, because requests wait for it. Setting a limit needs an admin's
/// certificate.
#[derive(Debug, Args)]
pub(crate) struct Limit {
    /// For example 8MiB, or `none` for no limit [default: show the limits]
    #[arg(value_name = "RATE", value_parser = parse_limit)]
    limit: Option<NewLimit>,
    /// The node or host to limit [default: all members]
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print the limits as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// A limit to set; `None` removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NewLimit(Option<u64>);

fn parse_limit(text: &str) -> Result<NewLimit, String> {
    match text {
        "none" => Ok(NewLimit(None)),
        text => parse_rate(text)
            .map(|bytes| NewLimit(Some(bytes)))
            .map_err(|error| format!("{error}, or none")),
    }
}

impl Limit {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = selected_nodes(&client.view(), self.node)?;
        let rows: Vec<NodeAnswer<Option<u64>>> = match self.limit {
            Some(NewLimit(limit)) => {
                let within = answer_time(&client);
                let set = |node| client.limit_transfers(node, limit).timeout(within);
                let rows = check_refused("transfers limit", ask_each(&client, &nodes, set).await)?;
                rows.into_iter().map(|row| row.map(|_| limit)).collect()
            }
            None => {
                let rows = ask(&client, &nodes).await;
                rows.into_iter().map(|row| row.map(|reply| reply.limit_bytes)).collect()
            }
        };
        if self.json {
            let nodes = rows.iter().map(|row| row.with(|it| json!({"limit_bytes": it})));
            output::json(&json!({"nodes": nodes.collect::<Vec<_>>()}))?;
        } else {
            output::line(as_table(&rows))?;
        }
        if let (Some(NewLimit(Some(_))), None) = (self.limit, self.node) {
            output::note(
                "a host that joins later does not adopt this limit: once it runs, repeat this command with --node HOST",
            );
        }
        self.limit.map_or(Ok(Exit::Ok), |_| check_answered(&rows, "have the old limit"))
    }
}

/// A limit for tables and messages.
pub(super) fn text(limit: Option<u64>) -> String {
    limit.map_or_else(|| "none".into(), |bytes| format!("{}/s", text::bytes(bytes)))
}

fn as_table(rows: &[NodeAnswer<Option<u64>>]) -> String {
    let rows = rows.iter().map(|row| match &row.answer {
        Ok(limit) => {
            let note = if limit.is_some() { "until the node is restarted" } else { "" };
            [row.node.to_string(), text(*limit), note.into()]
        }
        Err(error) => [row.node.to_string(), "no answer".into(), reason(error)],
    });
    output::table(["node", "limit", "note"], &[1], rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::tests::answer;

    #[test]
    fn limits_are_read_and_shown() {
        assert_eq!(parse_limit("none"), Ok(NewLimit(None)));
        assert_eq!(parse_limit("8MiB/s"), Ok(NewLimit(Some(8 << 20))));
        for text in ["", "0", "100", "None", "all"] {
            assert!(parse_limit(text).unwrap_err().ends_with("or none"), "{text}");
        }
        let table = as_table(&[answer("n1", None), answer("n2", Some(8 << 20))]);
        assert!(
            table.contains("8.0 MiB/s  until the node is restarted") && table.contains("none"),
            "{table}"
        );
    }
}
