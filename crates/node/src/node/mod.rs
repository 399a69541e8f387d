//! The public interface of a node: start, founding, status and shutdown.

mod assembly;
mod config;
mod store;

pub use self::{
    config::{HINT_BYTES_MAX, NodeConfig, Parts, StartError},
    store::migrate_store,
};
use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

use dynkv_datadir::{LoadError, folder::DataDir};
use dynkv_net::{Endpoint, Identity, IdentityError, Options, slack::slack, socket::WrapSocket};
use dynkv_proto::{Create, CreateReply, Failure, NodeInfo};
use dynkv_replica::{env::Env, notify::ChangeListener};
use dynkv_ring::{History, Member, Membership, NodeId, PartitionId};
use dynkv_store::{DiskProblem, FjallOptions, MemoryStorage, Storage};
use futures_util::future::join_all;
use thiserror::Error;
use tokio::time::timeout;

use crate::{
    cluster::NotServing,
    core::Core,
    membership::JoinError,
    memory::{MEMORY_BYTES_MIN, MemoryPlan, available_memory_bytes},
    node::{
        assembly::{Tasks, assemble},
        store::prepare_store,
    },
    placement,
    repair::anti_entropy::{CompareError, KeyDifference},
    server::{self, Server},
};

/// How often the state of the store is checked.
const STORE_PERIOD: Duration = Duration::from_millis(500);

/// How long a stopping node waits for requests in progress.
const DRAIN: Duration = Duration::from_secs(5);

/// Why a store can no longer be used by this run of the node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoreEnd {
    /// The store has failed, and its disk accepts writes again. The next start opens the store.
    #[error("its store has failed, and can be opened again: {reason}")]
    Reopen {
        /// Why it has failed.
        reason: String,
    },
    /// The thread that writes has stopped. This is a bug, and ends the process.
    #[error(
        "a bug has ended its storage thread ({message}). Start the node again, and report this message"
    )]
    ThreadStopped {
        /// The message of its panic.
        message: String,
    },
}

/// A running node.
///
/// [`shutdown`](Node::shutdown) stops it in order. A node that is dropped instead accepts no more
/// requests and closes its connections; requests in progress still run until their deadline, and
/// keep the data directory locked until then.
///
/// ```no_run
/// use dynkv_net::Identity;
/// use dynkv_node::{Node, NodeConfig};
///
/// # async fn example(ca: String, certificate: String, key: String) -> Result<(), Box<dyn std::error::Error>> {
/// let identity = Identity::from_pem(&ca, &certificate, &key)?;
/// let mut config = NodeConfig::new("/var/lib/dynkv", "10.0.0.1:7400".parse()?, identity);
/// config.seeds.push("10.0.0.2:7400".into());
/// let node = Node::start(config).await?;
/// node.serving().await?;
/// tokio::signal::ctrl_c().await?;
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
pub struct Node {
    pub(crate) server: Arc<Server>,
    endpoint: Endpoint,
    tasks: Tasks,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("info", self.info()).finish_non_exhaustive()
    }
}

