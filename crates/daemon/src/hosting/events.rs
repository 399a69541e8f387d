//! What `dyn node start` prints about its nodes.

use std::cell::Cell;
use std::io::{self, Write};
use std::net::SocketAddr;

use dynkv_client::ring::NodeId;
use dynkv_node::Node;
use serde_json::{Value, json};

use super::systemd;

/// Reports events of the node on stdout, where programs that start nodes read them.
pub(super) struct Events {
    json: bool,
    node: NodeId,
    pub(super) listen: SocketAddr,
    pub(super) address: String,
    /// Whether the node was a member at some time of this run.
    pub(super) was_member: Cell<bool>,
}

impl Events {
    pub(super) fn new(json: bool, node: &Node) -> Events {
        Events {
            json,
            node: node.id(),
            listen: node.local_addr(),
            address: node.info().address.clone(),
            was_member: Cell::new(node.membership().member(&node.id()).is_some()),
        }
    }

    pub(super) fn tell_port(&self, event: &str, words: &str, address: SocketAddr) {
        let node = self.node;
        let line = json!({"event": event, "node": node, event: address});
        self.print(&line, &format!("node {node} answers {words}://{address}"));
    }

    pub(super) fn tell(&self, event: &str, text: &str) {
        let Events { node, listen, address, .. } = self;
        systemd::tell(*node, event, text);
        self.print(
            &json!({"event": event, "node": node, "listen": listen, "address": address}),
            text,
        );
    }

    fn print(&self, json: &Value, text: &str) {
        let line = if self.json { format!("{json}\n") } else { format!("{text}\n") };
        // A closed stdout does not stop the node.
        let _ = io::stdout().write_all(line.as_bytes());
    }
}
