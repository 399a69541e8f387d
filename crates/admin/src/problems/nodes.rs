//! Problems of single nodes, from what they and their peers say about them.

use dynkv_client::Error;
use dynkv_client::proto::{
    self, Digest, Features, HealthReply, PeerStatus, StatusReply, WarningKind,
};
use dynkv_client::ring::NodeId;

use super::Severity::{Advice, Warning};
use super::{Problem, Severity};
use crate::condition::{Condition, is_late, is_missed, is_silence};
use crate::features::{self, NodeFeatures};
use crate::hosts::{is_named_after, stem};
use crate::live::Live;
use crate::members::spec::split_address;
use crate::nodes::{
    NodeAnswer, NodeStatus, PeerState, is_failed_lookup, lost_address, needs_certificate,
    peer_state, reason, successor,
};
use crate::text::{self, quoted};

/// The problems of each node, in the order of `rows`. `view` is the digest of the client's history.
pub fn of_nodes(
    view: Digest,
    on: &Features,
    rows: &[NodeStatus],
    health: &[NodeAnswer<HealthReply>],
) -> Vec<Problem> {
    // The client has merged all histories, so a single node can make it differ from all others.
    let views = Vec::from_iter(rows.iter().flat_map(|row| &row.answer).map(|status| status.view));
    let half = (rows.len() / 2).max(1);
    let is_common = |view: &Digest| views.iter().filter(|it| *it == view).count() > half;
    let common_view = views.iter().copied().find(is_common).unwrap_or(view);
    let known = NodeFeatures::all(rows);
    let members: Vec<NodeId> = rows.iter().map(|row| row.info.id).collect();
    let missed = |row: &NodeStatus| {
        let is_missed = |peer: &&PeerStatus| !peer.connected && members.contains(&peer.id);
        row.answer.as_ref().map_or(usize::MAX, |it| it.peers.iter().filter(is_missed).count())
    };
    let missed: Vec<usize> = rows.iter().map(missed).collect();
    let is_divided = missed.iter().any(|count| *count > 0);
    let mut problems = Vec::new();
    for ((row, known_here), missed_here) in rows.iter().zip(&known).zip(&missed) {
        let node = row.info.id;
        let health = health.iter().filter_map(NodeAnswer::answered).find(|(id, _)| *id == node);
        match &row.answer {
            Ok(status) => {
                problems.extend(of_refusal(status, rows));
                problems.extend(of_status(status, health.map(|(_, health)| health)));
            }
            Err(error) => problems.push(of_silence(row, error, rows)),
        }
        if let Some(missing) = features::missing(on, &known, known_here) {
            let help = format!("upgrade {node}: see `dyn cluster features`");
            problems.push(Problem::of(Warning, "feature", node, missing, help));
        }
        let Ok(status) = &row.answer else { continue };
        // A node that is cut off from many others explains why each of them misses it.
        let worse = members.iter().zip(&missed).filter(|(_, count)| *count > missed_here);
        let worse: Vec<NodeId> = worse.map(|(other, _)| *other).collect();
        problems.extend(of_peers(status, &members, &worse));
        if status.view != common_view {
            problems.push(Problem::of(
                Advice,
                "view",
                node,
                "its view of the cluster is different",
                "wait some seconds; if it stays, compare `view` in `dyn status --json`",
            ));
        }
        if !status.gc_paused.is_empty() {
            problems.push(Problem {
                follows: is_divided,
                ..Problem::of(
                    Warning,
                    "gc_paused",
                    node,
                    format!("garbage collection is paused: {}", status.gc_paused),
                    format!("it goes on when all keepers are in reach and refilled: see `dyn status --from {node}`"),
                )
            });
        }
    }
    problems
}

