//! `dyn transfers`

mod hosts;
mod limit;
mod pace;

use clap::{Args, Subcommand};
use dynkv_admin::hosts::{nodes_of, waiting};
use dynkv_admin::live::Live;
use dynkv_admin::transfers::{NodeTransfers, Transfer, ask, lost_text, report_of};
use dynkv_client::proto::TransferState;
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterView};
use serde_json::json;

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{
    ANSWER_WITHIN, NodeAnswer, ask_each, explain_slow, reason, selected_host, short_row,
};
use crate::watch::Watch;
use crate::{output, text};

/// Show the transfers of partitions between nodes
///
/// Partitions move after a node has joined or left, or got another weight, zone or host. There is
/// one line for each pair of nodes. PARTITIONS, RECORDS and BYTES each show the amount that has
/// arrived and the total amount; numbers after a ~ are estimates. RATE is the mean of the last ten
/// seconds. IDLE is the time without progress; after a minute the transfer is stalled. A node reads
/// a partition from all its replicas, so one partition can count in several lines; the total of a
/// node counts each partition once. In place of a long list, a terminal shows a line for each host.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Transfers {
    #[command(subcommand)]
    command: Option<TransfersCommand>,
    /// The node or host to ask [default: all nodes]
    #[arg(long, value_name = "NODE")]
    node: Option<NodeId>,
    /// Show a line for each pair of nodes in a terminal, also if there are many
    #[arg(long, conflicts_with = "json")]
    nodes: bool,
    /// Print the transfers as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    watch: Watch,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum TransfersCommand {
    Limit(limit::Limit),
    Pace(pace::Pace),
}

impl Transfers {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
            Some(TransfersCommand::Limit(limit)) => block_on(limit.run()),
            Some(TransfersCommand::Pace(pace)) => block_on(pace.run()),
            None => block_on(self.show()),
        }
    }

    async fn show(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let page = async || {
            let report = async || {
                let nodes = selected_nodes(&client.view(), self.node)?;
                Ok::<_, CliError>(report_of(&client, &nodes).await)
            };
            if self.json {
                return Ok(json!(report().await?).to_string());
            }
            // Before the report, so that a node that joins meanwhile is in one of the answers.
            let waiting = waiting_to_join(&client).await;
            if !output::is_for_people() {
                return Ok(as_text(&report().await?.nodes, &waiting));
            }
            let (report, live) = tokio::join!(report(), Live::take(&client));
            let mut rows = report?.nodes;
            explain_slow(&live, &mut rows);
            let mut lines = vec![as_text(&rows, &waiting)];
            if output::is_too_long(&lines[0]) && !self.nodes && self.node.is_none() {
                lines = hosts::lines(client.view().membership(), &live, &rows);
                lines.extend(outlook(&rows, &waiting));
            } else {
                lines.extend(live.movement());
            }
            lines.extend(live.troubles().into_iter().map(|line| line + " (see `dyn diag`)"));
            Ok(lines.join("\n"))
        };
        self.watch.print(page).await
    }
}

/// Like [`selected_host`], with the nodes of the host that have not joined yet. They will receive
/// partitions, and need their limit before that.
fn selected_nodes(view: &ClusterView, name: Option<NodeId>) -> Result<Vec<NodeId>, CliError> {
    let of_host = |name| [nodes_of(view.membership(), name), waiting(view, name)].concat();
    let mut nodes = name.map(of_host).unwrap_or_default();
    nodes.retain(|node| view.node(node).is_some());
    nodes.sort();
    nodes.dedup();
    if nodes.is_empty() { selected_host(view, name) } else { Ok(nodes) }
}

