//! The client: how to connect, and the methods that create requests.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynkv_net::Endpoint;
use dynkv_proto::{Create, Feature, NodeInfo, Quorum};
use dynkv_ring::{Change, FoundingId, NodeId, Plan};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::calls::pool::Pool;
use crate::inner::{Inner, Location};
use crate::watch::Watch;
use crate::{
    Apply, ClusterFile, ClusterView, ConnectError, CreateCluster, Delete, Diff, DrainHints, Error,
    Freeze, Get, Hints, InspectKey, LimitTransfers, List, ListBuckets, Metrics, NodeHealth,
    NodeProgress, Options, Propose, Put, Repair, RepairStatus, SeedFailure, SetBackgroundShare,
    Snapshots, Status, StopRepair, StopVerify, Transfers, Trees, Verify, VerifyStatus,
};
use crate::{ChangeMap, Fetched, Next, Update};

/// How long to wait for a seed that belongs to a founding after one without has answered.
const FOUNDED_SEED_WAIT: Duration = Duration::from_millis(500);

/// A client of one cluster. Clones share its connections, so cloning is cheap.
///
/// Create one client per process and keep it. It finds the nodes that store a key, prefers the
/// fastest of them, retries requests where that is safe, and notices nodes that join or leave.
///
/// The methods for keys return builders: add options, then await them.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use dynkv_client::{Client, ClusterFile};
///
/// let client = Client::connect(&ClusterFile::load("cluster.toml")?).await?;
/// let cart = client.get("carts", "alice").timeout(Duration::from_secs(1)).await?;
/// client.put("carts", "alice", "2 apples").context(&cart.context).await?;
/// # Ok(())
/// # }
/// ```
///
/// The client belongs to the tokio runtime in which it was created, because that runtime keeps its
/// connections. You can await requests in other runtimes. On a current-thread runtime a request
/// needs about half the CPU time.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

impl Client {
    /// Connects to the cluster that `file` describes. Returns as soon as one seed has answered.
    ///
    /// The cluster need not be founded yet. Until it is, reads and writes fail with
    /// [`NotServing`](dynkv_proto::FailureCode::NotServing).
    ///
    /// # Errors
    /// [`ConnectError`] if the file cannot be used, or if no seed answers within
    /// [`Options::timeout`]. It contains the reason for each seed.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O and time enabled.
    pub async fn connect(file: &ClusterFile) -> Result<Client, ConnectError> {
        Client::with_options(file, Options::default()).await
    }

    /// Like [`connect`](Client::connect), with other [`Options`] than the defaults.
    ///
    /// # Errors
    /// Like [`connect`](Client::connect).
    ///
    /// # Panics
    /// Like [`connect`](Client::connect).
    pub async fn with_options(
        file: &ClusterFile,
        options: Options,
    ) -> Result<Client, ConnectError> {
        let identity = file.identity()?;
        let endpoint = Endpoint::client(identity, options.net.clone())?;
        let location = file.region().map_or(Location::Unknown, |it| Location::Region(it.into()));
        Client::start(endpoint, file.seeds.clone(), file.founding, location, options).await
    }

    /// Connects through an existing endpoint, for example one over a simulated network.
    ///
    /// The identity of the endpoint names the cluster. [`Options::net`] has no effect.
    ///
    /// # Errors
    /// [`ConnectError::NoSeeds`] or [`ConnectError::Unreachable`].
    ///
    /// # Panics
    /// Like [`connect`](Client::connect).
    pub async fn with_endpoint(
        endpoint: Endpoint,
        seeds: Vec<String>,
        options: Options,
    ) -> Result<Client, ConnectError> {
        Client::start(endpoint, seeds, None, Location::Unknown, options).await
    }