impl Node {
    /// Opens the data directory and the store, and listens. Uses the current tokio runtime, which
    /// must live as long as the node. A separate current-thread runtime is best.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(config: NodeConfig) -> Result<Node, StartError> {
        Node::start_wrapped(config, Box::new(|socket| socket)).await
    }

    /// Like [`start`](Node::start), but passes the opened socket to `wrap`, and uses the socket
    /// that it returns: see [`Endpoint::bind_wrapped`].
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_wrapped(config: NodeConfig, wrap: WrapSocket) -> Result<Node, StartError> {
        Node::start_with(config, wrap, true).await
    }

    /// Like [`start`](Node::start), but keeps the data in half of the node's memory, and does not
    /// use the data directory. To the cluster, each start is a node that has lost its disk.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_in_memory(config: NodeConfig) -> Result<Node, StartError> {
        Node::start_with(config, Box::new(|socket| socket), false).await
    }

    async fn start_with(
        config: NodeConfig,
        wrap: WrapSocket,
        on_disk: bool,
    ) -> Result<Node, StartError> {
        let name = config.identity.name();
        let Some(&id) = name.node_id() else {
            return Err(StartError::NotANode { name: name.to_string() });
        };
        if config.advertise.is_none() && config.listen.ip().is_unspecified() {
            return Err(StartError::NoAddress { listen: config.listen });
        }
        let env = Env::system();
        let open = || DataDir::open(&config.data_dir, name.cluster(), id, env.random());
        let mut data_dir = on_disk.then(open).transpose()?;
        let memory_bytes =
            config.memory_bytes.unwrap_or_else(available_memory_bytes).max(MEMORY_BYTES_MIN);
        let memory = MemoryPlan::new(if on_disk { memory_bytes } else { memory_bytes / 2 });
        let request_bytes_max = usize::try_from(memory.request_bytes_max).unwrap_or(usize::MAX);
        let options = Options { request_bytes_max, ..Options::default() };
        let endpoint =
            Endpoint::bind_wrapped(config.listen, config.identity.clone(), options, wrap)?;
        // One half is for the blocks of the store, and the other for whole records.
        let cache_bytes = config.cache_bytes.unwrap_or(memory.cache_bytes) / 2;
        let options = FjallOptions::of_node(&id, memory.memtable_bytes).with_cache(cache_bytes);
        let storage: Arc<dyn Storage> = match &mut data_dir {
            Some(data_dir) => {
                Arc::new(prepare_store(data_dir, &options, &env).await?.with_slack(slack()))
            }
            None => Arc::new(MemoryStorage::with_limit(memory_bytes / 2)),
        };
        let (boot, disk) = data_dir.as_ref().map_or((1, env.random()), |dir| (dir.boot, dir.disk));
        let info = NodeInfo {
            id,
            address: config.advertise.unwrap_or_else(|| endpoint.local_addr().to_string()),
            boot,
            disk,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        let parts = Parts {
            endpoint,
            storage,
            env,
            info,
            seeds: config.seeds,
            hint_bytes_max: config.hint_bytes_max,
            anti_entropy: true,
            level: config.level,
        };
        let (server, endpoint, tasks) = assemble(data_dir, parts)?;
        server.core.background.set_share(config.background_share);
        if on_disk {
            server.core.replica.records.cache.resize(cache_bytes);
        }
        Ok(Node { server, endpoint, tasks })
    }

    /// Assembles a node from its parts and lets it serve.
    ///
    /// # Errors
    /// [`LoadError`] if the stored description of the cluster cannot be read, or says that the disk
    /// is an old copy.
    pub fn assemble(parts: Parts) -> Result<Node, LoadError> {
        let (server, endpoint, tasks) = assemble(None, parts)?;
        Ok(Node { server, endpoint, tasks })
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.server.core.cluster.me.id
    }

    /// For simulations, whose nodes share one monotonic clock: this node's has stood still.
    #[doc(hidden)]
    pub fn lose_time(&self, lost_ms: u64) {
        self.server.core.peers.clocks.lose_time(lost_ms);
    }

    /// What this node tells others about itself.
    pub fn info(&self) -> &NodeInfo {
        &self.server.core.cluster.me
    }

    /// The address on which the node listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    /// The metrics as OpenMetrics text, as `dyn metrics` shows them.
    pub fn metrics(&self) -> String {
        server::metrics(&self.server.core, &self.server.anti_entropy, &self.server.gc)
    }

    /// Replaces the certificate, the key and the CA for all connections made from now on.
    ///
    /// # Errors
    /// [`IdentityError`] if the certificate is not one of this node. It keeps the current one then.
    pub fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        self.endpoint.set_identity(identity)
    }

    /// Like [`set_identity`](Node::set_identity), but refuses what would cut the node off.
    ///
    /// # Errors
    /// [`IdentityError`], also if the certificate is revoked, or if `identity` trusts none of the
    /// CAs that the node trusts.
    pub fn renew(&self, identity: Identity) -> Result<(), IdentityError> {
        self.endpoint.revocations().check(identity.credential())?;
        if !identity.shares_ca_with(&self.endpoint.identity()) {
            return Err(IdentityError::OtherCa);
        }
        self.set_identity(identity)
    }

    /// Says whether the latest attempt to renew the certificates has failed. The node's status has
    /// a warning for as long as that is so.
    pub fn set_renewal_failed(&self, has_failed: bool) {
        *self.server.core.renewal_failed.lock() = has_failed;
    }

    /// Says why the node would not start again with its present settings, or that it would. The
    /// node's status has a warning for as long as there is such an error.
    pub fn set_settings_error(&self, error: Option<String>) {
        *self.server.core.settings_error.lock() = error;
    }

    /// Founds the cluster. All members must be up.
    ///
    /// # Errors
    /// [`Failure`], for example if the cluster is founded already. If the outcome is unknown,
    /// repeat the request.
    pub async fn create_cluster(&self, request: Create) -> Result<CreateReply, Failure> {
        self.server.membership.clone().create(request).await
    }

    /// Whether another node is up, as seen from this one: there is a connection to it, and the
    /// failure detector does not suspect it.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.server.core.peers.is_up(node)
    }

    /// Reports a change whenever another node comes up.
    pub fn watch_up(&self) -> ChangeListener {
        self.server.core.peers.watch_up()
    }

    /// Whether this node knows that its cluster is founded.
    pub fn is_founded(&self) -> bool {
        self.server.core.cluster.view().membership.is_founded()
    }

    /// Joins the cluster with the settings of `member`, whose id is ignored. Once the cluster is
    /// founded and a member can be reached, that member checks the request as it checks an
    /// operator's plan. Waits until this node is a member. Returns `false` if it was one already.
    ///
    /// # Errors
    /// [`JoinError`]. The cluster is unchanged.
    pub async fn join(&self, member: Member) -> Result<bool, JoinError> {
        self.join_beside(member, &[]).await
    }

    /// Like [`join`](Node::join), for a node on the machine of `neighbours`. It takes the zone and
    /// the host of those that are members. Members without a host get that of `member`.
    ///
    /// # Errors
    /// [`JoinError`]. The cluster is unchanged.
    pub async fn join_beside(
        &self,
        member: Member,
        neighbours: &[NodeId],
    ) -> Result<bool, JoinError> {
        self.server.membership.join(member, neighbours).await
    }

    /// Tells the node that its process answers HTTPS at `address` with the node's certificate. The
    /// node warns while that certificate is for other addresses.
    pub fn set_https(&self, address: SocketAddr) {
        *self.server.core.https.lock() = Some(address.ip());
    }

    /// Tells the node all nodes of its process, itself included, in the order of their start. The
    /// last member among them warns unless all are members on one host.
    pub fn set_neighbours(&self, nodes: Vec<NodeId>) {
        *self.server.core.neighbours.lock() = nodes;
    }

    /// Waits until the node serves requests: the cluster is founded, the node is a member, its disk
    /// is admitted, and connections to the other members were attempted for up to 250 ms.
    ///
    /// # Errors
    /// [`NotServing::Gone`] if the node has left the cluster or was removed,
    /// [`NotServing::Duplicate`] if another process has its place, [`NotServing::OldDisk`] if the
    /// node must be restarted to set its disk aside, [`NotServing::GivenUp`] if an operator has
    /// given that disk up, [`NotServing::Feature`] if its version is too old for the cluster.
    pub async fn serving(&self) -> Result<(), NotServing> {
        let mut changed = self.server.core.cluster.subscribe();
        loop {
            match self.server.core.cluster.serving(&self.server.core.cluster.view()) {
                Ok(()) => break,
                Err(
                    NotServing::NotFounded(_)
                    | NotServing::NotMember { .. }
                    | NotServing::Admitting { .. },
                ) if self.server.core.cluster.refused().is_none() => {}
                Err(refused) => return Err(refused),
            }
            changed.changed().await;
        }
        let view = self.server.core.cluster.view();
        let members = view.membership.members().map(|state| state.member.id);
        let others = members.filter(|id| *id != self.id());
        join_all(others.map(|id| self.server.core.peers.ensure_connected(id))).await;
        Ok(())
    }

    /// Why the node does not serve requests now. `None` if it serves them.
    pub fn not_serving(&self) -> Option<NotServing> {
        let cluster = &self.server.core.cluster;
        cluster.serving(&cluster.view()).err()
    }

    /// Waits until the node has left or was removed, and the members that it reaches know it. Then
    /// it can be stopped. May never return.
    pub async fn gone(&self) -> NotServing {
        let mut changed = self.server.core.cluster.subscribe();
        loop {
            if let Some(gone @ NotServing::Gone { .. }) = self.not_serving() {
                self.server.membership.departure_known().await;
                return gone;
            }
            changed.changed().await;
        }
    }

    /// Waits until the node stops serving for good: another process has its place, its disk is an
    /// old copy, a restore separates it from the cluster, or its version is too old. May never
    /// return. The node goes on refusing requests with this reason until it is stopped.
    pub async fn refused(&self) -> NotServing {
        let mut changed = self.server.core.cluster.subscribe();
        loop {
            if let Some(reason) = self.server.core.cluster.refused() {
                return reason.clone();
            }
            changed.changed().await;
        }
    }

    /// Waits until the store has failed and this run of the node cannot write any more. While a
    /// disk is full, read-only or hanging, the node goes on: it answers reads, and says what is
    /// wrong. May never return.
    pub async fn store_ended(&self) -> StoreEnd {
        loop {
            match self.server.core.replica.storage.problem() {
                Some(DiskProblem::Failed { reason, can_reopen: true }) => {
                    return StoreEnd::Reopen { reason };
                }
                Some(DiskProblem::ThreadStopped { message }) => {
                    return StoreEnd::ThreadStopped { message };
                }
                _ => tokio::time::sleep(STORE_PERIOD).await,
            }
        }
    }

    /// All changes of members and buckets that this node knows. They are on its disk.
    pub fn history(&self) -> History {
        self.server.core.cluster.view().history.clone()
    }

    /// The members of the cluster, computed from the history.
    pub fn membership(&self) -> Membership {
        self.server.core.cluster.view().membership.clone()
    }

    /// A misplaced partition that this node knows of: one that is not served by the ring's home
    /// replicas, or that this node stores without need. `None` on a node that is not a member.
    pub fn misplaced(&self) -> Option<PartitionId> {
        placement::misplaced(&self.server.core)
    }

    /// The roots of the Merkle trees of this node's partitions; `None` while a tree is being built.
    /// Equal replicas have equal roots.
    pub fn tree_roots(&self) -> Vec<(PartitionId, Option<u128>)> {
        self.server.core.replica.trees.roots()
    }

    /// Starts a comparison with all nodes that share a partition with this one, and repairs the
    /// differences. This also happens every few seconds without a call.
    pub fn compare_now(&self) {
        self.server.anti_entropy.compare_now();
    }

    /// Compares this node with `peer` and returns the keys that differ: all of them, or `limit` and
    /// perhaps a few more. Writes in progress count as differences. Changes nothing.
    ///
    /// # Errors
    /// [`CompareError`]. Partitions without a complete tree on both nodes are left out.
    pub async fn compare_with(
        &self,
        peer: NodeId,
        limit: usize,
    ) -> Result<Vec<KeyDifference>, CompareError> {
        self.server.anti_entropy.find_differences(peer, limit).await
    }

    /// Stops the node: refuses new requests, waits a bounded time for those in progress, syncs the
    /// store and closes it. Afterwards another node may use the port and the data directory.
    pub async fn shutdown(self) {
        let Node { server, endpoint, tasks } = self;
        let core = &server.core;
        core.gossip.stop();
        // From here on new requests are refused as overloaded. Those in progress complete or reach
        // their deadline.
        let idle = timeout(DRAIN, server.coordinator.drain()).await;
        if idle.is_err() {
            tracing::warn!("the node stopped before all requests were complete");
        }
        // Otherwise, running tasks would hold the connections until their calls time out.
        core.peers.close();
        endpoint.close().await;
        drop(tasks);
        core.replica.trees.save().await;
        server.watches.save().await;
        let run = (core.cluster.me.disk, core.cluster.me.boot);
        core.replica.records.save_sizes(&*core.replica.storage, run).await;
        // No other task is left on this runtime.
        release_disk(core);
    }

    /// Stops the node at once, as if its process were killed: requests in progress get no answer,
    /// and peers no farewell. What was acknowledged is on disk. Drop the runtime next: then another
    /// node may use the port and the data directory.
    pub fn abort(self) {
        let Node { server, endpoint, tasks } = self;
        drop((tasks, endpoint));
        release_disk(&server.core);
    }
}

/// Closes the store, and unlocks the data directory. Blocks for the last fsync.
fn release_disk(core: &Core) {
    core.replica.storage.close();
    drop(core.data_dir.lock().take());
}
