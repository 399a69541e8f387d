//! `dyn status`

mod brief;
mod hosts;
mod regions;
mod sight;

use clap::Args;
use dynkv_admin::Survey;
use dynkv_admin::condition::Condition;
use dynkv_admin::live::Live;
use dynkv_admin::problems::{Problem, of_copies, of_hosts, of_members};
use dynkv_admin::status::{StatusReport, dead_bytes, report};
use dynkv_client::proto::{PeerStatus, StatusReply};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use serde_json::json;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{
    NodeStatus, PeerState, answer_time, has_expired, note_left_out, peer_state, summary,
};
use crate::watch::Watch;
use crate::{output, screen, text};

/// The largest cluster that is shown as a matrix. For larger ones only problems are listed.
const MATRIX_NODES_MAX: usize = 12;

/// Limit for the rows of a matrix that a terminal shows without `--all`.
const MATRIX_ROWS_MAX: usize = 6;

/// Show the state of every node, and how the nodes see each other
///
/// Each node reports its own state, and sees each peer as up, suspect or down. A peer is down if
/// the node has no connection to it. In a pipe, the number beside the state is phi, the doubt
/// of the failure detector: 2 for each failed request, and 8 if the other nodes cannot reach the
/// peer either. A peer with a phi of 8 or more is suspect.
///
/// If hosts run several nodes, there is one line for each host, with the sums of its nodes. A
/// region is behind by the age of the oldest hint for one of its nodes.
///
/// A terminal says which nodes are slow, joining or leaving. With more than 6 hosts, it shows only
/// the missing connections. With more than 20, it shows the hosts in trouble, and the others as one
/// line.
#[derive(Debug, Args)]
pub(crate) struct Status {
    /// Ask only this node, and show in detail how it sees the others
    #[arg(long, value_name = "NODE")]
    from: Option<NodeId>,
    /// Show a line for each node, also if hosts run several
    #[arg(long, conflicts_with = "from")]
    nodes: bool,
    /// Show all hosts and connections in a terminal, also in a large cluster
    #[arg(long, conflicts_with = "from")]
    all: bool,
    /// Print the state as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    watch: Watch,
    #[command(flatten)]
    connection: Connection,
}

impl Status {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        note_left_out(&client.view(), self.from);
        self.watch.print(async || self.page(&client).await).await
    }

    async fn page(&self, client: &Client) -> Result<String, CliError> {
        if let Some(node) = self.from {
            let status = client.status(node).timeout(answer_time(client)).await;
            let status = status.map_err(CliError::of(format!("status of {node}")))?;
            if self.json {
                let row = NodeStatus { info: status.node.clone(), answer: Ok(status) };
                let report = StatusReport::of(client.cluster(), &client.view(), &[row]);
                return Ok(json!(report).to_string());
            }
            return Ok(format!("{}\n{}", summary(client), peers_table(&status)));
        }
        if self.json {
            return Ok(json!(report(client).await).to_string());
        }
        // Only a matrix shows the peers that are up.
        let has_matrix =
            dynkv_admin::hosts::all(client.view().membership()).len() <= MATRIX_NODES_MAX;
        let survey = Survey::take_with(client, !has_matrix).await;
        let mut problems = of_members(&survey);
        let Survey { view, status: rows, transfers, hints, holdings, live, .. } = survey;
        problems.extend(of_copies(&live, &transfers));
        // The connections are shown below, so people need not read about them in each note.
        problems
            .retain(|it| !output::is_for_people() || !it.is_consequence() || it.code == "warning");
        let membership = view.membership();
        let hosts = match output::is_for_people() {
            true => dynkv_admin::hosts::by_zone(membership),
            false => dynkv_admin::hosts::all(membership),
        };
        let is_short = output::is_for_people() && !self.all && !self.nodes;
        let has_sight = is_short && hosts.len() > MATRIX_ROWS_MAX;
        let has_problems = !problems.is_empty();
        if has_sight && hosts.len() <= brief::HOSTS_MAX {
            let is_cut_off = |node| live.condition(&node) == Condition::CutOff;
            problems.retain(|it| {
                !matches!(it.code, "no_connection" | "suspected") || it.node.is_some_and(is_cut_off)
            });
        }
        let (table, mut peers) = if is_short && hosts.len() > brief::HOSTS_MAX {
            (brief::table(membership, &live, &hosts, &rows, &problems), None)
        } else if hosts.iter().any(|host| host.nodes.len() > 1) && !self.nodes {
            let peers = hosts::matrix(&hosts, &rows).or_else(|| peers_summary(&rows));
            (hosts::table(membership, &live, &hosts, &rows, &problems), peers)
        } else {
            (as_table(&live, &rows, &problems), peers_summary(&rows))
        };
        if has_sight {
            peers = sight::lines(&rows);
        }
        let mut text = format!("{}\n{table}", summary(client));
        let regions = dynkv_admin::regions::all(view.membership());
        if !regions.is_empty() {
            text += &format!("\n\n{}", regions::table(&regions, &rows, &hints, &holdings));
        }
        if let Some(peers) = peers {
            text += &format!("\n\n{peers}");
        }
        let mut verdicts = Vec::from_iter(live.separation.clone());
        verdicts.extend(live.shortages(view.ring()));
        if output::is_for_people() && !verdicts.is_empty() {
            text += &format!("\n\n{}", verdicts.join("\n"));
        }
        if let Some(movement) = live.movement() {
            text += &format!("\n\n{movement}: see `dyn transfers`");
        }
        let few_hosts = of_hosts(view.ring());
        if let Some(problem) = &few_hosts {
            text += &format!("\n\n{}", text::wrapped(&problem.text, screen::width()).join("\n"));
        }
        if has_problems || few_hosts.is_some() {
            text += "\n\n`dyn diag` shows what helps";
        }
        Ok(text)
    }
}