    async fn start(
        endpoint: Endpoint,
        seeds: Vec<String>,
        founding: Option<FoundingId>,
        location: Location,
        options: Options,
    ) -> Result<Client, ConnectError> {
        let cluster = endpoint.identity().name().cluster().to_owned();
        if seeds.is_empty() {
            return Err(ConnectError::NoSeeds { cluster });
        }
        let limit = options.timeout;
        let pool = Pool::new(endpoint, Handle::current());
        if let Some(founding) = founding {
            pool.set_founding(founding);
        }
        let inner = Inner::new(pool, cluster, seeds.clone(), options, location);
        // All seeds at once, so that a dead one delays nothing.
        let mut asked = JoinSet::new();
        for (index, seed) in seeds.iter().cloned().enumerate() {
            let inner = inner.clone();
            asked.spawn(async move { (index, inner.ask_seed(&seed, limit).await) });
        }
        let mut reasons = vec![String::from("it was not asked"); seeds.len()];
        let mut is_connected = false;
        // A seed without a founding does not know the cluster, but another one may.
        let mut deadline = Instant::now() + 2 * limit;
        while !inner.view().membership().is_founded()
            && let Ok(Some(joined)) = timeout_at(deadline, asked.join_next()).await
        {
            match joined {
                Ok((_, Ok(()))) => {
                    is_connected = true;
                    deadline = deadline.min(Instant::now() + FOUNDED_SEED_WAIT);
                }
                Ok((index, Err(reason))) => reasons[index] = reason,
                // Not expected: these tasks do not panic, and only dropping the set aborts them.
                Err(error) => tracing::error!(%error, "asking a seed failed"),
            }
        }
        // A seed may have sent its view while the failure of another one was handled.
        if is_connected || inner.view().membership().is_founded() {
            inner.start_refreshing();
            return Ok(Client { inner });
        }
        let seeds = seeds.iter().zip(reasons);
        let seeds =
            seeds.map(|(seed, reason)| SeedFailure { seed: seed.clone(), reason }).collect();
        Err(ConnectError::Unreachable { cluster: inner.cluster.clone(), seeds })
    }

    /// Reads a key: all its current values, and the context for the next write.
    ///
    /// See [`Get`] for its options.
    pub fn get(&self, bucket: impl Into<String>, key: impl Into<Bytes>) -> Get {
        Get::new(self.inner.clone(), bucket.into(), key.into())
    }

