//! `dyn merkle roots`

use clap::Args;
use dynkv_client::proto::{TreeStatus, TreesReply};
use dynkv_client::ring::NodeId;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{check_known, note_left_out};
use crate::{output, text};

/// Show the roots of a node's trees
///
/// Two nodes with equal data in a partition have equal roots. A partition is not compared while its
/// tree is being built.
#[derive(Debug, Args)]
pub(crate) struct Roots {
    /// The node
    #[arg(value_name = "NODE")]
    node: NodeId,
    /// Show only this partition
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// Print the roots as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Roots {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let node = check_known(&client.view(), self.node)?;
        note_left_out(&client.view(), Some(node));
        let reply = dynkv_admin::merkle::trees(client, node, self.partition).await;
        let reply = reply.map_err(CliError::of(format!("trees of {node}")))?;
        if self.json {
            output::json(&as_json(&reply, &reply.trees))?;
        } else {
            if !reply.trees.is_empty() {
                output::line(as_table(&reply.trees))?;
            }
            output::line(summary(&reply))?;
        }
        Ok(Exit::Ok)
    }
}

fn state(tree: &TreeStatus) -> &'static str {
    if tree.root.is_some() { "ready" } else { "building" }
}

fn as_table(trees: &[TreeStatus]) -> String {
    let rows = trees.iter().map(|tree| {
        let dash = || "-".to_owned();
        let built = |number: String| if tree.root.is_some() { number } else { dash() };
        [
            tree.partition.to_string(),
            tree.root.map_or_else(dash, |root| root.to_string()),
            built(tree.entries.to_string()),
            built(tree.depth.to_string()),
            state(tree).into(),
        ]
    });
    output::table(["partition", "root", "entries", "depth", "state"], &[0, 2, 3], rows.collect())
}

fn summary(reply: &TreesReply) -> String {
    let partitions = text::count(reply.partitions.into(), "partition");
    match reply.building {
        0 => format!("{}: {partitions}, all trees ready", reply.node),
        building => {
            format!(
                "{}: {partitions}, {building} trees still being built and not compared until then",
                reply.node
            )
        }
    }
}

fn as_json(reply: &TreesReply, trees: &[TreeStatus]) -> Value {
    let list = trees.iter().map(|tree| {
        json!({
            "partition": tree.partition,
            "root": tree.root.map(|root| root.to_string()),
            "entries": tree.entries,
            "depth": tree.depth,
            "state": state(tree),
        })
    });
    json!({
        "node": reply.node.to_string(),
        "view": reply.view.to_string(),
        "partitions": reply.partitions,
        "building": reply.building,
        "trees": list.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::Digest;

    use super::*;
    use crate::nodes::tests::lines;

    #[test]
    fn unfinished_tree_has_no_numbers() {
        let trees = vec![
            TreeStatus { partition: 3, root: Some(Digest(0xab)), entries: 12, depth: 4 },
            TreeStatus { partition: 10, root: None, entries: 0, depth: 0 },
        ];
        let table = as_table(&trees);
        let lines = lines(&table);
        assert_eq!(lines[1], "3 000000000000000000000000000000ab 12 4 ready");
        assert_eq!(lines[2], "10 - - - building");
        let mut reply = TreesReply {
            node: "n1".parse().unwrap(),
            view: Digest(1),
            trees: vec![],
            more: false,
            partitions: 2,
            building: 1,
        };
        assert_eq!(
            summary(&reply),
            "n1: 2 partitions, 1 trees still being built and not compared until then"
        );
        let json = as_json(&reply, &trees);
        assert_eq!(
            (&json["trees"][1]["state"], &json["building"]),
            (&"building".into(), &1.into())
        );
        reply.building = 0;
        assert_eq!(summary(&reply), "n1: 2 partitions, all trees ready");
    }
}