fn state(live: &Live, row: &NodeStatus) -> &'static str {
    // Scripts get the words for the node's own answer.
    let condition = live.conditions.get(&row.info.id).filter(|_| output::is_for_people());
    match &row.answer {
        _ if condition.is_some_and(|it| (Condition::Joining..=Condition::CutOff).contains(it)) => {
            live.condition(&row.info.id).text()
        }
        Ok(status) if status.serving => "serving",
        Ok(_) => "not serving",
        Err(Error::Protocol { .. }) => "other version",
        Err(error) if has_expired(error) => "expired",
        Err(_) if condition == Some(&Condition::NeverRan) => Condition::NeverRan.text(),
        Err(_) if condition.is_some() => Condition::Down.text(),
        Err(_) => "no answer",
    }
}

fn as_table(live: &Live, rows: &[NodeStatus], problems: &[Problem]) -> String {
    let rows = rows.iter().map(|row @ NodeStatus { info, answer }| {
        let (state, note) = (state(live, row), note(problems, info.id));
        match answer {
            Ok(status) => [
                info.id.to_string(),
                info.address.clone(),
                state.into(),
                text::duration(status.uptime_ms),
                status.node.boot.to_string(),
                status.records.to_string(),
                text::bytes(status.disk_bytes),
                text::bytes(dead_bytes(status)),
                hints(status.hints, status.oldest_hint_s),
                status.node.version.clone(),
                note,
            ],
            Err(_) => {
                let mut row = [(); 11].map(|()| String::new());
                row[0] = info.id.to_string();
                row[1] = info.address.clone();
                row[2] = state.into();
                row[4] = info.boot.to_string();
                row[9] = info.version.clone();
                row[10] = note;
                row
            }
        }
    });
    let header = [
        "node", "address", "state", "up", "boot", "records", "disk", "dead", "hints", "version",
        "note",
    ];
    output::table_without(for_scripts(), header, &[3, 4, 5, 6, 7], rows.collect())
}

/// The columns that a terminal does not show, because they need a legend.
fn for_scripts() -> &'static [&'static str] {
    if output::is_for_people() { &["boot", "dead", "phi"] } else { &[] }
}

/// The number of hints, and the age of the oldest.
fn hints(hints: u64, oldest_s: Option<u64>) -> String {
    match (hints, oldest_s) {
        (0, _) => "-".into(),
        (hints, None) => hints.to_string(),
        (hints, Some(oldest_s)) => {
            let oldest = if output::is_for_people() { "oldest " } else { "" };
            format!("{hints}, {oldest}{}", text::duration(oldest_s.saturating_mul(1000)))
        }
    }
}

fn phi(peer: &PeerStatus) -> String {
    format!("{:.1}", peer.phi_milli as f64 / 1000.0)
}