    /// Writes a value.
    ///
    /// Add the [context](Put::context) of an earlier read or write to replace the values that it
    /// covers. Without a context the value becomes a sibling of the existing ones. See [`Put`] for
    /// the other options.
    pub fn put(
        &self,
        bucket: impl Into<String>,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Put {
        Put::new(self.inner.clone(), bucket.into(), key.into(), value.into())
    }

    /// Reads a key, and deletes its values.
    ///
    /// With the [context](Delete::context) of an earlier read or write, it deletes only the values
    /// that the context covers. See [`Delete`] for the other options.
    pub fn delete(&self, bucket: impl Into<String>, key: impl Into<Bytes>) -> Delete {
        Delete::new(self.inner.clone(), bucket.into(), key.into())
    }

    /// Reads a key, and writes what `change` makes of it unless the key has changed meanwhile. Then
    /// it starts over. See [`Update`].
    pub fn update<F, N>(
        &self,
        bucket: impl Into<String>,
        key: impl Into<Bytes>,
        change: F,
    ) -> Update<F>
    where
        F: FnMut(&Fetched) -> N,
        N: Into<Next>,
    {
        Update::new(self.inner.clone(), bucket.into(), key.into(), change)
    }

    /// Changes a map or a set that the store merges. See [`ChangeMap`]; [`Fetched::map`] reads it.
    pub fn change(&self, bucket: impl Into<String>, key: impl Into<Bytes>) -> ChangeMap {
        ChangeMap::new(self.inner.clone(), bucket.into(), key.into())
    }

    /// Prolongs a value or a map, so that it lives at least `ttl` from now, and reads it. See
    /// [`Get::touch`], which also takes the bucket's ttl.
    pub fn touch(&self, bucket: impl Into<String>, key: impl Into<Bytes>, ttl: Duration) -> Get {
        self.get(bucket, key).touch(crate::data::map_change::lifetime_of(ttl))
    }

    /// Adds to a counter: a map with the one field [`COUNTER_FIELD`](dynkv_proto::COUNTER_FIELD).
    /// The change goes [without an id](ChangeMap::without_id).
    ///
    /// ```no_run
    /// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
    /// let minute = std::time::Duration::from_secs(60);
    /// let requests = client.count("limits", "alice", 1).window(minute).await?.count();
    /// let views = client.get("views", "home").await?.map()?.count();
    /// # Ok(())
    /// # }
    /// ```
    pub fn count(
        &self,
        bucket: impl Into<String>,
        key: impl Into<Bytes>,
        amount: i64,
    ) -> ChangeMap {
        self.change(bucket, key).increment(dynkv_proto::COUNTER_FIELD, amount).without_id()
    }

    /// Sets a [counter](Client::count) to 0 by removing its field, which also ends its window.
    /// Additions that the reset has not read stay.
    pub fn reset_count(&self, bucket: impl Into<String>, key: impl Into<Bytes>) -> ChangeMap {
        self.change(bucket, key).remove(dynkv_proto::COUNTER_FIELD)
    }

    /// Lists the keys of a bucket, page by page. See [`List`].
    pub fn list(&self, bucket: impl Into<String>) -> List {
        List::new(self.inner.clone(), bucket.into())
    }

    /// Follows the keys of a bucket and their changes. See [`Watch`].
    pub fn watch(&self, bucket: impl Into<String>) -> Watch {
        Watch::new(self.inner.listing_all_writes(Quorum::None), bucket.into())
    }

    /// Returns the client's current view of the cluster. Asks no node.
    pub fn view(&self) -> Arc<ClusterView> {
        self.inner.view()
    }

    /// How often this client has left a failed node, so that other replicas
    /// [lead](ChangeMap::at_leader) its keys.
    pub fn leaders_left(&self) -> u64 {
        self.inner.health.lock().leaders_left
    }

    /// Asks a node for its view of the cluster, merges it into the client's, and returns the
    /// result.
    ///
    /// The client also does this by itself; see [`Options::refresh_interval`].
    ///
    /// # Errors
    /// [`Error`] if no node answers.
    pub async fn refresh(&self) -> Result<Arc<ClusterView>, Error> {
        self.inner.refresh(None, Instant::now() + self.inner.options.timeout).await?;
        Ok(self.view())
    }

    /// Asks a node for its status: whether it serves, its load, and which peers it can reach.
    pub fn status(&self, node: NodeId) -> Status {
        Status::of(self.inner.clone(), node)
    }

    /// Asks the node at `address` (`host:port`) for its status. Use it for nodes that are not yet
    /// in the [view](Client::view).
    pub fn status_at(&self, address: impl Into<String>) -> Status {
        Status::at(self.inner.clone(), address.into())
    }

    /// Asks a node for its metrics, as OpenMetrics text.
    pub fn metrics(&self, node: NodeId) -> Metrics {
        Metrics::of(self.inner.clone(), node)
    }

    /// Asks a node for its hints: the writes that it keeps for home replicas that were out of
    /// reach.
    pub fn hints(&self, node: NodeId) -> Hints {
        Hints::of(self.inner.clone(), node)
    }

    /// Makes a node deliver its hints now. Needs an administrator's certificate.
    ///
    /// Nodes do this by themselves when the target is back. This call also makes them try to
    /// connect to it at once.
    pub fn drain_hints(&self, node: NodeId) -> DrainHints {
        DrainHints::of(self.inner.clone(), node)
    }

    /// Asks a node for its Merkle trees, one for each partition of which it is a home replica.
    pub fn trees(&self, node: NodeId) -> Trees {
        Trees::of(self.inner.clone(), node)
    }

    /// Makes `node` compare its replicas with those of `peer` and report the differences. Changes
    /// nothing.
    pub fn diff(&self, node: NodeId, peer: NodeId) -> Diff {
        Diff::of(self.inner.clone(), node, peer)
    }

    /// Asks one node what it stores for a key, including hints. Asks no other node and repairs
    /// nothing.
    pub fn inspect_key(
        &self,
        node: NodeId,
        bucket: impl Into<String>,
        key: impl Into<Bytes>,
    ) -> InspectKey {
        InspectKey::of(self.inner.clone(), node, bucket.into(), key.into())
    }

    /// Makes a node compare all its partitions with the other home replicas now, and repair the
    /// differences. Needs an administrator's certificate.
    ///
    /// Nodes also do this by themselves, continuously.
    pub fn repair(&self, node: NodeId) -> Repair {
        Repair::of(self.inner.clone(), node)
    }

    /// Asks a node for the progress of its current repair, or the result of the latest one.
    pub fn repair_status(&self, node: NodeId) -> RepairStatus {
        RepairStatus::of(self.inner.clone(), node)
    }

    /// Stops a node's repair. Needs an administrator's certificate.
    pub fn stop_repair(&self, node: NodeId) -> StopRepair {
        StopRepair::of(self.inner.clone(), node)
    }

    /// Makes a node read and check everything on its disk now. Needs an administrator's
    /// certificate.
    ///
    /// Nodes also do this by themselves, slowly.
    pub fn verify(&self, node: NodeId) -> Verify {
        Verify::of(self.inner.clone(), node)
    }

    /// Asks a node for the progress of its current verification, or the result of the latest one.
    pub fn verify_status(&self, node: NodeId) -> VerifyStatus {
        VerifyStatus::of(self.inner.clone(), node)
    }

    /// Stops a node's verification. Needs an administrator's certificate.
    pub fn stop_verify(&self, node: NodeId) -> StopVerify {
        StopVerify::of(self.inner.clone(), node)
    }

    /// Asks a node for its transfers: the partitions that it receives or hands over.
    pub fn transfers(&self, node: NodeId) -> Transfers {
        Transfers::of(self.inner.clone(), node)
    }

    /// Limits how many bytes per second a node receives in transfers; `None` removes the limit.
    /// Needs an administrator's certificate.
    ///
    /// The limit is lost when the node restarts.
    pub fn limit_transfers(&self, node: NodeId, bytes: Option<u64>) -> LimitTransfers {
        LimitTransfers::of(self.inner.clone(), node, bytes)
    }

    /// Sets the share of background work, such as transfers and repairs, in a node's time: 1 to 100
    /// percent. It applies while clients are active. Needs an administrator's certificate.
    ///
    /// The share is lost when the node restarts.
    pub fn set_background_share(&self, node: NodeId, percent: u8) -> SetBackgroundShare {
        SetBackgroundShare::of(self.inner.clone(), node, percent)
    }

    /// Asks a node for its finished transfers and its pace.
    pub fn progress(&self, node: NodeId) -> NodeProgress {
        NodeProgress::of(self.inner.clone(), node)
    }

    /// Asks a node for the problems that it knows of.
    pub fn health(&self, node: NodeId) -> NodeHealth {
        NodeHealth::of(self.inner.clone(), node)
    }

    /// Asks all members for the buckets that contain keys.
    pub fn list_buckets(&self) -> ListBuckets {
        ListBuckets::new(self.inner.clone())
    }

    /// Lets a node stop writing to its disk until it is told to take a snapshot, or until `time` is
    /// over, which is at most a second. Writes wait meanwhile. Needs an administrator's
    /// certificate.
    ///
    /// To get snapshots of one moment, freeze all nodes before the first snapshot.
    pub fn freeze(&self, node: NodeId, time: Duration) -> Freeze {
        Freeze::of(self.inner.clone(), node, time)
    }

    /// Asks a node for the snapshots on its disk.
    pub fn snapshots(&self, node: NodeId) -> Snapshots {
        Snapshots::of(self.inner.clone(), node)
    }

    /// Founds the cluster through the node at `address`. Needs an administrator's certificate.
    ///
    /// All members must be up. The cluster gets the highest level that all of them know.
    pub fn create_cluster(&self, address: impl Into<String>, request: Create) -> CreateCluster {
        CreateCluster::new(self.inner.clone(), address.into(), request)
    }

    /// Raises the cluster to the level of `feature`. This cannot be undone. Needs an
    /// administrator's certificate.
    ///
    /// Refused unless every member, including those that are down, has announced that it knows the
    /// feature.
    pub fn enable(&self, feature: &Feature) -> Propose {
        self.propose(feature.to_change(), Vec::new())
    }

    /// Proposes a change of the membership history. Needs an administrator's certificate.
    ///
    /// For example properties of a bucket
    /// ([`BucketChange::to_change`](dynkv_proto::BucketChange::to_change)). `nodes` contains the
    /// addresses of new members, and is empty for other changes. For changes that move data prefer
    /// [`apply`](Client::apply), which shows their effect first.
    pub fn propose(&self, change: Change, nodes: Vec<NodeInfo>) -> Propose {
        Propose::new(self.inner.clone(), change, nodes)
    }

    /// Applies a plan: all its changes or none. Needs an administrator's certificate.
    ///
    /// `nodes` contains the addresses of the nodes that join. Refused with
    /// [`HistoryMoved`](dynkv_proto::FailureCode::HistoryMoved) if the history has changed since
    /// the plan was made: make a new plan then.
    pub fn apply(&self, plan: &Plan, nodes: Vec<NodeInfo>) -> Apply {
        Apply::new(self.inner.clone(), plan, nodes)
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.inner.cluster
    }

    /// When the client's certificate expires. From then on, nodes refuse its connections.
    pub fn certificate_expiry(&self) -> SystemTime {
        self.inner.pool.endpoint().identity().not_after()
    }

    /// The options with which the client was created.
    pub fn options(&self) -> &Options {
        &self.inner.options
    }

    /// Closes all connections of this client and its clones. Pending requests fail.
    ///
    /// Call it before the program ends. Otherwise the nodes keep the connections until they time
    /// out.
    pub async fn close(&self) {
        self.inner.is_closed.store(true, Ordering::Relaxed);
        if let Some(refresher) = self.inner.refresher.get() {
            refresher.abort();
        }
        self.inner.pool.endpoint().close().await;
    }

    /// The addresses at which the client looks for its cluster.
    pub fn seeds(&self) -> Vec<String> {
        self.inner.seeds.read().clone()
    }

    /// Replaces the seeds, unless `seeds` is empty. The client asks them when none of the nodes
    /// that it knows answers, for example because all have moved. Seeds that are host names
    /// follow their nodes without this.
    pub fn set_seeds(&self, seeds: &[String]) {
        if !seeds.is_empty() {
            *self.inner.seeds.write() = seeds.to_vec();
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("cluster", &self.inner.cluster)
            .field("seeds", &*self.inner.seeds.read())
            .finish_non_exhaustive()
    }
}