/// A node that does not serve, and says why.
fn of_refusal(status: &StatusReply, rows: &[NodeStatus]) -> Option<Problem> {
    let node = status.node.id;
    let is_founded = rows.iter().flat_map(|row| &row.answer).any(|other| other.serving);
    let reaches = format!("`dyn status --from {node}` shows which nodes it reaches");
    let (text, help) = match &status.reason[..] {
        "" => return None,
        // The node cannot know that its cluster exists.
        reason if is_founded && reason.ends_with("`dyn cluster create`") => (
            "has an empty disk, and has not found its cluster yet",
            format!("check its seeds and the network: {reaches}"),
        ),
        reason if reason.contains('`') => {
            (reason, format!("run this command; the log of {node} has more"))
        }
        reason => (reason, format!("{reaches}, and its log has more")),
    };
    Some(Problem::of(Warning, "not_serving", node, text, help))
}

/// The other problems that a node knows of itself.
fn of_status(status: &StatusReply, health: Option<&HealthReply>) -> Vec<Problem> {
    let node = status.node.id;
    let mut problems = Vec::new();
    if !status.disk_problem.is_empty() {
        // Only the memory engine occupies no disk.
        let help = match status.disk_bytes {
            0 => format!(
                "restart {node} with more --memory-bytes, after `dyn node removable {node}`"
            ),
            _ => format!(
                "look at the host with `df -h` and `dmesg`; to replace the node: `dyn cluster plan --join NEW --leave {node}`"
            ),
        };
        problems.push(Problem::of(Warning, "disk", node, &status.disk_problem, help));
    }
    let warnings = match health {
        Some(health) => health.warnings.clone(),
        None => status.warnings.iter().map(|text| from_sentence(text)).collect(),
    };
    problems.extend(warnings.into_iter().map(|warning| of_warning(node, warning)));
    problems
}

/// A warning of the status, which has no kinds. A client of single buckets gets only those, because
/// it may not ask for the health.
fn from_sentence(text: &str) -> proto::Warning {
    let kinds = [
        ("the CA of", WarningKind::Ca),
        ("its certificate", WarningKind::Certificate),
        ("its clock", WarningKind::Clock),
    ];
    let known = kinds.into_iter().find(|(start, _)| text.starts_with(start));
    proto::Warning::new(known.map_or(WarningKind::Other, |(_, kind)| kind), text.into())
}

fn of_silence(row: &NodeStatus, error: &Error, rows: &[NodeStatus]) -> Problem {
    let node = row.info.id;
    let lacks_name = matches!(error, Error::Connect { message } if is_failed_lookup(message));
    if is_late(row, rows) {
        return of_late(row, lacks_name, rows);
    }
    if let Some(new) = successor(error) {
        return of_lost_address(node, new, rows);
    }
    if is_silence(error) && !lacks_name && rows.iter().all(|row| row.answer.is_err()) {
        let text = "is down, or cannot be reached from here";
        let help = "no node answers, so first check the load and the network of this machine";
        return Problem::of(Warning, "node_down", node, text, help);
    }
    let start = match lacks_name {
        true => "start it, or check its name and the name server of this machine",
        false => "start it, or repair the network",
    };
    let (code, help) = match error {
        Error::Protocol { .. } => {
            ("protocol", "keep its data, and give all nodes and `dyn` one version".into())
        }
        _ if needs_certificate(error) => ("certificate", renewal(node)),
        _ if rows.iter().any(|row| row.answer.is_ok()) && is_missed(node, rows) => (
            "node_down",
            format!("{start}; if it is gone for good: `dyn cluster plan --replace {node}=NEW`"),
        ),
        _ => ("node_down", start.into()),
    };
    Problem::of(Warning, code, node, reason(error), help)
}

/// A node at whose address the node `new` answers.
fn of_lost_address(node: NodeId, new: NodeId, rows: &[NodeStatus]) -> Problem {
    // One plan replaces all nodes of a host, and names the hosts by their first nodes.
    let hosts = rows.iter().filter(|row| is_named_after(node, row.info.id)).find_map(|row| {
        let first = successor(row.answer.as_ref().err()?)?;
        is_named_after(new, first).then_some((row.info.id, first))
    });
    let (old, new) = hosts.unwrap_or((node, new));
    let mut help = format!("start {old} at another address");
    if rows.iter().any(|row| row.answer.is_ok()) && is_missed(node, rows) {
        let is_member = rows.iter().any(|row| row.info.id == new);
        help += &if is_member {
            // In containers, an old member can get the address, too.
            format!(
                "; if it is gone for good: `dyn cluster plan --replace {old}=NEW`. If {new} has already joined in its place: `dyn cluster plan --remove {old}`"
            )
        } else {
            format!("; if it is gone for good: `dyn cluster plan --replace {old}={new}`")
        };
    }
    Problem::of(Warning, "node_down", node, lost_address(new), help)
}

