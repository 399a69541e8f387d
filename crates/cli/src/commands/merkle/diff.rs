//! `dyn merkle diff`

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use dynkv_admin::address::key_cell;
use dynkv_admin::condition::Condition;
use dynkv_admin::live::Live;
use dynkv_admin::merkle::{Differences, Key, Side, compare_all, pairs, report};
use dynkv_client::ring::NodeId;
use serde_json::json;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::note_left_out;
use crate::{output, text};

/// The default time limit of the comparison.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The digits of a digest that tables show, enough to tell digests apart.
const DIGEST_DIGITS: usize = 12;

/// Show the differences between all replicas, or between two nodes or hosts
///
/// Without nodes, the command compares the roots of all replicas of each partition. Otherwise the
/// first node compares its partitions with those of the second one. The name of a host stands for
/// all its nodes, except with --json. If the two nodes do not reach each other, this machine
/// compares them, which takes longer.
///
/// Nothing is changed. Recent writes show as differences for some milliseconds. A state that is
/// "older" lacks writes of the other one; of two "concurrent" states each lacks writes of the
/// other. Nodes repair differences by themselves, and at once after `dyn repair start`. The exit
/// code is 5 if a partition could not be compared.
#[derive(Debug, Args)]
#[command(
    override_usage = "dyn merkle diff [OPTIONS] <NODE> <NODE>\n       dyn merkle diff [OPTIONS]"
)]
pub(crate) struct Diff {
    /// The node or host that compares itself
    #[arg(value_name = "NODE", requires = "peer")]
    node: Option<NodeId>,
    /// The node or host to compare it with
    #[arg(value_name = "NODE")]
    peer: Option<NodeId>,
    /// Compare only this partition
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// With two nodes: also show the keys that differ
    #[arg(long, requires = "node")]
    keys: bool,
    /// The most keys to show
    #[arg(long, value_name = "N", default_value_t = 100, requires = "keys", value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Print keys in hexadecimal, as `get --key-hex` reads them
    #[arg(long, conflicts_with = "json", requires = "keys")]
    key_hex: bool,
    /// Print the differences as JSON, with keys that are not UTF-8 as "key_hex"
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Diff {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let Some((node, peer)) = self.node.zip(self.peer) else {
            return super::all::show(&compare_all(&client, self.partition).await?, self.json);
        };
        let limit = self.keys.then_some(self.limit);
        let timeout = self.connection.timeout().unwrap_or(TIMEOUT);
        let (mut all, mut movement) = (vec![[node, peer]], None);
        if self.json {
            all[0].into_iter().for_each(|name| note_left_out(&client.view(), Some(name)));
        } else {
            let live = Live::take(&client).await;
            all = pairs(client.view().membership(), &live, all[0], self.partition);
            movement = live.movement();
            let nodes = BTreeSet::from_iter(all.iter().flatten());
            for slow in nodes.into_iter().filter(|it| live.condition(it) == Condition::Slow) {
                output::note(format_args!("{slow} is slow (see `dyn diag`)"));
            }
        }
        let (mut skipped, mut failures) = (0, Vec::new());
        for pair in all {
            match report(&client, pair, self.partition, limit, timeout).await {
                Ok(reply) => {
                    skipped += reply.skipped.len() as u64;
                    self.show(&reply)?;
                }
                Err(error) => failures.push(CliError::from(error)),
            }
        }
        if let Some(movement) = movement {
            output::line(format_args!("{movement}: see `dyn transfers`"))?;
        }
        if let Some(last) = failures.pop() {
            failures.iter().for_each(output::error);
            return Err(last);
        }
        if skipped == 0 {
            return Ok(Exit::Ok);
        }
        Err(CliError::Unknown(format!(
            "{} could not be compared, because {node} or {peer} is still building trees: see `dyn merkle roots`, then repeat",
            text::count(skipped, "partition"),
        )))
    }

    fn show(&self, reply: &Differences) -> Result<(), CliError> {
        if self.json {
            return output::json(&json!(reply));
        }
        output::line(self.summary(reply))?;
        if let Some(keys @ [_, ..]) = reply.keys.as_deref() {
            output::line(self.as_table([reply.node, reply.peer], keys))?;
        }
        if self.keys && !reply.differing.is_empty() {
            output::line(self.keys_summary(reply))?;
        }
        Ok(())
    }

    fn summary(&self, reply: &Differences) -> String {
        let (node, peer) = (reply.node, reply.peer);
        let what = match self.partition {
            Some(partition) => format!("{node} and {peer}, partition {partition}"),
            None => {
                let shared = text::count(reply.shared.into(), "partition");
                format!("{node} and {peer} share {shared}")
            }
        };
        let compared = u64::from(reply.shared) - reply.skipped.len() as u64;
        match (reply.differing.len(), compared) {
            (_, 0) => format!("{what}: not compared"),
            (0, _) if reply.skipped.is_empty() => format!("{what}: equal"),
            (0, _) => format!("{what}: {compared} compared and equal"),
            (1, 1) => format!("{what}: differs"),
            (differing, _) => {
                let names: Vec<String> =
                    reply.differing.iter().take(20).map(u32::to_string).collect();
                let more = if differing > names.len() { ", ..." } else { "" };
                format!("{what}, of which {differing} differ: {}{more}", names.join(", "))
            }
        }
    }