/// The running nodes that have contacted the cluster, but have never been members.
async fn waiting_to_join(client: &Client) -> Vec<NodeId> {
    let view = client.view();
    let membership = view.membership();
    let is_new =
        |id: &NodeId| membership.member(id).is_none() && membership.departure(id).is_none();
    let new: Vec<NodeId> = view.nodes().map(|info| info.id).filter(is_new).collect();
    // The cluster also remembers the address of a node that has stopped without joining.
    let rows = ask_each(client, &new, |node| client.status(node).timeout(ANSWER_WITHIN)).await;
    rows.iter().filter_map(NodeAnswer::answered).map(|(node, _)| node).collect()
}

fn as_text(rows: &[NodeAnswer<NodeTransfers>], waiting: &[NodeId]) -> String {
    let mut lines = Vec::new();
    let table: Vec<_> = rows.iter().flat_map(table_rows).collect();
    if !table.is_empty() {
        let header = [
            "node",
            "state",
            "with",
            "partitions",
            "records",
            "bytes",
            "rate",
            "left",
            "idle",
            "note",
        ];
        lines.push(output::table(header, &[3, 4, 5, 6, 7, 8], table));
    }
    lines.extend(rows.iter().filter_map(NodeAnswer::answered).flat_map(summary));
    lines.extend(outlook(rows, waiting));
    lines.join("\n")
}

/// Lines about the whole cluster: why nothing moves, and what is lost.
fn outlook(rows: &[NodeAnswer<NodeTransfers>], waiting: &[NodeId]) -> Vec<String> {
    let mut lines = Vec::new();
    let answered = || rows.iter().filter_map(NodeAnswer::answered).map(|(_, reply)| reply);
    if answered().all(|reply| reply.to_receive + reply.to_give_up == 0) {
        let members = rows.iter().filter(|row| !waiting.contains(&row.node));
        let text = if members.filter_map(NodeAnswer::answered).any(|(_, reply)| reply.misplaced) {
            "partitions will move soon: the nodes that receive them are not ready yet, or cannot be reached"
        } else if !waiting.is_empty() {
            &format!("partitions will move when these nodes have joined: {}", text::join(waiting))
        } else if answered().count() == rows.len() {
            "nothing moves: every partition is where it should be"
        } else {
            "nothing moves at the nodes that answered"
        };
        lines.push(text.into());
    }
    let lost = answered().map(|reply| reply.lost).sum();
    lines.extend(lost_text(lost).map(|text| format!("{text}. Import a backup")));
    lines
}

fn table_rows(NodeAnswer { node, answer }: &NodeAnswer<NodeTransfers>) -> Vec<[String; 10]> {
    let dash = || "-".to_owned();
    let row = |one: &Transfer| {
        let (state, peer, moves) = match one.state {
            TransferState::Receiving => ("receiving", one.from, true),
            TransferState::Received => ("received", one.from, false),
            TransferState::Serving => ("still serving", one.to, false),
            TransferState::HandingOver => ("handing over", one.to, true),
        };
        let (count, read) = (one.partitions.len(), one.partitions_read.len());
        let receiving = one.state == TransferState::Receiving;
        let [records, bytes] = match one.records.zip(one.records_estimated) {
            Some((here, all)) => {
                let bytes = [one.bytes, one.bytes_estimated].map(|it| text::bytes(it.unwrap_or(0)));
                [format!("{here} of ~{all}"), format!("~{} of ~{}", bytes[0], bytes[1])]
            }
            None if moves => [one.records_moved.to_string(), text::bytes(one.bytes_moved)],
            None => [dash(), dash()],
        };
        [
            node.to_string(),
            if one.stalled { format!("stalled ({state})") } else { state.into() },
            peer.to_string(),
            if receiving { format!("{read}/{count}") } else { count.to_string() },
            records,
            bytes,
            if moves { format!("{}/s", text::bytes(one.rate_bytes)) } else { dash() },
            one.eta_ms.map_or_else(dash, |eta_ms| format!("~{}", text::duration(eta_ms))),
            text::duration(one.idle_ms),
            one.reason.clone(),
        ]
    };
    match answer {
        Err(error) => vec![short_row(*node, "no answer", reason(error))],
        Ok(reply) => reply.transfers.iter().map(row).collect(),
    }
}