/// A node that other nodes reach, and this client does not. The cause is not known.
fn of_late(row: &NodeStatus, lacks_name: bool, rows: &[NodeStatus]) -> Problem {
    let node = row.info.id;
    let (machine, port) = split_address(&row.info.address);
    let host = |row: &NodeStatus| stem(&row.info.id).unwrap_or(row.info.id.as_str()).to_owned();
    let is_neighbour =
        |it: &&NodeStatus| split_address(&it.info.address).0 == machine && host(it) == host(row);
    let neighbour = rows.iter().filter(is_neighbour).find(|it| it.answer.is_ok());
    let firewall = format!("check that the firewall of its host admits UDP port {port}");
    let (text, help) = if lacks_name {
        (
            "is up for other nodes, but the lookup of its name fails on this machine".into(),
            "check the name server of this machine".into(),
        )
    } else if let Some(neighbour) = neighbour {
        let other = neighbour.info.id;
        let text = format!(
            "does not answer this machine at UDP port {port}, although it runs, and {other} answers on the same host"
        );
        (
            text,
            format!(
                "{firewall}: each node has its own port. If it does, check the load of that host"
            ),
        )
    } else {
        (
            "is slow, or out of this machine's reach, but other nodes reach it".into(),
            format!("{firewall}. Also check the load and the network, there and on this machine"),
        )
    };
    Problem::of(Warning, "node_slow", node, text, help)
}

/// The nodes that answer, but whose round trips to all others are long.
pub(super) fn of_slow(live: &Live, rows: &[NodeStatus]) -> Vec<Problem> {
    let answering = rows.iter().filter(|row| row.answer.is_ok()).map(|row| row.info.id);
    let problem = |node| {
        let text = "is slow, with round trips of 300 ms or more";
        let help =
            format!("check the load and the network of its host: `dyn status --from {node}`");
        Problem::of(Advice, "node_slow", node, text, help)
    };
    answering.filter(|node| live.condition(node) == Condition::Slow).map(problem).collect()
}

