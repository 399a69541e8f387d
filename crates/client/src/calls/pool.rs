//! The client's connections: one for each node, shared by all requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dynkv_net::{
    CertificateError, ConnectError, Connection, Endpoint, Expect, Liveness, PeerName, Refusal,
};
use dynkv_ring::{FoundingId, NodeId};
use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use crate::calls::health::Reach;
use crate::calls::restore::{Origin, Restore};

/// The pause after a failed attempt to connect. It doubles with each failure, up to the maximum.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A new connection, or the reason why there is none.
type Connected = Result<Connection, String>;

/// An attempt to connect for which several requests wait. They continue in the order in which they
/// came; tokio's `watch` would make simulations nondeterministic.
type Connecting = Shared<oneshot::Receiver<Connected>>;

#[derive(Debug)]
enum Link {
    Up(Connection),
    /// One attempt is in progress. All requests to the node wait for it.
    Connecting {
        failures: u32,
        done: Connecting,
    },
    /// The next attempt is made after `retry_at`, or at once if the node has another address.
    Down {
        failures: u32,
        retry_at: Instant,
        address: String,
        reason: String,
    },
}

impl Link {
    /// The open connection and its distance, if the node is far.
    fn far(&self) -> Option<(&Connection, Duration)> {
        let Link::Up(connection) = self else { return None };
        let distance = connection.distance();
        (!distance.is_zero() && !connection.is_closed()).then_some((connection, distance))
    }
}

/// The connections of a client.
#[derive(Debug)]
pub(crate) struct Pool {
    endpoint: Endpoint,
    /// The client's own runtime. Its tasks open the connections, because these outlive the request
    /// that needs them first.
    runtime: Handle,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// False if no link was far at the latest look, which saves requests the search. Changed under
    /// that lock.
    may_have_far: AtomicBool,
    /// The node that answered at each address for which no node id was known, such as a seed.
    node_at: Mutex<BTreeMap<String, NodeId>>,
    /// The nodes with which the latest attempt failed because of a certificate or the protocol.
    refused: Mutex<BTreeMap<NodeId, ConnectError>>,
    /// Notified when a connection is lost or cannot be opened.
    lost: Arc<Notify>,
    /// The founding of the client's cluster, once it is known.
    founding: OnceLock<FoundingId>,
    /// The restore that the client's cluster comes from, if any.
    restore: Mutex<Option<Restore>>,
    /// The address at which each node was accepted last. A later restore there is followed.
    accepted: Mutex<BTreeMap<NodeId, String>>,
}

impl Pool {
    pub(crate) fn new(endpoint: Endpoint, runtime: Handle) -> Arc<Pool> {
        Arc::new(Pool {
            endpoint,
            runtime,
            links: Mutex::default(),
            may_have_far: AtomicBool::new(false),
            node_at: Mutex::default(),
            refused: Mutex::default(),
            lost: Arc::default(),
            founding: OnceLock::new(),
            restore: Mutex::default(),
            accepted: Mutex::default(),
        })
    }

    /// Refuses nodes of any other founding from now on. The first founding stays.
    pub(crate) fn set_founding(&self, founding: FoundingId) {
        self.founding.get_or_init(|| founding);
    }

    /// Refuses nodes that do not come from this restore, except at seeds and accepted addresses.
    pub(crate) fn set_restore(&self, restore: Option<Restore>) {
        *self.restore.lock() = restore;
    }

    /// Whether a connection can be used again. One that was made before its node belonged to a
    /// founding is replaced, because it does not tell to which founding the node belongs now.
    fn is_usable(&self, connection: &Connection) -> bool {
        !connection.is_closed()
            && self.founding.get().is_none_or(|ours| {
                connection.founding().is_some_and(|theirs| self.is_same(*ours, theirs))
            })
    }

    /// A client with the certificate of a node is told the generation, too.
    fn is_same(&self, ours: FoundingId, theirs: FoundingId) -> bool {
        ours == theirs
            || self.endpoint.identity().name().node_id().is_some()
                && dynkv_proto::Recoveries::generation_of(theirs, ours).is_some()
    }

