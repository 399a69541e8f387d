//! Answers of nodes, for the unit tests of this crate and of the tables in `dynkv-cli`.

use dynkv_client::Error;
use dynkv_client::proto::{Digest, Level, NodeInfo, NodeLoad, PeerStatus, StatusReply};
use dynkv_client::ring::NodeId;

use crate::nodes::NodeAnswer;

pub(crate) fn id(text: &str) -> NodeId {
    text.parse().unwrap()
}

pub(crate) fn answer<T>(node: &str, answer: T) -> NodeAnswer<T> {
    NodeAnswer { node: id(node), answer: Ok(answer) }
}

pub(crate) fn no_answer<T>(node: &str) -> NodeAnswer<T> {
    NodeAnswer { node: id(node), answer: Err(Error::Connect { message: "long".into() }) }
}

pub(crate) fn node_info(id: &str) -> NodeInfo {
    let address = format!("{id}.example:7401");
    NodeInfo { id: id.parse().unwrap(), address, boot: 4, disk: 0, version: "0.2.0".into() }
}

pub(crate) fn peer(id: &str, connected: bool, phi_milli: u64) -> PeerStatus {
    PeerStatus {
        id: id.parse().unwrap(),
        connected,
        rtt_us: 90,
        last_error: String::new(),
        suspected: phi_milli >= 8000,
        phi_milli,
        silent_ms: Some(1500),
        address: format!("{id}.example:7401"),
        boot: 7,
        version: "0.2.0".into(),
        load: Some(NodeLoad { records: 896, disk_bytes: 2048, hints: 3, oldest_hint_s: Some(61) }),
        level: Some(Level::LATEST),
        certificate_expired: false,
    }
}

pub(crate) fn status(id: &str, peers: Vec<PeerStatus>) -> StatusReply {
    StatusReply {
        node: node_info(id),
        cluster: "c".into(),
        serving: true,
        reason: String::new(),
        uptime_ms: 61_000,
        view: Digest(1),
        records: 12,
        disk_bytes: 2048,
        peers,
        hints: 3,
        oldest_hint_s: Some(61),
        gc_paused: String::new(),
        disk_problem: String::new(),
        live_bytes: 1024,
        warnings: Vec::new(),
        certificate_expiry_s: None,
        ca_expiry_s: None,
        level: Level::LATEST,
    }
}