fn of_warning(node: NodeId, proto::Warning { kind, key, text }: proto::Warning) -> Problem {
    let (bucket, key) = (quoted(key.split('/').next().unwrap_or_default()), quoted(&key));
    let (code, help) = match kind {
        WarningKind::HotKey => (
            "hot_key",
            format!(
                "cache its value in the clients, make it smaller, or divide it among several keys: more nodes do not help. `dyn top --keys` shows its reads, writes and size, and `dyn ring locate {key}` the nodes that bear the load"
            ),
        ),
        WarningKind::Siblings => (
            "siblings",
            format!(
                "merge them: `dyn get {key} --json`, then `dyn put {key} VALUE --context TOKEN`. If they grow again, a client writes without the context of its reads; `dyn bucket set {bucket} require_context=true` refuses such writes"
            ),
        ),
        WarningKind::Ca => (
            "certificate",
            "create a new CA with `dyn cert ca`, then renew all certificates".into(),
        ),
        WarningKind::Certificate => ("certificate", renewal(node)),
        WarningKind::Clock => {
            ("clock", format!("set the clock of the host of {node}: see `timedatectl` there"))
        }
        WarningKind::Host => ("host", "make this plan, and run the command that it prints".into()),
        WarningKind::Tallies => (
            "tallies",
            format!(
                "each restart of a node adds a tally to the fields that it counts afterwards. Further increments join them while all members are up. Otherwise remove fields that you no longer need, or count on in another key: see `dyn map get {key} --json`"
            ),
        ),
        WarningKind::Refill => (
            "refill",
            "the members that it names may have the last copies of writes. Start those that are down, or repair the network: they need not all be up at once. Take no other disk away meanwhile".into(),
        ),
        WarningKind::ClocksWereAhead => (
            "clocks_were_ahead",
            "check that the clocks are right now, with `timedatectl` on each host. Values that were due until the wrong time have expired, and the rest ends by itself. If the wait is too long, move the data into a new cluster with `dyn export` and `dyn import`".into(),
        ),
        WarningKind::Journals => (
            "journals",
            format!(
                "they fill the disk and slow down the next start. If `dyn metrics` shows a `store_backlog`, write less or give {node} a faster disk; otherwise see its log. Never delete a journal: it may hold acknowledged writes"
            ),
        ),
        WarningKind::Torn => (
            "torn_journal",
            format!(
                "the other replicas refill it with the writes that they have. Check its disk, and move the file out of the data directory once `dyn node removable {node}` succeeds"
            ),
        ),
        WarningKind::Settings => (
            "node_settings",
            "correct this on its host before any restart: the node reads its files again when they change".into(),
        ),
        WarningKind::Seeds => (
            "seeds",
            "correct `seeds` or --seed: a node with a new disk finds its cluster only there. The node reads them at its next start. The cluster files of applications may have the same seeds".into(),
        ),
        WarningKind::Https => (
            "https",
            format!(
                "HTTPS clients refuse it at that address: `dyn cert node {node} --host ADDRESS --ca CA --out DIR --force`, with a --host for each name and address that clients use"
            ),
        ),
        _ => ("warning", format!("see the log of {node}")),
    };
    let is_advice = matches!(
        kind,
        WarningKind::HotKey | WarningKind::Siblings | WarningKind::Seeds | WarningKind::Https
    );
    let problem = Problem::of(if is_advice { Advice } else { Warning }, code, node, text, help);
    // These are reported once for the whole cluster.
    let follows = matches!(kind, WarningKind::Split | WarningKind::Stranded);
    Problem { can_wait: code == "certificate", follows, ..problem }
}

/// Puts fail if no coordinator finds `w` nodes that can store a value, itself included. `quorums`
/// has the `w` of each bucket. `count` says how many of some nodes count towards a quorum.
pub(super) fn of_writes(
    rows: &[NodeStatus],
    quorums: &[(&str, usize)],
    count: impl Fn(&[NodeId]) -> usize,
) -> Option<Problem> {
    let stores = |status: &StatusReply| status.serving && status.disk_problem.is_empty();
    // A member that does not answer here may still store values for the nodes that reach it.
    let able = rows.iter().filter(|row| row.answer.as_ref().map_or(true, stores));
    let able: Vec<NodeId> = able.map(|row| row.info.id).collect();
    let coordinators = rows.iter().flat_map(|row| &row.answer).filter(|status| stores(status));
    let found = coordinators.map(|status| {
        let peers = status.peers.iter().filter(|peer| peer.connected && able.contains(&peer.id));
        count(&Vec::from_iter(peers.map(|peer| peer.id).chain([status.node.id])))
    });
    let found = found.max().unwrap_or(0);
    let failing = Vec::from_iter(quorums.iter().filter(|(_, w)| found < rows.len().min(*w)));
    let needed = failing.iter().map(|(_, w)| rows.len().min(*w)).min()?;
    let buckets = match &failing[..] {
        all if all.len() == quorums.len() => String::new(),
        [("", _), ..] => " to all buckets with the default w".into(),
        [(name, _)] => format!(" to bucket {name}"),
        [(name, _), ..] => format!(" to {} buckets, such as {name},", failing.len()),
        [] => return None,
    };
    let counts_hosts = count(&Vec::from_iter(rows.iter().map(|row| row.info.id))) < rows.len();
    let nodes =
        text::count(needed as u64, if counts_hosts { "connected host" } else { "connected node" });
    let text = format!("writes{buckets} fail: they need {nodes} with a working disk");
    let help = "solve the problems of the nodes below";
    Some(Problem::of(Severity::Critical, "writes", None, text, help))
}

fn renewal(node: NodeId) -> String {
    format!(
        "`dyn cert node {node} --ca CA --out DIR --force`, where CA is the folder of the \
         authority and DIR that of the node's present certificate (otherwise add --host for \
         HTTPS); then copy DIR to the host"
    )
}