    fn check_founding(&self, address: &str, connection: &Connection) -> Result<(), String> {
        match (self.founding.get(), connection.founding()) {
            (Some(ours), Some(theirs)) if !self.is_same(*ours, theirs) => Err(format!(
                "{address} belongs to another founding of cluster {} ({theirs}, not {ours}): remove it from the seeds in the cluster file, or restart this client if the cluster was founded anew",
                connection.peer().cluster()
            )),
            _ => Ok(()),
        }
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock()
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Notified when a connection is lost or cannot be opened.
    pub(crate) fn lost(&self) -> Arc<Notify> {
        self.lost.clone()
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The nodes to which the client has connected, or tried to.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.links().keys().copied().collect()
    }

    /// The open connection to `node`.
    pub(crate) fn connected(&self, node: NodeId) -> Option<Connection> {
        match self.links().get(&node) {
            Some(Link::Up(connection)) if !connection.is_closed() => Some(connection.clone()),
            _ => None,
        }
    }

    /// Lets the next requests connect anew. Each connection closes after its last request.
    pub(crate) fn retire_connections(&self) {
        self.links().retain(|_, link| matches!(link, Link::Connecting { .. }));
        self.refused.lock().clear();
    }

    pub(crate) fn reach(&self, node: NodeId) -> Reach {
        match self.links().get(&node) {
            Some(Link::Up(connection)) if !connection.is_closed() => connection.liveness().into(),
            Some(Link::Down { .. } | Link::Connecting { failures: 1.., .. }) => Reach::Down,
            _ => Reach::Unknown,
        }
    }

    /// Whether any connected node is steady.
    pub(crate) fn has_steady_node(&self) -> bool {
        let is_steady =
            |link: &Link| matches!(link, Link::Up(it) if it.liveness() == Liveness::Steady);
        self.links().values().any(is_steady)
    }

    /// The distance of `node`; zero if it is near or not connected.
    pub(crate) fn distance(&self, node: NodeId) -> Duration {
        if !self.may_have_far.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        self.links().get(&node).and_then(Link::far).map_or(Duration::ZERO, |(_, distance)| distance)
    }

    /// The distance of the farthest node. A near coordinator may have to wait for that node.
    pub(crate) fn farthest(&self) -> Duration {
        if !self.may_have_far.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let links = self.links();
        let farthest = links.values().filter_map(Link::far).map(|(_, distance)| distance).max();
        self.may_have_far.store(farthest.is_some(), Ordering::Relaxed);
        farthest.unwrap_or_default()
    }

    /// Measures the far nodes again, which get no requests. A node may only have been busy. Also
    /// notices a link whose route has become long.
    pub(crate) fn probe_far_nodes(&self) {
        for (connection, _) in self.links().values().filter_map(Link::far) {
            self.may_have_far.store(true, Ordering::Relaxed);
            let connection = connection.clone();
            self.runtime.spawn(async move { connection.reacts().await });
        }
    }

    fn set_link(&self, links: &mut BTreeMap<NodeId, Link>, node: NodeId, link: Link) {
        self.may_have_far.fetch_or(link.far().is_some(), Ordering::Relaxed);
        links.insert(node, link);
    }

    /// Why the latest attempt to connect to `node` failed, if on a certificate or the protocol.
    pub(crate) fn refusal(&self, node: NodeId) -> Option<ConnectError> {
        self.refused.lock().get(&node).cloned()
    }

    /// A node that has refused this client's certificate as revoked or expired, as all nodes will.
    /// Or one of a majority that shares no CA with this client any more.
    pub(crate) fn lapse(&self) -> Option<(NodeId, ConnectError)> {
        let own = self.endpoint.identity();
        let nodes = self.links().len();
        let refused = self.refused.lock();
        let is_foreign = |error: &ConnectError| {
            matches!(
                error,
                ConnectError::Refused { refusal: Refusal::Foreign, .. }
                    | ConnectError::Certificate { problem: CertificateError::Foreign, .. }
            )
        };
        let is_final = |error: &ConnectError| match error {
            ConnectError::Refused { refusal: Refusal::Revoked, .. } => true,
            // Not if only the clock of that node says so.
            ConnectError::Refused { refusal: Refusal::NotInForce, .. } => {
                self.endpoint.revocations().check(own.credential()).is_err()
            }
            // A single address may have gone to another cluster.
            _ => {
                is_foreign(error)
                    && 2 * refused.values().filter(|it| is_foreign(it)).count() > nodes
            }
        };
        refused.iter().find(|(_, error)| is_final(error)).map(|(id, error)| (*id, error.clone()))
    }

    /// Starts to connect to `node`, unless it is connected, connecting, or has failed just now.
    pub(crate) fn connect_in_background(self: &Arc<Self>, node: NodeId, address: &str) {
        // `reach` shows the result.
        let _ = self.begin(node, Some(address));
    }

    /// Returns the connection to `node`, which is at `address`. Waits at most `limit` for it.
    ///
    /// An error says why there is none. Nothing was sent to the node then.
    pub(crate) async fn connection(
        self: &Arc<Self>,
        node: NodeId,
        address: Option<&str>,
        limit: Duration,
    ) -> Result<Connection, String> {
        let done = match self.begin(node, address)? {
            Begun::Connected(connection) => return Ok(connection),
            Begun::Connecting(done) => done,
        };
        match timeout(limit, done).await {
            Ok(Ok(connected)) => connected,
            Ok(Err(_)) => Err("the client's runtime has shut down".to_owned()),
            Err(_) => Err(address
                .and_then(|address| self.pending_lookup(address))
                .unwrap_or_else(|| format!("no connection within {} ms", limit.as_millis()))),
        }
    }

    /// Why there is no connection to `address` yet, if the reason is a silent name server.
    pub(crate) fn pending_lookup(&self, address: &str) -> Option<String> {
        self.endpoint.pending_lookup(address).map(|error| error.to_string())
    }

    fn begin(self: &Arc<Self>, node: NodeId, address: Option<&str>) -> Result<Begun, String> {
        let mut links = self.links();
        let mut failures = 0;
        match links.get(&node) {
            Some(Link::Up(connection)) if self.is_usable(connection) => {
                return Ok(Begun::Connected(connection.clone()));
            }
            Some(Link::Connecting { done, .. }) => return Ok(Begun::Connecting(done.clone())),
            Some(Link::Down { failures: before, retry_at, address: tried, reason }) => {
                if Instant::now() < *retry_at && address.is_none_or(|address| address == tried) {
                    return Err(reason.clone());
                }
                failures = *before;
            }
            Some(Link::Up(connection)) if connection.is_closed() => self.lost.notify_one(),
            Some(Link::Up(_)) | None => {}
        }
        let Some(address) = address.map(str::to_owned) else {
            return Err(format!("the address of node {node} is not known"));
        };
        let (sender, done) = oneshot::channel();
        let done = done.shared();
        links.insert(node, Link::Connecting { failures, done: done.clone() });
        let pool = self.clone();
        self.runtime.spawn(async move {
            let connected = pool.connect(&address, Expect::Node(node)).await;
            let link = match &connected {
                Ok(connection) => Link::Up(connection.clone()),
                Err(reason) => {
                    tracing::debug!(%node, address, reason, "no connection");
                    pool.lost.notify_one();
                    let pause = (BACKOFF_FIRST * 2u32.saturating_pow(failures)).min(BACKOFF_MAX);
                    let retry_at = Instant::now() + pause;
                    let failures = failures.saturating_add(1).min(16);
                    Link::Down { failures, retry_at, address, reason: reason.clone() }
                }
            };
            pool.set_link(&mut pool.links(), node, link);
            // Fails if no request waits any more.
            let _ = sender.send(connected);
        });
        Ok(Begun::Connecting(done))
    }

    /// Connects to the node at `address`, whatever its id is.
    pub(crate) async fn connection_at(
        self: &Arc<Self>,
        address: &str,
    ) -> Result<(NodeId, Connection), String> {
        let known = self.node_at.lock().get(address).copied();
        if let Some(node) = known
            && let Some(Link::Up(connection)) = self.links().get(&node)
            && self.is_usable(connection)
        {
            return Ok((node, connection.clone()));
        }
        let (pool, to) = (self.clone(), address.to_owned());
        let connecting =
            self.runtime.spawn(async move { pool.connect(&to, Expect::AnyNode).await });
        let connection = connecting
            .await
            .unwrap_or_else(|_| Err("the client's runtime has shut down".to_owned()))?;
        let PeerName::Node { id, .. } = **connection.peer() else {
            return Err(format!(
                "{address} is not a node but {}: correct the address",
                connection.peer()
            ));
        };
        self.node_at.lock().insert(address.to_owned(), id);
        let mut links = self.links();
        match links.get(&id) {
            // Another task has connected in the meantime. One connection is enough.
            Some(Link::Up(other)) if self.is_usable(other) => return Ok((id, other.clone())),
            // The task that is connecting will set the link.
            Some(Link::Connecting { .. }) => {}
            _ => self.set_link(&mut links, id, Link::Up(connection.clone())),
        }
        Ok((id, connection))
    }

    async fn connect(&self, address: &str, expect: Expect) -> Connected {
        let connected = self.endpoint.connect_to(address, expect).await;
        if let Expect::Node(node) = expect {
            let mut refused = self.refused.lock();
            match &connected {
                Err(
                    error @ (ConnectError::Certificate { .. }
                    | ConnectError::Refused { .. }
                    | ConnectError::Protocol { .. }),
                ) => refused.insert(node, error.clone()),
                _ => refused.remove(&node),
            };
        }
        let connection = connected.map_err(|error| error.to_string())?;
        self.check_founding(address, &connection)?;
        if let Expect::Node(node) = expect
            && self.accepted.lock().get(&node).is_none_or(|known| known != address)
        {
            let restore = self.restore.lock().clone();
            let origin = match restore {
                Some(restore) => restore.check(address, &connection).await?,
                None => Origin::Same,
            };
            if origin == Origin::Same {
                self.accepted.lock().insert(node, address.to_owned());
            }
        }
        Ok(connection)
    }
}

/// The state of a link after [`Pool::begin`].
enum Begun {
    Connected(Connection),
    Connecting(Connecting),
}
