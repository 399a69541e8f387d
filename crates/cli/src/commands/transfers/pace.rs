//! `dyn transfers pace`

use clap::Args;
use dynkv_client::ring::NodeId;
use dynkv_node::BACKGROUND_SHARE_PERCENT;
use serde_json::json;

use super::{ask, selected_nodes};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, answer_time, ask_each, check_answered, check_refused, reason};
use crate::output;

/// Set how much of its time each node spends on transfers and repairs, or show it
///
/// While clients are active, background work gets this share of a node's time; otherwise it gets
/// all of it. A greater share moves data faster and makes requests slower. `gentle` is 2 percent,
/// `normal` 5 and `fast` 20. The share applies at once and until the node is restarted. To keep it,
/// use the setting `background_share`. A node that joins takes the pace of the others. Changing it
/// needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct Pace {
    /// `gentle`, `normal`, `fast`, or 1 to 100 percent [default: show the shares]
    #[arg(value_name = "PACE", value_parser = parse_pace)]
    percent: Option<u8>,
    /// The node or host to change [default: all nodes]
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Print the shares as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

fn parse_pace(text: &str) -> Result<u8, String> {
    let percent = match text {
        "gentle" => Some(2),
        "normal" => Some(BACKGROUND_SHARE_PERCENT),
        "fast" => Some(20),
        text => text.strip_suffix('%').unwrap_or(text).parse().ok(),
    };
    percent
        .filter(|percent| (1..=100).contains(percent))
        .ok_or_else(|| "write gentle, normal, fast, or a share from 1 to 100 percent".into())
}

impl Pace {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = selected_nodes(&client.view(), self.node)?;
        let rows: Vec<NodeAnswer<u8>> = match self.percent {
            Some(percent) => {
                let within = answer_time(&client);
                let set = |node| client.set_background_share(node, percent).timeout(within);
                let rows = check_refused("transfers pace", ask_each(&client, &nodes, set).await)?;
                rows.into_iter().map(|row| row.map(|_| percent)).collect()
            }
            None => {
                let rows = ask(&client, &nodes).await;
                rows.into_iter().map(|row| row.map(|reply| reply.background_share)).collect()
            }
        };
        if self.json {
            let nodes = rows.iter().map(|row| row.with(|it| json!({"background_share": it})));
            output::json(&json!({"nodes": nodes.collect::<Vec<_>>()}))?;
        } else {
            output::line(as_table(&rows))?;
        }
        self.percent.map_or(Ok(Exit::Ok), |_| check_answered(&rows, "have the old share"))
    }
}

fn as_table(rows: &[NodeAnswer<u8>]) -> String {
    let rows = rows.iter().map(|row| match &row.answer {
        Ok(percent) => [row.node.to_string(), format!("{percent} %"), String::new()],
        Err(error) => [row.node.to_string(), "no answer".into(), reason(error)],
    });
    output::table(["node", "share", "note"], &[1], rows.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paces_are_names_or_percentages() {
        let paces = ["gentle", "normal", "fast", "1", "40%", "100"].map(parse_pace);
        assert_eq!(paces, [2, 5, 20, 1, 40, 100].map(Ok));
        for text in ["", "0", "101", "-1", "slow", "%"] {
            assert!(parse_pace(text).is_err(), "{text}");
        }
    }
}