/// How one node sees all others.
fn peers_table(status: &StatusReply) -> String {
    let rows = status.peers.iter().map(|peer| {
        let dash = || "-".to_owned();
        let load = peer.load.as_ref();
        let rtt =
            if peer.connected { format!("{:.1}ms", peer.rtt_us as f64 / 1000.0) } else { dash() };
        [
            peer.id.to_string(),
            peer.address.clone(),
            peer_state(peer).text().into(),
            phi(peer),
            rtt,
            peer.silent_ms
                .map_or_else(|| "never".into(), |ms| format!("{} ago", text::duration(ms))),
            peer.boot.to_string(),
            load.map_or_else(dash, |load| load.records.to_string()),
            load.map_or_else(dash, |load| text::bytes(load.disk_bytes)),
            load.map_or_else(dash, |load| hints(load.hints, load.oldest_hint_s)),
            peer.version.clone(),
            peer.last_error.clone(),
        ]
    });
    let header = [
        "node",
        "address",
        "state",
        "phi",
        "rtt",
        "last heard",
        "boot",
        "~records",
        "~disk",
        "~hints",
        "version",
        "last error",
    ];
    output::table(header, &[3, 4, 5, 6, 7, 8], rows.collect())
}

/// How the nodes see each other: a matrix, or in a large cluster a list of the peers that are not
/// up.
fn peers_summary(rows: &[NodeStatus]) -> Option<String> {
    let ids: Vec<NodeId> = rows.iter().map(|row| row.info.id).collect();
    let seen = |status: &StatusReply, id: NodeId| {
        status.peers.iter().find(|peer| peer.id == id).map(|peer| (peer_state(peer), phi(peer)))
    };
    let answers: Vec<&StatusReply> =
        rows.iter().filter_map(|row| row.answer.as_ref().ok()).collect();
    if ids.len() < 2 || answers.is_empty() {
        return None;
    }
    if ids.len() <= MATRIX_NODES_MAX {
        let header: Vec<String> = std::iter::once("SEEN BY".to_owned())
            .chain(ids.iter().map(NodeId::to_string))
            .collect();
        let line = |status: &&StatusReply| {
            let cell = |&id: &NodeId| match seen(status, id) {
                _ if id == status.node.id => "-".to_owned(),
                Some((state, _)) if output::is_for_people() => state.text().into(),
                Some((state, phi)) => format!("{} {phi}", state.text()),
                None => "?".to_owned(),
            };
            std::iter::once(status.node.id.to_string()).chain(ids.iter().map(cell)).collect()
        };
        return Some(output::table_of(header, &[], answers.iter().map(line).collect()));
    }
    let problems = answers.iter().flat_map(|status| {
        ids.iter().filter_map(|&id| {
            let (state, phi) = seen(status, id)?;
            (state != PeerState::Up)
                .then(|| [status.node.id.to_string(), id.to_string(), state.text().into(), phi])
        })
    });
    let problems: Vec<_> = problems.collect();
    (!problems.is_empty()).then(|| {
        output::table_without(for_scripts(), ["seen by", "node", "is", "phi"], &[3], problems)
    })
}