    fn keys_summary(&self, reply: &Differences) -> String {
        match (reply.keys.as_ref().map_or(0, Vec::len) as u64, reply.more) {
            (0, _) => {
                "no key differs any more: the difference was a recent write, or is repaired".into()
            }
            (1, false) => "1 key differs".into(),
            (keys, false) => format!("{keys} keys differ"),
            (keys, true) => {
                format!(
                    "the first {keys} keys that differ: see more with --limit, or with --partition"
                )
            }
        }
    }

    fn as_table(&self, pair: [NodeId; 2], keys: &[Key]) -> String {
        let side = |side: &Option<Side>| match side {
            None => "-".to_owned(),
            Some(side) => {
                let digest = &side.digest;
                let versions = text::count(side.versions.into(), "version");
                format!("{} {versions}, {}", &digest[..DIGEST_DIGITS], text::bytes(side.bytes))
            }
        };
        let rows = keys.iter().map(|key| {
            vec![
                key.bucket.clone(),
                key_cell(&key.key, self.key_hex),
                key.partition.to_string(),
                key.difference.clone(),
                side(&key.here),
                side(&key.there),
            ]
        });
        let on = |node: NodeId| format!("ON {}", node.to_string().to_uppercase());
        let header = ["BUCKET", "KEY", "PARTITION", "DIFFERENCE"].map(str::to_owned).into_iter();
        let header = header.chain(pair.map(on)).collect();
        output::table_of(header, &[2], rows.collect())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use dynkv_client::proto::{DiffKey, DiffReply, DiffSide, Digest, Relation};
    use serde_json::Value;

    use super::*;
    use crate::nodes::tests::{id, lines};

    fn diff(args: &[&str]) -> Diff {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            diff: Diff,
        }
        Line::parse_from([&["diff", "n1", "n2"], args].concat()).diff
    }

    fn reply(shared: u32, skipped: Vec<u32>, differing: Vec<u32>) -> DiffReply {
        let node = "n1".parse().unwrap();
        DiffReply { node, shared, skipped, differing, keys: vec![], more: false }
    }

    #[test]
    fn summary_names_differing_partitions() {
        let reply = |shared, skipped, differing| {
            Differences::of(&reply(shared, skipped, differing), id("n2"), false)
        };
        let all = diff(&[]);
        assert_eq!(all.summary(&reply(16, vec![], vec![])), "n1 and n2 share 16 partitions: equal");
        assert_eq!(
            all.summary(&reply(16, vec![], vec![3, 9])),
            "n1 and n2 share 16 partitions, of which 2 differ: 3, 9"
        );
        assert_eq!(
            all.summary(&reply(1, vec![0], vec![])),
            "n1 and n2 share 1 partition: not compared"
        );
        assert_eq!(
            all.summary(&reply(16, vec![0], vec![])),
            "n1 and n2 share 16 partitions: 15 compared and equal"
        );
        let many = all.summary(&reply(256, vec![], (0..30).collect()));
        assert!(many.contains("30 differ: 0, 1, ") && many.ends_with("19, ..."), "{many}");
        let one = diff(&["--partition", "3"]);
        assert_eq!(one.summary(&reply(1, vec![], vec![3])), "n1 and n2, partition 3: differs");
        assert_eq!(one.summary(&reply(1, vec![], vec![])), "n1 and n2, partition 3: equal");
    }

    #[test]
    fn differing_keys_are_listed() {
        let side = |digest: u128, versions| {
            Some(DiffSide { digest: Digest(digest << 80), bytes: 2048, versions })
        };
        let key = |key: &'static [u8], relation, here, there| DiffKey {
            partition: 7,
            bucket: "carts".into(),
            key: bytes::Bytes::from_static(key).into(),
            relation,
            here,
            there,
        };
        let mut reply = reply(16, vec![], vec![7]);
        reply.keys = vec![
            key(b"alice", Relation::OlderThere, side(0xabc, 2), side(0xdef, 1)),
            key(b"\x1b\xff", Relation::MissingHere, None, side(1, 1)),
        ];
        assert!(Differences::of(&reply, id("n2"), false).keys.is_none());
        let mut reply = Differences::of(&reply, id("n2"), true);
        let keys = reply.keys.clone().unwrap();
        let shown = diff(&["--keys"]);
        let table = shown.as_table([id("n1"), id("n2")], &keys);
        let lines = lines(&table);
        assert_eq!(lines[0], "BUCKET KEY PARTITION DIFFERENCE ON N1 ON N2");
        let alice = "carts alice 7 older on n2 000000000abc 2 versions, 2.0 KiB 000000000def 1 version, 2.0 KiB";
        assert_eq!(lines[1], alice);
        assert!(table.contains("missing on n1") && table.contains("\\u{1b}"), "{table}");
        assert!(
            diff(&["--keys", "--key-hex"]).as_table([id("n1"), id("n2")], &keys).contains("1bff")
        );
        assert_eq!(shown.keys_summary(&reply), "2 keys differ");
        reply.more = true;
        assert!(shown.keys_summary(&reply).contains("--limit"));
        let json = json!(reply);
        assert_eq!(
            (&json["keys"][0]["difference"], &json["keys"][1]["key_hex"], &json["keys"][1]["here"]),
            (&"older on n2".into(), &"1bff".into(), &Value::Null)
        );
        let first = &json["keys"][0];
        assert!(first["bucket"] == "carts" && first["key"] == "alice" && first["partition"] == 7);
        assert_eq!(json["differing"][0], 7);
        for (side, versions) in [(&first["here"], 2), (&first["there"], 1)] {
            assert!(side["digest"].is_string());
            assert!(side["bytes"] == 2048 && side["versions"] == versions);
        }
    }
}
