//! Connects to peers, and checks that they belong to the same founding.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use dynkv_net::{CertificateError, Class, ConnectError, Connection, Expect, Refusal};
use dynkv_proto::{Failure, FoundingTell, Frame, NodeInfo, Recoveries, Request, View, kinds};
use dynkv_ring::{FoundingId, History, NodeId};
use tokio::time::Instant;

use crate::{
    cluster::{NotServing, OTHER_CA, Unfounded},
    peers::{
        dials::{RETRY_AFTER, Rank},
        error::PeerError,
        peer::{Peer, PeerState},
        table::Peers,
    },
};

/// See [`Peers::ensure_connected`].
const ENSURE_WAIT: Duration = Duration::from_millis(250);

/// About so many pings a second go to all peers together.
const PINGS_PER_S: u64 = 5;

/// How long a node may take to store the founding that it is told, or to send its history.
const TELL_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// Waits for a connection to `peer`. The handshake continues after the timeout.
    pub(super) async fn connect(
        &self,
        peer: &Peer,
        rank: Rank,
        timeout: Duration,
    ) -> Result<Connection, PeerError> {
        let attempt = async {
            loop {
                let attempted = peer.attempted.notified();
                if let Some(connection) = peer.connected() {
                    return Ok(connection);
                }
                // While a node is down, requests to it fail at once. They must not wait for the
                // attempts to reconnect, which the upkeep of connections makes.
                if let Some(error) = self.failed(peer) {
                    return Err(PeerError::Unreachable(error));
                }
                if self.closed.load(Ordering::SeqCst) {
                    return Err(PeerError::Unreachable("this node is stopping".into()));
                }
                self.cluster.addresses.get(&peer.id).ok_or(PeerError::NoAddress)?;
                self.queue_dial(peer.id, rank);
                attempted.await;
            }
        };
        match tokio::time::timeout(timeout, attempt).await {
            Ok(outcome) => outcome,
            Err(_) => Err(PeerError::Unreachable("no connection in time".into())),
        }
    }

    /// Makes one attempt to connect. If it fails, the peer's state has the reason.
    pub(super) async fn connect_now(&self, peer: &Peer) -> bool {
        let mut changes = self.cluster.subscribe();
        let Some(info) = self.cluster.addresses.get(&peer.id) else { return false };
        let attempt = async {
            let connection = self.dial(&info.address, Expect::Node(peer.id)).await?;
            self.same_founding(&info.address, connection).await
        };
        let moved = async {
            // This may never end, but the attempt does.
            loop {
                changes.changed().await;
                if self
                    .cluster
                    .addresses
                    .get(&peer.id)
                    .is_some_and(|now| now.address != info.address)
                {
                    return;
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = attempt => outcome,
            () = moved => Err("it has moved to another address".into()),
        };
        let mut state = peer.state();
        match outcome {
            Ok(connection) => {
                tracing::debug!(peer = %peer.id, address = %info.address, "connected");
                let address = Some(info.address);
                *state = PeerState {
                    connection: self.kept(&connection),
                    address,
                    ..PeerState::default()
                };
                drop(state);
                self.connected(peer);
                true
            }
            Err(error) => {
                tracing::debug!(peer = %peer.id, address = %info.address, %error, "not connected");
                // Without this warning, nothing would be logged about a node that has never been
                // up.
                if error == OTHER_CA && state.last_error != error {
                    tracing::warn!(address = %info.address, "no connection to node {}: {error}", peer.id);
                }
                state.failed = Some((Instant::now(), info.address));
                state.last_error = error;
                drop(state);
                self.gossip.call_failed(peer.id);
                peer.failing.store(true, Ordering::Relaxed);
                self.review_one(peer);
                false
            }
        }
    }

    /// Notes a new connection, which proves that packets pass in both directions.
    fn connected(&self, peer: &Peer) {
        self.gossip.call_succeeded(peer.id, self.gossip.now());
        self.review_one(peer);
    }

    /// Returns the connection unless the node stops. Call it while the peer's state is locked, so
    /// that no connection is kept after [`Peers::close`].
    fn kept(&self, connection: &Connection) -> Option<Connection> {
        (!self.closed.load(Ordering::SeqCst)).then(|| connection.clone())
    }

    /// Drops all connections. Each closes after its last call, and then no longer occupies the
    /// node's port.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        let peers = self.peers.lock();
        for peer in peers.values() {
            peer.state().connection = None;
            peer.attempted.notify_waiters();
        }
    }

    /// The error of the latest attempt to connect, unless the node has another address by now.
    pub(super) fn failed(&self, peer: &Peer) -> Option<String> {
        self.failed_since(peer).map(|_| peer.state().last_error.clone())
    }

    pub(super) fn failed_since(&self, peer: &Peer) -> Option<Instant> {
        let (at, address) = peer.state().failed.clone()?;
        let moved = self.cluster.addresses.get(&peer.id).is_some_and(|now| now.address != address);
        (!moved).then_some(at)
    }

    /// Dials `node`, unless it is connected or an attempt has just failed. Waits briefly for the
    /// outcome.
    pub(crate) async fn ensure_connected(&self, node: NodeId) {
        let peer = self.peer(node);
        let attempted = peer.attempted.notified();
        if peer.connected().is_none()
            && self.failed_since(&peer).is_none_or(|at| at.elapsed() >= RETRY_AFTER)
        {
            self.queue_dial(node, Rank::Other);
            drop(tokio::time::timeout(ENSURE_WAIT, attempted).await);
        }
    }

    /// Replaces the connection to `node` by one whose windows suit its distance. The old one serves
    /// meanwhile, stays if this fails, and otherwise closes after its last call.
    pub(crate) async fn resize(&self, node: NodeId) -> Result<(), String> {
        let peer = self.peer(node);
        let Some(old) = peer.connected() else { return Ok(()) };
        let (address, expect) = (old.remote_address(), Expect::Node(node));
        let (is_wide, begun) = (!old.distance().is_zero(), peer.state().resized_at);
        let new = match is_wide {
            true => self.endpoint.connect_wide(address, expect).await.ok_or("too little memory")?,
            false => self.endpoint.connect(address, expect).await,
        };
        let new = new.map_err(|error| error.to_string())?;
        new.founding().ok_or("it has lost its disk")?;
        let new = self.same_founding(&address.to_string(), new).await?;
        let mut state = peer.state();
        // The node may have moved meanwhile, or have a newer connection, which resets the state.
        if state.connection.is_some() && state.resized_at == begun {
            (state.connection, state.is_wide) = (self.kept(&new), is_wide);
        }
        Ok(())
    }

    /// Connects to the node at the address `seed`, unless that is the address of one of `others`.
    /// Returns the id of the node, and the connection if a new one was made.
    pub(crate) async fn connect_seed(
        &self,
        seed: &str,
        others: &[NodeInfo],
    ) -> Result<(NodeId, Option<Connection>), String> {
        if let Some(info) = others.iter().find(|info| info.address == seed) {
            return Ok((info.id, None));
        }
        let connection = self.dial(seed, Expect::AnyNode).await?;
        let connection = self.same_founding(seed, connection).await?;
        let id = *connection.peer().node_id().ok_or("a client answers there")?;
        if id != self.cluster.me.id {
            let peer = self.peer(id);
            if peer.connected().is_none() {
                let mut state = peer.state();
                *state = PeerState { connection: self.kept(&connection), ..PeerState::default() };
                drop(state);
                self.connected(&peer);
            }
        }
        Ok((id, Some(connection)))
    }

    /// The time between two pings of an idle connection. Each node is connected to all others, so
    /// it grows with their number. Requests notice a silent peer without pings.
    fn keep_alive(&self) -> Duration {
        Duration::from_secs(self.cluster.view().membership.members().len() as u64 / PINGS_PER_S)
    }

    /// Connects to an address, whatever founding its node belongs to.
    pub(crate) async fn dial(&self, address: &str, expect: Expect) -> Result<Connection, String> {
        self.endpoint.set_keep_alive(self.keep_alive());
        let connected = self.endpoint.connect_to(address, expect).await;
        if let Expect::Node(id) = expect {
            self.peer(id).state().certificate_expired = matches!(
                connected,
                Err(ConnectError::Certificate { problem: CertificateError::Expired { .. }, .. })
            );
        }
        connected.map_err(|error| match error {
            ConnectError::Certificate { problem: CertificateError::Foreign, .. }
            | ConnectError::Refused { refusal: Refusal::Foreign, .. } => OTHER_CA.into(),
            error => error.to_string(),
        })
    }

    /// Returns a connection to the same node, if it belongs to the founding of this node. A node
    /// without a founding is first told of this one.
    ///
    /// Nothing is exchanged with nodes of another founding, because the same key has other replicas
    /// there.
    async fn same_founding(
        &self,
        address: &str,
        connection: Connection,
    ) -> Result<Connection, String> {
        let ours = self.cluster.founding().ok_or("this node belongs to no founding yet")?;
        let id = *connection.peer().node_id().ok_or("a client answers there")?;
        let mut connection = connection;
        if connection.founding().is_none() {
            self.tell_founding(&connection).await?;
            // Only a new connection shows to which founding the node belongs now.
            connection = self.dial(address, Expect::Node(id)).await?;
        }
        match connection.founding() {
            Some(theirs) => {
                let own = self.cluster.view().recoveries.generation();
                let error = match Recoveries::generation_of(theirs, ours) {
                    Some(other) if other == own => {
                        let Some(other) = self.other_restore(&connection).await? else {
                            return Ok(connection);
                        };
                        self.give_way_to_majority(id, theirs, (own, other.restored_set()));
                        format!(
                            "{id} at {address} was restored from another backup than this node, or in another restore: nothing is exchanged with it"
                        )
                    }
                    Some(other) => {
                        self.give_way_to_majority(id, theirs, (other, None));
                        let when = if other < own {
                            "before a restore of the cluster"
                        } else {
                            "a restore that this node has missed"
                        };
                        format!(
                            "{id} at {address} has data from {when} (generation {other}, not {own}): nothing is exchanged with it"
                        )
                    }
                    None => format!(
                        "{id} at {address} belongs to another founding of cluster {} ({theirs}, this one is {ours}): nothing is exchanged with it",
                        self.cluster.name
                    ),
                };
                let logged = self.peer(id).state().other_founding.replace(error.clone());
                if logged.as_ref() != Some(&error) {
                    tracing::warn!("{error}");
                }
                Err(error)
            }
            None => Err(format!("{id} has not taken over the founding yet")),
        }
    }

    /// The recoveries of a peer of this generation, if it comes from another restore.
    async fn other_restore(&self, connection: &Connection) -> Result<Option<Recoveries>, String> {
        let view = self.cluster.view();
        if view.recoveries.restored_set().is_none() {
            return Ok(None);
        }
        let reply = ask(connection, &View { view: view.digest }).await?;
        let Some(history) = reply.history else { return Ok(None) };
        let history = History::from_bytes(&history).map_err(|error| error.to_string())?;
        Ok(Some(Recoveries::fold(&history))
            .filter(|it| !it.past().agrees_with(view.recoveries.past())))
    }

    /// The history of a removed node, if it still runs at its last address.
    pub(crate) async fn history_at(&self, node: &NodeInfo) -> Option<History> {
        let ours = self.cluster.view().recoveries.founding_among_nodes(self.cluster.founding()?);
        let connection = self.dial(&node.address, Expect::Node(node.id)).await.ok()?;
        connection.founding().filter(|theirs| *theirs == ours)?;
        let reply = ask(&connection, &View { view: Default::default() }).await.ok()?;
        History::from_bytes(&reply.history?).ok()
    }

    /// Notes that `peer` has another past, and stops serving if most hosts have it.
    /// So a host that is restored by mistake stops only itself.
    fn give_way_to_majority(&self, peer: NodeId, founding: FoundingId, past: (u16, Option<u64>)) {
        self.peer(peer).state().other_past = Some(past);
        let (view, node) = (self.cluster.view(), self.cluster.me.id);
        let agrees = |id| id != node && self.peer(id).state().other_past == Some(past);
        if view.most_hosts(agrees) && self.cluster.refused().is_none() {
            let conflict = Unfounded::Conflict { node, peer, founding, is_empty: false };
            self.cluster.refuse(NotServing::NotFounded(conflict));
        }
    }

    /// The nodes of other foundings that were found at known addresses, each with a description.
    pub(crate) fn other_foundings(&self) -> Vec<String> {
        let peers = self.peers.lock();
        peers.values().filter_map(|peer| peer.state().other_founding.clone()).collect()
    }

    /// Tells a node without a founding to which one this node belongs.
    pub(crate) async fn tell_founding(&self, connection: &Connection) -> Result<(), String> {
        let history = self.cluster.view().history.to_bytes().into();
        let request = FoundingTell { history, nodes: self.cluster.addresses.all() };
        ask(connection, &request).await.map(drop)
    }

    /// Removes and returns the connection to a node whose address has changed.
    pub(crate) fn leave_old_address(&self, info: &NodeInfo) -> Option<Connection> {
        let peer = self.peer(info.id);
        let mut state = peer.state();
        match &state.address {
            Some(address) if *address != info.address => {
                state.address = None;
                state.connection.take()
            }
            Some(_) => None,
            None => {
                // The connection was made through a seed. Now the node has announced its address.
                state.address = state.connection.as_ref().map(|_| info.address.clone());
                None
            }
        }
    }

    /// Whether a connection to `node` stands.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.peer(node).connected().is_some()
    }
}

/// Sends a request over a connection that is not in use yet.
async fn ask<R: Request>(connection: &Connection, request: &R) -> Result<R::Reply, String> {
    let frame = Frame::new(request, Bytes::new());
    let answer = connection.call(Class::Background, frame, TELL_TIMEOUT).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if answer.kind == kinds::FAILURE {
        let failure: Failure = answer.message().map_err(|error| error.to_string())?;
        return Err(failure.message);
    }
    answer.message().map_err(|error| error.to_string())
}
