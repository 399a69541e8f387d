//! Calls to other nodes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use dynkv_net::{CallError, Class, Connection, Endpoint, Identity, Liveness, RequestBytes};
use dynkv_proto::{Frame, Message, kinds};
use dynkv_replica::{env::Env, notify::ChangeNotifier};
use dynkv_ring::{FoundingId, NodeId};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{
    cluster::{Cluster, NotServing},
    metrics::Metrics,
    peers::{
        clocks::Clocks,
        dials::{Dials, Rank},
        error::PeerError,
        gossip::GossipState,
        lag::Lag,
        peer::{Peer, UsualLatency},
    },
};

/// The wait for a new connection to a peer that has probably failed.
const SUSPICIOUS_CONNECT: Duration = Duration::from_millis(75);

/// How long to wait for the answer of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Until the timeout.
    Full,
    /// Until the timeout, or until the peer is found silent: down, paused or cut off.
    WhileHeard,
    /// The same, but a peer that has reacted to the request is left only when it is gone.
    WhileAlive,
    /// Like `WhileHeard`, for a peer that has probably failed: it gets little time to connect.
    Suspicious,
}

async fn call_while_heard(
    connection: &Connection,
    class: Class,
    frame: Frame,
    (timeout, patience): (Duration, Patience),
) -> Result<Frame, CallError> {
    let later = if patience == Patience::WhileAlive { Liveness::Gone } else { Liveness::Silent };
    let begun = Instant::now();
    let watch = connection.watch();
    tokio::select! {
        biased;
        answer = connection.call(class, frame, timeout) => answer,
        () = watch.until_silent(later) => Err(CallError::TimedOut {
            remote: connection.remote_address(),
            timeout_ms: begun.elapsed().as_millis() as u64,
        }),
    }
}

/// All other nodes.
pub(crate) struct Peers {
    pub(super) endpoint: Endpoint,
    pub(super) cluster: Arc<Cluster>,
    pub(super) gossip: Arc<GossipState>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    pub(super) dials: Dials,
    pub(super) lag: Lag,
    /// Whether the node stops: no connection is kept any more.
    pub(super) closed: AtomicBool,
    /// Wakes the task that reconnects peers when a connection was lost.
    pub(super) trouble: Notify,
    /// Counts the times that a peer came up.
    pub(super) came_up: ChangeNotifier,
    pub(crate) clocks: Clocks,
}

impl Peers {
    pub(crate) fn new(
        endpoint: Endpoint,
        cluster: Arc<Cluster>,
        gossip: Arc<GossipState>,
        metrics: Arc<Metrics>,
        env: Arc<Env>,
    ) -> Peers {
        Peers {
            endpoint,
            cluster,
            gossip,
            metrics,
            peers: Mutex::default(),
            dials: Dials::default(),
            lag: Lag::default(),
            closed: AtomicBool::new(false),
            trouble: Notify::new(),
            came_up: ChangeNotifier::default(),
            clocks: Clocks::new(env),
        }
    }

    /// The memory in use for requests and answers.
    pub(crate) fn request_bytes(&self) -> RequestBytes {
        self.endpoint.request_bytes()
    }

    /// The certificates with which this node connects and serves.
    pub(crate) fn identity(&self) -> Identity {
        self.endpoint.identity()
    }

    /// The revoked certificates, with whose holders this node has no connections.
    pub(crate) fn revocations(&self) -> &Arc<dynkv_net::RevocationList> {
        self.endpoint.revocations()
    }

    /// Tells all nodes and clients that connect from now on to which founding this node belongs.
    pub(crate) fn set_founding(&self, founding: FoundingId) {
        let for_nodes = self.cluster.view().recoveries.founding_among_nodes(founding);
        self.endpoint.set_foundings(founding, for_nodes);
    }