pub(super) fn lookup_help(node: NodeId) -> String {
    format!(
        "the lookup of a name fails: check the name server of the host of {node}. `dyn status --from {node}` shows the name"
    )
}

/// Peers to which a node has no good connection.
fn of_peers(status: &StatusReply, members: &[NodeId], worse: &[NodeId]) -> Vec<Problem> {
    let node = status.node.id;
    let mut problems = Vec::new();
    for (state, code, text) in [
        (PeerState::Expired, "certificate", "expired certificate:"),
        (PeerState::Down, "no_connection", "no connection to"),
        (PeerState::Suspect, "suspected", "suspects"),
    ] {
        let is_meant = |peer: &&PeerStatus| peer_state(peer) == state && members.contains(&peer.id);
        let peers: Vec<NodeId> = status.peers.iter().filter(is_meant).map(|peer| peer.id).collect();
        if !peers.is_empty() {
            let mut errors = status.peers.iter().filter(is_meant).map(|peer| &peer.last_error[..]);
            let help = match errors.any(is_failed_lookup) {
                true => lookup_help(node),
                false => format!("check the network between them: `dyn status --from {node}`"),
            };
            problems.push(Problem {
                // The other node has a problem of its own, which is to be solved first.
                follows: state == PeerState::Expired
                    || peers.iter().all(|peer| worse.contains(peer)),
                ..Problem::of(
                    Severity::Warning,
                    code,
                    node,
                    format!("{text} {}", text::join(peers)),
                    help,
                )
            });
        }
    }
    problems
}

#[cfg(test)]
mod tests {

    use super::super::ranked;
    use super::super::tests::names;
    use super::*;
    use crate::fixtures::{node_info, peer, status};

    fn row(id: &str, status: StatusReply) -> NodeStatus {
        NodeStatus { info: node_info(id), answer: Ok(status) }
    }

    fn silent(id: &str) -> NodeStatus {
        NodeStatus { info: node_info(id), answer: Err(Error::Connect { message: "long".into() }) }
    }

    fn found(rows: &[NodeStatus]) -> Vec<String> {
        names(&ranked(of_nodes(Digest(1), &Features::default(), rows, &[])))
    }

    #[test]
    fn silent_node_is_one_problem() {
        let paused = StatusReply {
            gc_paused: "n3 cannot be reached".into(),
            ..status("n1", vec![peer("n2", true, 0), peer("n3", false, 9000)])
        };
        let n2 = status("n2", vec![peer("n1", true, 0), peer("n3", false, 9000)]);
        assert_eq!(
            found(&[row("n1", paused), row("n2", n2), silent("n3")]),
            ["warning node_down n3"]
        );
    }

    #[test]
    fn only_a_node_that_its_peers_miss_may_be_replaced() {
        let help = |rows: &[NodeStatus]| {
            let problems = of_nodes(Digest(1), &Features::default(), rows, &[]);
            let problem = problems.into_iter().rfind(|it| it.code.starts_with("node_")).unwrap();
            (problem.code, problem.help.contains("--replace"))
        };
        let seen = |seen: PeerStatus| {
            let witness = |id| row(id, status(id, vec![seen.clone()]));
            help(&[witness("n1"), witness("n2"), silent("n3")])
        };
        let heard = |ms| PeerStatus { silent_ms: Some(ms), ..peer("n3", true, 0) };
        assert_eq!(seen(peer("n3", false, 9000)), ("node_down", true));
        assert_eq!(seen(heard(2000)), ("node_down", false));
        assert_eq!(seen(heard(500)), ("node_slow", false));
        assert_eq!(help(&[silent("n1"), silent("n2")]), ("node_down", false));
    }

    #[test]
    fn silent_port_of_a_host_is_named() {
        let on_db1 = |mut row: NodeStatus, port| {
            row.info.address = format!("db1.example:{port}");
            row
        };
        let first = on_db1(row("db1", status("db1", vec![peer("db1-2", true, 0)])), 7400);
        let rows = [first, on_db1(silent("db1-2"), 7401)];
        let problem = of_nodes(Digest(1), &Features::default(), &rows, &[]).remove(0);
        assert!(problem.text.contains("UDP port 7401") && !problem.text.contains("slow"));
    }

