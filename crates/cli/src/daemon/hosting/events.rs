//! What `dyn node start` prints about its nodes.

use std::cell::Cell;
use std::net::SocketAddr;

use dynkv_client::ring::NodeId;
use dynkv_node::Node;
use serde_json::json;

use super::systemd;
use crate::output;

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
        // A closed stdout does not stop the node.
        let _ = match self.json {
            true => output::json(
                &json!({"event": event, "node": node.to_string(), event: address.to_string()}),
            ),
            false => output::line(format_args!("node {node} answers {words}://{address}")),
        };
    }

    pub(super) fn tell(&self, event: &str, text: &str) {
        let Events { json, node, listen, address, .. } = self;
        systemd::tell(*node, event, text);
        // A closed stdout does not stop the node.
        let _ = if *json {
            let (node, listen) = (node.to_string(), listen.to_string());
            output::json(
                &json!({"event": event, "node": node, "listen": listen, "address": address}),
            )
        } else {
            output::line(text)
        };
    }
}
