//! The HTTP gateway that the nodes of a process share.
//!
//! It runs while at least one of them does. It uses the certificate of the node that has run for
//! the longest time, and takes that of the next one when this node ends.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use dynkv_client::net::Identity;
use dynkv_client::ring::NodeId;
use dynkv_node::Node;
use parking_lot::Mutex;

use crate::DaemonError;
use crate::http::{Http, HttpsFiles, Listen, Upstream};

/// Where to answer HTTP requests, and with which certificate.
pub(super) type Https = (SocketAddr, HttpsFiles);

pub(super) struct SharedGateway {
    https: Option<Https>,
    /// The nodes for which `/readyz` answers: those of the start, and later ones once they have
    /// served. So a host that gets more nodes stays ready.
    counted: Mutex<Vec<NodeId>>,
    /// Locked while the gateway starts and stops, so that the other nodes wait for that.
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    http: Option<Http>,
    /// The running nodes, the oldest first.
    nodes: Vec<Running>,
}

struct Running {
    id: NodeId,
    identity: Identity,
    address: String,
}

impl State {
    fn upstream(&self) -> Option<Upstream> {
        let seeds = self.nodes.iter().map(|node| node.address.clone()).collect();
        Some(Upstream::Node { identity: self.nodes.first()?.identity.clone(), seeds })
    }
}

impl SharedGateway {
    pub(super) fn new(https: Option<Https>) -> SharedGateway {
        SharedGateway { https, counted: Mutex::default(), state: Default::default() }
    }

    pub(super) fn files(&self) -> Option<&HttpsFiles> {
        self.https.as_ref().map(|(_, files)| files)
    }

    /// Names the nodes with which the process starts.
    pub(super) fn expect(&self, nodes: &[NodeId]) {
        self.counted.lock().extend(nodes);
    }

    /// Whether the process is ready only with `node`.
    pub(super) fn counts(&self, node: NodeId) -> bool {
        self.counted.lock().contains(&node)
    }

    /// Says whether the process is ready only with `node` from now on.
    pub(super) async fn count(&self, node: NodeId, counts: bool) {
        let state = self.state.lock().await;
        let mut counted = self.counted.lock();
        match counts {
            true if !counted.contains(&node) => counted.push(node),
            // A gateway without nodes would count as ready.
            false if counted.len() > 1 => counted.retain(|other| *other != node),
            _ => return,
        }
        if let Some(http) = &state.http {
            http.set_nodes(counted.clone());
        }
    }

    /// Notes that `node` runs. Returns the gateway's ports for HTTP and Redis if it starts now.
    pub(super) async fn attach(
        &self,
        node: &Node,
        identity: Identity,
    ) -> Result<Option<(SocketAddr, Option<SocketAddr>)>, DaemonError> {
        let Some((address, files)) = self.https.clone() else { return Ok(None) };
        if files.http_certificate.is_none() {
            node.set_https(address);
        }
        let mut own = node.local_addr();
        if own.ip().is_unspecified() {
            own.set_ip(match own.ip() {
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        let mut state = self.state.lock().await;
        state.nodes.push(Running { id: node.id(), identity, address: own.to_string() });
        match (&state.http, state.upstream()) {
            (None, Some(upstream)) => {
                let nodes = self.counted.lock().clone();
                let started = Http::start(Listen::Https(address, files), upstream, nodes).await;
                let http = started.inspect_err(|_| drop(state.nodes.pop()))?;
                let http = state.http.insert(http);
                Ok(Some((http.address, http.redis)))
            }
            (Some(http), Some(upstream)) => {
                http.set_seeds(&upstream);
                Ok(None)
            }
            (_, None) => Ok(None),
        }
    }

    /// Takes over the renewed certificate of `node`, and reads the files for HTTPS again.
    pub(super) async fn renew(&self, node: NodeId, identity: Identity) {
        let mut state = self.state.lock().await;
        let Some(at) = state.nodes.iter().position(|it| it.id == node) else { return };
        state.nodes[at].identity = identity;
        if at == 0 {
            self.reload(&state);
        }
    }

    /// Notes that `node` is about to stop. The gateway stops first if no node remains, or if
    /// `all_stop`, because its last requests need the nodes.
    pub(super) async fn detach(&self, node: NodeId, all_stop: bool) {
        let mut state = self.state.lock().await;
        state.nodes.retain(|it| it.id != node);
        if !all_stop && !state.nodes.is_empty() {
            self.reload(&state);
        } else if let Some(http) = state.http.take() {
            http.stop().await;
        }
    }

    fn reload(&self, state: &State) {
        let (Some(http), Some(files), Some(upstream)) =
            (&state.http, self.files(), state.upstream())
        else {
            return;
        };
        http.set_seeds(&upstream);
        if let Err(error) = http.reload(files, &upstream) {
            let node = state.nodes[0].id;
            tracing::error!("node {node} keeps its HTTPS certificate: {error}");
        }
    }
}