    #[test]
    fn broken_link_between_living_nodes_is_a_problem() {
        let n1 = status("n1", vec![peer("n2", false, 9000)]);
        let n2 = status("n2", vec![peer("n1", true, 8500)]);
        let alone = [row("n1", status("n1", vec![])), row("n2", n2.clone())];
        assert_eq!(found(&alone), ["warning suspected n2"]);
        let expected = ["warning no_connection n1"];
        assert_eq!(found(&[row("n1", n1), row("n2", n2)]), expected);
        assert!(found(&[row("n1", status("n1", vec![peer("n2", true, 0)]))]).is_empty());
    }

    #[test]
    fn node_of_another_version_is_not_down() {
        let answer = Err(Error::Protocol { node: node_info("n1").id, message: String::new() });
        assert_eq!(found(&[NodeStatus { info: node_info("n1"), answer }]), ["warning protocol n1"]);
    }

    #[test]
    fn kind_of_a_warning_counts_and_not_its_words() {
        let warning = proto::Warning::new(WarningKind::Clock, "its certificate".into());
        assert_eq!(of_warning(node_info("n1").id, warning).code, "clock");
    }

    #[test]
    fn writes_need_connected_nodes_with_working_disks() {
        let n1 = |connected| row("n1", status("n1", vec![peer("n2", connected, 0)]));
        let full = StatusReply { disk_problem: "full".into(), ..status("n2", vec![]) };
        for (rows, fail) in [
            (vec![n1(false)], false),
            (vec![n1(true), silent("n2")], false),
            (vec![n1(false), silent("n2")], true),
            (vec![n1(true), row("n2", full)], true),
            (vec![silent("n1"), silent("n2")], true),
        ] {
            assert_eq!(of_writes(&rows, &[("", 2)], <[_]>::len).is_some(), fail, "{rows:?}");
        }
        let on_one_host = of_writes(&[n1(true), silent("n2")], &[("", 2)], |_| 1).unwrap();
        assert!(on_one_host.text.contains("2 connected hosts"), "{on_one_host}");
        let text =
            |quorums| of_writes(&[n1(false), silent("n2")], quorums, <[_]>::len).unwrap().text;
        assert!(text(&[("", 1), ("b", 2)]).starts_with("writes to bucket b fail"));
        assert!(text(&[("", 2), ("b", 1)]).starts_with("writes to all buckets with the default w"));
    }

    #[test]
    fn warnings_of_nodes_get_their_help() {
        for (warning, code, help) in [
            ("its certificate expires in 5 days: replace it", "certificate", "dyn cert node n1"),
            ("the CA of its certificate has expired: replace it", "certificate", "dyn cert ca"),
            ("its clock is 90 s behind those of most other members", "clock", "timedatectl"),
            ("n9 at x:1 belongs to another founding", "warning", "log of n1"),
        ] {
            let problem = of_warning("n1".parse().unwrap(), from_sentence(warning));
            assert_eq!((problem.code, &problem.text[..]), (code, warning));
            assert!(problem.help.contains(help), "{problem:?}");
        }
        for (kind, code, help) in [
            (WarningKind::HotKey, "hot_key", "locate b/k"),
            (WarningKind::Siblings, "siblings", "dyn get b/k"),
        ] {
            let warning = proto::Warning { kind, key: "b/k".into(), text: "its words".into() };
            let problem = of_warning("n1".parse().unwrap(), warning);
            assert_eq!((problem.code, &problem.text[..]), (code, "its words"));
            assert!(problem.help.contains(help), "{problem:?}");
        }
        let sick = StatusReply {
            reason: "waits".into(),
            disk_problem: "the disk is nearly full".into(),
            view: Digest(7),
            ..status("n1", vec![])
        };
        let expected = ["warning not_serving n1", "warning disk n1", "advice view n1"];
        assert_eq!(found(&[row("n1", sick)]), expected);
    }
}