/// Lines about what a node receives and gives up, and about its limit.
fn summary((node, reply): (NodeId, &NodeTransfers)) -> Vec<String> {
    let NodeTransfers { limit_bytes, to_receive, to_give_up, finished, .. } = reply;
    let mut lines = Vec::new();
    if *to_receive > 0 {
        let mut line = format!(
            "{node} receives {}{}: {} of ~{} records, ~{} left",
            text::count((to_receive + finished).into(), "partition"),
            if *finished > 0 { format!(" ({finished} finished)") } else { String::new() },
            reply.records,
            reply.records_estimated,
            text::bytes(reply.bytes_left_estimated)
        );
        if let Some(eta) = reply.eta_ms.map(text::duration) {
            line += &format!(", at {}/s ~{eta}", text::bytes(reply.rate_bytes));
        }
        lines.push(line);
    }
    if *to_give_up > 0 {
        lines.push(format!("{node} gives up {}", text::count((*to_give_up).into(), "partition")));
    }
    if limit_bytes.is_some() {
        lines.push(format!(
            "{node} is limited to {} until it is restarted",
            limit::text(*limit_bytes)
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use dynkv_admin::Sizes;
    use dynkv_client::proto::{Transfer, TransfersReply};

    use super::*;
    use crate::nodes::tests::{answer, id, lines, no_answer};

    fn sizes(records: &[(u32, &str, u64)], record_bytes: f64) -> Sizes {
        let mut sizes = Sizes::default();
        for (partition, node, records) in records {
            sizes.records.entry(*partition).or_default().insert(id(node), *records);
        }
        sizes.record_bytes = record_bytes;
        sizes
    }

    fn estimated(
        rows: &[NodeAnswer<TransfersReply>],
        sizes: &Sizes,
    ) -> Vec<NodeAnswer<NodeTransfers>> {
        rows.iter().map(|row| row.with(|reply| NodeTransfers::new(reply, &[], sizes))).collect()
    }

    fn as_text(rows: &[NodeAnswer<TransfersReply>], sizes: &Sizes) -> String {
        super::as_text(&estimated(rows, sizes), &[])
    }

    #[test]
    fn finished_partitions_stay_in_the_progress() {
        let row = reply("n4", 1, 0, vec![transfer(TransferState::Receiving, "n1", &[1], &[])]);
        let sizes = sizes(&[(0, "n4", 10), (1, "n1", 30)], 1.0);
        let row = row.with(|reply| NodeTransfers::new(reply, &[(id("n1"), vec![0])], &sizes));
        let lines = lines(&super::as_text(&[row], &[]));
        assert!(lines[1].starts_with("n4 receiving n1 1/2 10 of ~40"), "{lines:?}");
        assert_eq!(
            lines[2],
            "n4 receives 2 partitions (1 finished): 10 of ~40 records, ~30 B left"
        );
    }

    fn transfer(state: TransferState, peer: &str, partitions: &[u32], read: &[u32]) -> Transfer {
        Transfer {
            state,
            peer: peer.parse().unwrap(),
            partitions: partitions.to_vec(),
            read: read.to_vec(),
            records: 0,
            bytes: 0,
            rate_bytes: 0,
            idle_ms: 2000,
            stalled: false,
            reason: String::new(),
        }
    }

    fn reply(
        node: &str,
        to_receive: u32,
        to_give_up: u32,
        transfers: Vec<Transfer>,
    ) -> NodeAnswer<TransfersReply> {
        let reply = TransfersReply {
            node: node.parse().unwrap(),
            limit_bytes: None,
            to_receive,
            to_give_up,
            transfers,
            misplaced: false,
            background_share: 10,
            lost: 0,
        };
        answer(node, reply)
    }

    #[test]
    fn transfers_are_shown_by_pair_and_by_node() {
        let mut fast = transfer(TransferState::Receiving, "n1", &[0, 1], &[0]);
        (fast.records, fast.bytes, fast.rate_bytes) = (20, 20 << 10, 10 << 10);
        let mut slow = transfer(TransferState::Receiving, "n2", &[0, 1], &[]);
        (slow.stalled, slow.idle_ms, slow.reason) = (true, 61_000, "n2 is out of reach".into());
        let mut waits = transfer(TransferState::Serving, "n4", &[0, 1], &[]);
        waits.reason = "until n4 serves them".into();
        let rows =
            [reply("n1", 0, 2, vec![waits]), no_answer("n3"), reply("n4", 2, 0, vec![fast, slow])];
        let counts = sizes(&[(0, "n1", 10), (1, "n1", 30), (0, "n4", 10), (1, "n4", 10)], 1.0);
        let text = as_text(&rows, &counts);
        let lines = lines(&text);
        assert_eq!(lines[1], "n1 still serving n4 2 - - - - 2s until n4 serves them", "{text}");
        assert!(lines[2].starts_with("n3 no answer"), "{text}");
        assert_eq!(
            lines[3], "n4 receiving n1 1/2 20 of ~40 ~20.0 KiB of ~40.0 KiB 10.0 KiB/s ~2s 2s",
            "{text}"
        );
        // n2 did not tell its records: those of the fullest node are taken.
        assert_eq!(
            lines[4],
            "n4 stalled (receiving) n2 0/2 20 of ~40 ~20.0 KiB of ~40.0 KiB 0 B/s - 1m 1s n2 is out of reach",
            "{text}"
        );
        assert_eq!(lines[5], "n1 gives up 2 partitions");
        assert_eq!(
            lines[6],
            "n4 receives 2 partitions: 20 of ~40 records, ~20.0 KiB left, at 10.0 KiB/s ~2s"
        );
        assert_eq!(lines.len(), 7, "{text}");
        let json = json!({"nodes": estimated(&rows, &counts)});
        assert_eq!(
            (&json["nodes"][2]["eta_ms"], &json["nodes"][1]["answers"]),
            (&2000.into(), &false.into())
        );
        let pair = &json["nodes"][2]["transfers"][0];
        assert_eq!(
            (&pair["from"], &pair["to"], &pair["records"]),
            (&"n1".into(), &"n4".into(), &20.into())
        );
    }

    #[test]
    fn missing_transfers_and_limits_are_shown() {
        let mut row = reply("n1", 0, 0, vec![]);
        let nothing = "nothing moves: every partition is where it should be";
        assert_eq!(as_text(&[reply("n2", 0, 0, vec![])], &Sizes::default()), nothing);
        if let Ok(reply) = &mut row.answer {
            reply.limit_bytes = Some(1 << 20);
        }
        let text = as_text(std::slice::from_ref(&row), &Sizes::default());
        assert_eq!(text, format!("n1 is limited to 1.0 MiB/s until it is restarted\n{nothing}"));
        if let Ok(reply) = &mut row.answer {
            reply.misplaced = true;
        }
        let rows = estimated(&[row], &Sizes::default());
        assert!(super::as_text(&rows, &[]).contains("will move soon"));
        assert!(super::as_text(&rows, &[id("n1")]).contains("have joined: n1"));
    }

    #[test]
    fn lost_partitions_are_reported() {
        let mut row = reply("n4", 1, 0, vec![transfer(TransferState::Received, "n1", &[0], &[])]);
        row.answer.as_mut().unwrap().lost = 2;
        let text = as_text(&[row], &sizes(&[(0, "n1", 10)], 100.0));
        assert!(text.contains("receives 1 partition: 10 of ~10 records, ~0 B left"), "{text}");
        assert!(text.contains("the data of 2 partitions is lost"), "{text}");
    }
}
