//! The state of every node, and how the nodes see each other.

use std::time::{SystemTime, UNIX_EPOCH};

use dynkv_client::proto::{Features, Level, NodeLoad, PeerStatus, StatusReply};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterView, Error};
use tokio::time::Instant;

use crate::condition::{Condition, ask_witnesses};
use crate::live::Live;
use crate::nodes::{
    ANSWER_WITHIN, NodeStatus, PeerState, ask_status, peer_state, with_same_members,
};
use crate::report::reports;
use crate::sides::Sides;
use crate::{features, hosts, regions, text};

/// Asks all members for their state.
pub async fn report(client: &Client) -> StatusReport {
    with_same_members(client, || report_once(client)).await
}

async fn report_once(client: &Client) -> StatusReport {
    let asked = Instant::now();
    let mut rows = ask_status(client, ANSWER_WITHIN).await;
    ask_witnesses(client, &mut rows, asked).await;
    let live = Live::with(client, &rows).await;
    let mut report = StatusReport::of(client.cluster(), &client.view(), &rows);
    for node in &mut report.nodes {
        node.condition = live.conditions.get(&node.node).copied().unwrap_or(node.condition);
    }
    report
}

reports! {
    /// The state of a cluster.
    pub struct StatusReport, pub fn of(cluster: &str, view: &ClusterView, rows: &[NodeStatus]) {
        /// The name of the cluster.
        cluster: String = cluster.into(),
        /// Whether it has been created.
        founded: bool = view.membership().is_founded(),
        /// The number of partitions.
        partitions: u32 = view.membership().partitions().get(),
        /// The replicas of each partition.
        replicas: u8 = view.membership().replicas(),
        /// The digest of the client's history.
        view: String = view.digest().to_string(),
        /// The enabled features.
        features: Vec<String> = view.features().iter().map(|on| on.name.clone()).collect(),
        /// The hosts of the members.
        hosts: Vec<hosts::Host> = hosts::all(view.membership()),
        /// The regions.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        regions: Vec<regions::Region> = regions::all(view.membership()),
        /// The members.
        nodes: Vec<Node> = nodes(view, rows),
    }

    /// One member.
    pub struct Node, fn of(view: &ClusterView, row: &NodeStatus, condition: Condition) {
        /// Its id.
        node: NodeId = row.info.id,
        /// Its address.
        address: String = row.info.address.clone(),
        /// How it is doing, by its own answer and those of the others.
        condition: Condition = condition,
        /// Its state, or why it did not answer.
        #[serde(flatten, serialize_with = "crate::report::answer")]
        answer: Result<State, Error> =
            row.answer.clone().map(|status| State::of(&status, view.features())),
    }

    /// The state that a node reports.
    pub struct State, fn of(status: &StatusReply, on: &Features) {
        /// Whether it serves requests.
        serving: bool = status.serving,
        /// Why it does not; otherwise empty.
        reason: String = status.reason.clone(),
        /// The time since its start.
        uptime_ms: u64 = status.uptime_ms,
        /// The records that it stores.
        records: u64 = status.records,
        /// The disk space that it occupies.
        disk_bytes: u64 = status.disk_bytes,
        /// The part with current values.
        live_bytes: u64 = status.live_bytes,
        /// The part with journals and old versions.
        dead_bytes: u64 = dead_bytes(status),
        /// Its version of dynkv.
        version: String = status.node.version.clone(),
        /// Its boot counter.
        boot: u64 = status.node.boot,
        /// The digest of its history.
        view: String = status.view.to_string(),
        /// The hints that it keeps.
        hints: u64 = status.hints,
        /// The age of the oldest one.
        oldest_hint_s: Option<u64> = status.oldest_hint_s,
        /// Why garbage collection is paused; otherwise empty.
        gc_paused: String = status.gc_paused.clone(),
        /// Why its store refuses values; otherwise empty.
        disk_problem: String = status.disk_problem.clone(),
        /// Its warnings, for people.
        warnings: Vec<String> = status.warnings.clone(),
        /// The end of its certificate.
        certificate_expires: Option<Expiry> = status.certificate_expiry_s.map(Expiry::of),
        /// The end of its CA's certificate.
        ca_expires: Option<Expiry> = status.ca_expiry_s.map(Expiry::of),
        /// The features that it knows.
        features: Vec<String> = names(on, status.level),
        /// How it sees the other nodes.
        peers: Vec<Peer> = status.peers.iter().map(|peer| Peer::of(peer, on)).collect(),
    }

    /// A node as another node sees it.
    pub struct Peer, fn of(peer: &PeerStatus, on: &Features) {
        /// Its id.
        node: NodeId = peer.id,
        /// Its address.
        address: String = peer.address.clone(),
        /// Whether it seems to be up.
        state: PeerState = peer_state(peer),
        /// Whether there is a connection.
        connected: bool = peer.connected,
        /// The failure detector's doubt. From 8 on, the peer is suspect.
        phi: f64 = peer.phi_milli as f64 / 1000.0,
        /// The time of a round trip.
        rtt_us: u64 = peer.rtt_us,
        /// The time since it was last heard.
        silent_ms: Option<u64> = peer.silent_ms,
        /// Its boot counter.
        boot: u64 = peer.boot,
        /// Its version of dynkv.
        version: String = peer.version.clone(),
        /// Its load, as gossip reports it.
        load: Option<Load> = peer.load.as_ref().map(Load::of),
        /// The features that it knows, by gossip.
        features: Option<Vec<String>> = peer.level.map(|known| names(on, known)),
        /// The latest error with it; may be empty.
        last_error: String = peer.last_error.clone(),
    }

    /// The approximate load of a peer.
    pub struct Load, fn of(load: &NodeLoad) {
        /// Its records.
        records: u64 = load.records,
        /// Its disk space.
        disk_bytes: u64 = load.disk_bytes,
        /// Its hints.
        hints: u64 = load.hints,
        /// The age of the oldest one.
        oldest_hint_s: Option<u64> = load.oldest_hint_s,
    }

    /// The end of a certificate.
    pub struct Expiry, fn of(expiry_s: u64) {
        /// The time, as in RFC 3339.
        at: String = text::utc(expiry_s.saturating_mul(1000)),
        /// The whole days that are left; less than 0 once it has expired.
        days: i64 = days_until(expiry_s),
    }
}

fn nodes(view: &ClusterView, rows: &[NodeStatus]) -> Vec<Node> {
    let sides = Sides::of(view.membership(), rows);
    let condition = |row| Condition::of(view.membership(), row, rows, &sides);
    rows.iter().map(|row| Node::of(view, row, condition(row))).collect()
}

fn days_until(expiry_s: u64) -> i64 {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    // The present second has begun, so it is not left.
    let left_s = expiry_s.cast_signed().saturating_sub(now_s.cast_signed()).saturating_sub(1);
    left_s.div_euclid(24 * 60 * 60)
}

/// The part of the disk space that holds journals, and old versions that are not removed yet.
pub fn dead_bytes(status: &StatusReply) -> u64 {
    status.disk_bytes.saturating_sub(status.live_bytes)
}

fn names(on: &Features, known: Level) -> Vec<String> {
    known.numbers().map(|number| features::name(on, number)).collect()
}
