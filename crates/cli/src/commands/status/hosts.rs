//! The status of a cluster with a line for each host.

use std::collections::BTreeSet;

use dynkv_admin::hosts::Host;
use dynkv_admin::live::Live;
use dynkv_admin::members::spec::split_address;
use dynkv_admin::problems::Problem;
use dynkv_admin::status::dead_bytes;
use dynkv_client::proto::StatusReply;
use dynkv_client::ring::Membership;

use super::{MATRIX_NODES_MAX, for_scripts, hints, state};
use crate::nodes::{NodeStatus, PeerState, peer_state};
use crate::{output, text};

pub(super) fn table(
    membership: &Membership,
    live: &Live,
    hosts: &[Host],
    rows: &[NodeStatus],
    problems: &[Problem],
) -> String {
    let line = |host: &Host| {
        let rows: Vec<&NodeStatus> = rows_of(host, rows).collect();
        let answers: Vec<&StatusReply> = rows.iter().flat_map(|row| &row.answer).collect();
        let sum = |of: fn(&StatusReply) -> u64, show: &dyn Fn(u64) -> String| {
            answers.iter().map(|status| of(status)).reduce(u64::saturating_add).map(show)
        };
        let states: BTreeSet<&str> = rows.iter().map(|row| state(live, row)).collect();
        let serving = answers.iter().filter(|status| status.serving).count();
        let state = match states.len() {
            1 => text::join(states),
            _ if output::is_for_people() => live.of_host(&host.nodes),
            _ => format!("{serving} of {} serve", rows.len()),
        };
        let oldest_hint_s = answers.iter().filter_map(|status| status.oldest_hint_s).max();
        let [up, records, disk, dead, hints] = [
            answers.iter().map(|status| status.uptime_ms).min().map(text::duration),
            sum(|status| status.records, &|count| count.to_string()),
            sum(|status| status.disk_bytes, &text::bytes),
            sum(dead_bytes, &text::bytes),
            sum(|status| status.hints, &|count| hints(count, oldest_hint_s)),
        ]
        .map(Option::unwrap_or_default);
        let versions = rows.iter().map(|row| &row.info.version).filter(|it| !it.is_empty());
        let versions = text::join(versions.collect::<BTreeSet<_>>());
        let (name, nodes, note) = (host.name.clone(), rows.len().to_string(), note(host, problems));
        let ([_, zone], address) = (host.place(membership), addresses(&rows));
        [name, zone, address, state, nodes, up, records, disk, dead, hints, versions, note]
    };
    let header = [
        "host", "zone", "address", "state", "nodes", "up", "records", "disk", "dead", "hints",
        "version", "note",
    ];
    let zones = BTreeSet::from_iter(membership.members().map(|it| it.member.zone_name()));
    let mut left_out = for_scripts().to_vec();
    // A terminal has room for the zones or for the addresses.
    left_out.push(if output::is_for_people() && zones.len() > 1 { "address" } else { "zone" });
    output::table_without(&left_out, header, &[4, 5, 6, 7, 8], hosts.iter().map(line).collect())
}

/// How the hosts see each other: the worst state that a node of one reports of a node of the other.
/// `None` if there are too many hosts for a matrix.
pub(super) fn matrix(hosts: &[Host], rows: &[NodeStatus]) -> Option<String> {
    let line = |from: &Host| {
        let answers: Vec<&StatusReply> = rows_of(from, rows).flat_map(|row| &row.answer).collect();
        let cell = |to: &Host| {
            let peers = answers.iter().flat_map(|status| &status.peers);
            let states = peers.filter(|peer| to.nodes.contains(&peer.id)).map(peer_state);
            match states.max_by_key(|state| (*state != PeerState::Up, *state != PeerState::Suspect))
            {
                None | Some(PeerState::Up) if from == to => "-",
                Some(state) => state.text(),
                None => "?",
            }
        };
        let cells = std::iter::once(&*from.name).chain(hosts.iter().map(cell));
        (!answers.is_empty()).then(|| cells.map(str::to_owned).collect())
    };
    let header = std::iter::once("SEEN BY").chain(hosts.iter().map(|host| &*host.name));
    let header = header.map(str::to_owned).collect();
    (hosts.len() <= MATRIX_NODES_MAX)
        .then(|| output::table_of(header, &[], hosts.iter().filter_map(line).collect()))
}

pub(super) fn rows_of<'a>(
    host: &'a Host,
    rows: &'a [NodeStatus],
) -> impl Iterator<Item = &'a NodeStatus> {
    rows.iter().filter(|row| host.nodes.contains(&row.info.id))
}

/// The addresses of the nodes, with consecutive ports as a range: `db1:7400-7403`.
fn addresses(rows: &[&NodeStatus]) -> String {
    let all: BTreeSet<_> = rows.iter().map(|row| split_address(&row.info.address)).collect();
    let all: Vec<(&str, u16)> = all.into_iter().collect();
    let runs = all.chunk_by(|a, b| a.0 == b.0 && a.1.checked_add(1) == Some(b.1));
    text::join(runs.filter_map(|run| match run {
        [(host, port)] => Some(format!("{host}:{port}")),
        [(host, first), .., (_, last)] => Some(format!("{host}:{first}-{last}")),
        [] => None,
    }))
}

/// Each problem of the host's nodes once. It names the nodes, unless all of them have it.
fn note(host: &Host, problems: &[Problem]) -> String {
    let here = problems.iter().filter_map(|problem| {
        Some((problem.node.filter(|node| host.nodes.contains(node))?, &*problem.text))
    });
    let (here, mut seen): (Vec<_>, _) = (here.collect(), BTreeSet::new());
    let notes = here.iter().filter(|(_, text)| seen.insert(*text)).map(|(_, problem)| {
        let nodes = here.iter().filter(|(_, other)| other == problem).map(|(node, _)| *node);
        let nodes: BTreeSet<_> = nodes.collect();
        match nodes.len() == host.nodes.len() {
            true => (*problem).to_owned(),
            false => format!("{}: {problem}", text::join(nodes)),
        }
    });
    notes.collect::<Vec<_>>().join("; ")
}