    pub(super) fn peer(&self, id: NodeId) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        let new = || {
            Arc::new(Peer {
                id,
                state: Mutex::default(),
                attempted: Notify::new(),
                read_latency: UsualLatency::default(),
                write_latency: UsualLatency::default(),
                distance_us: AtomicU64::new(0),
                hints_full: Mutex::new(None),
                down_since: Mutex::new(None),
                answered_us: AtomicU64::new(0),
                failing: AtomicBool::new(false),
                suspected: AtomicBool::new(false),
                up: AtomicBool::new(false),
            })
        };
        peers.entry(id).or_insert_with(new).clone()
    }

    /// Sends `frame` to `node` and returns the answer, unless it is a failure.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        class: Class,
        frame: Frame,
        timeout: Duration,
    ) -> Result<Frame, PeerError> {
        self.call_with(node, class, frame, timeout, Patience::Full).await
    }

    /// Like [`call`](Peers::call), but with this patience for a node that does not react.
    pub(crate) async fn call_with(
        &self,
        node: NodeId,
        class: Class,
        frame: Frame,
        timeout: Duration,
        patience: Patience,
    ) -> Result<Frame, PeerError> {
        self.may_ask(node, frame.kind)?;
        let peer = self.peer(node);
        let deadline = Instant::now() + timeout;
        let connection = match peer.connected() {
            Some(connection) => connection,
            // Boxed, because it is rarely needed and would make the future of each call five times
            // as large.
            None => {
                let is_brief = patience == Patience::Suspicious;
                let limit = if is_brief { timeout.min(SUSPICIOUS_CONNECT) } else { timeout };
                let rank = if class == Class::Foreground { Rank::Now } else { Rank::Other };
                Box::pin(self.connect(&peer, rank, limit)).await?
            }
        };
        let kind = frame.kind;
        let started = Instant::now();
        let allowed = deadline.saturating_duration_since(started);
        let answer = match patience {
            Patience::Full => {
                // A client waits, so the coordinator may soon ask whether the peer is silent.
                let _watch = (class == Class::Foreground).then(|| connection.watch());
                connection.call(class, frame, allowed).await
            }
            // Boxed for the same reason.
            _ => Box::pin(call_while_heard(&connection, class, frame, (allowed, patience))).await,
        };
        let ended = Instant::now();
        match &answer {
            Ok(_) => self.answered(&peer, ended),
            // A short silence must not make the peer count as down: reads would not wait for it.
            Err(error) if matches!(patience, Patience::WhileHeard | Patience::Suspicious) => {
                self.unanswered(&peer, error, Duration::ZERO);
            }
            Err(error) => self.unanswered(&peer, error, allowed),
        }
        match answer {
            Ok(frame) if frame.kind == kinds::FAILURE => Err(PeerError::Refused(frame.message()?)),
            Ok(frame) => {
                if class == Class::Foreground {
                    peer.observe_latency(kind, ended - started, ended);
                }
                Ok(frame)
            }
            Err(error) => {
                peer.state().last_error = error.to_string();
                Err(error.into())
            }
        }
    }

    /// Like [`Peers::call`], but decodes the answer. Returns its message and its body.
    pub(crate) async fn request<R: Message>(
        &self,
        node: NodeId,
        class: Class,
        frame: Frame,
        timeout: Duration,
    ) -> Result<(R, bytes::Bytes), PeerError> {
        let answer = self.call(node, class, frame, timeout).await?;
        Ok((answer.message()?, answer.body))
    }

    /// Checks that the peer was not removed. If this node lacks an enabled feature, or the peer is
    /// too old, they may only gossip: that tells each the address and version of the other.
    fn may_ask(&self, node: NodeId, kind: u16) -> Result<(), PeerError> {
        if let Some(refused @ NotServing::Feature { .. }) = self.cluster.refused()
            && kind != kinds::GOSSIP
        {
            return Err(PeerError::NotServing(refused.clone()));
        }
        if self.cluster.excludes(&node) {
            return Err(PeerError::Unreachable("it was removed from the cluster".into()));
        }
        if kind != kinds::GOSSIP {
            self.cluster.addresses.check_release(&node)?;
        }
        Ok(())
    }
}