/// The problems of a node, as `dyn diag` also finds them.
fn note(problems: &[Problem], node: NodeId) -> String {
    let here = problems.iter().filter(|problem| problem.node == Some(node));
    here.map(|problem| &problem.text[..]).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use dynkv_admin::problems::of_nodes;
    use dynkv_client::net::{CertificateError, ConnectError};
    use dynkv_client::proto::{Digest, Features, Level};

    use super::*;
    use crate::nodes::tests::{lines, node_info as info, peer, status};

    fn table(view: Digest, rows: &[NodeStatus]) -> String {
        as_table(&Live::default(), rows, &of_nodes(view, &Features::default(), rows, &[]))
    }

    #[test]
    fn notes_show_problems() {
        let peers = vec![
            peer("n2", true, 400),
            peer("n3", false, 9000),
            peer("n4", true, 8000),
            peer("stranger", false, 0),
        ];
        let rows = [
            NodeStatus { info: info("n1"), answer: Ok(status("n1", peers)) },
            NodeStatus { info: info("n3"), answer: Err(Error::Connect { message: "long".into() }) },
            NodeStatus { info: info("n4"), answer: Err(Error::Connect { message: "long".into() }) },
        ];
        let shown = table(Digest(2), &rows);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines.len(), 4, "{shown}");
        assert!(lines[1].contains("serving") && lines[1].contains("2.0 KiB"), "{shown}");
        assert!(lines[1].contains("3, 1m 1s"), "{shown}");
        let note = "no connection to n3; suspects n4; its view of the cluster is different";
        assert!(lines[1].contains(note), "{shown}");
        assert!(lines[2].contains("no answer") && lines[2].contains("is down"), "{shown}");
        let shown = table(Digest(1), &rows);
        assert!(!shown.contains("different") && !shown.contains("feature"), "{shown}");
    }

    #[test]
    fn expired_certificate_is_named() {
        let expired = ConnectError::Certificate {
            addr: "127.0.0.1:1".parse().unwrap(),
            problem: CertificateError::Expired { not_after: UNIX_EPOCH },
        };
        let answer =
            Err(Error::Certificate { node: "n2".parse().unwrap(), problem: expired.into() });
        let seen = PeerStatus { certificate_expired: true, ..peer("n2", false, 9000) };
        let rows = [
            NodeStatus { info: info("n1"), answer: Ok(status("n1", vec![seen])) },
            NodeStatus { info: info("n2"), answer },
        ];
        let table = lines(&table(Digest(1), &rows));
        assert!(table[1].ends_with("expired certificate: n2"), "{table:?}");
        assert!(table[2].starts_with("n2 n2.example:7401 expired"), "{table:?}");
        assert!(table[2].contains("not accepted: it expired on Jan 1"), "{table:?}");
    }

    #[test]
    fn missing_features_are_noted() {
        let none = Level(0);
        let peers =
            vec![peer("n2", true, 0), PeerStatus { level: Some(none), ..peer("n3", true, 0) }];
        let rows = |first: Level| {
            [
                NodeStatus {
                    info: info("n1"),
                    answer: Ok(StatusReply { level: first, ..status("n1", peers.clone()) }),
                },
                NodeStatus { info: info("n2"), answer: Ok(status("n2", vec![])) },
                NodeStatus {
                    info: info("n3"),
                    answer: Err(Error::Connect { message: "long".into() }),
                },
            ]
        };
        let table = table(Digest(1), &rows(none));
        let line = |at: usize| table.lines().nth(at).unwrap();
        let note = "does not know the feature moving";
        assert!(line(1).contains(note) && !line(2).contains(note), "{table}");
        assert!(line(3).contains(&format!("from here; {note}")), "{table}");
    }

    #[test]
    fn peers_of_one_node_are_shown_in_detail() {
        let never = PeerStatus { silent_ms: None, load: None, ..peer("n3", false, 24_000) };
        let table = peers_table(&status("n1", vec![peer("n2", true, 1234), never]));
        let lines = lines(&table);
        assert_eq!(lines[1], "n2 n2.example:7401 up 1.2 0.1ms 1s ago 7 896 2.0 KiB 3, 1m 1s 0.2.0");
        assert_eq!(lines[2], "n3 n3.example:7401 down 24.0 - never 7 - - - 0.2.0");
    }

    #[test]
    fn peers_are_a_matrix_or_a_list_of_problems() {
        let row = |id: &str, peers| NodeStatus { info: info(id), answer: Ok(status(id, peers)) };
        let rows = [
            row("n1", vec![peer("n2", true, 100)]),
            row("n2", vec![peer("n1", true, 8200)]),
            NodeStatus { info: info("n3"), answer: Err(Error::Connect { message: "long".into() }) },
        ];
        let matrix = lines(&peers_summary(&rows).unwrap());
        assert_eq!(matrix[1..], ["n1 - up 0.1 ?", "n2 suspect 8.2 - ?"]);
        assert!(peers_summary(&rows[2..]).is_none());

        let ids: Vec<String> = (1..=20).map(|number| format!("n{number}")).collect();
        let many: Vec<NodeStatus> = ids
            .iter()
            .map(|id| row(id, ids.iter().map(|other| peer(other, true, 0)).collect()))
            .collect();
        assert!(peers_summary(&many).is_none());
        let mut many = many;
        many[3] = row("n4", vec![peer("n9", false, 9100)]);
        let list = lines(&peers_summary(&many).unwrap());
        assert_eq!(list[1], "n4 n9 down 9.1");
    }
}
