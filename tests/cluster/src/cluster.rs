//! Clusters in one process: real nodes with real UDP sockets and real stores.

use std::{collections::BTreeMap, net::SocketAddr, path::Path};

use bytes::Bytes;
use dynkv_client::{Client, ClusterFile};
use dynkv_net::{
    Endpoint, Expect, Identity, Options, PeerName, Role,
    certs::{CertificateAuthority, Issued, Validity},
};
use dynkv_node::{Node, NodeConfig, StartError};
use dynkv_proto::{
    BucketChange, Create, FirstMember, Hints, HintsReply, Level, NodeInfo, Status, StatusReply,
};
use dynkv_ring::{
    Change, Entry, Founding, FoundingId, History, Member, Membership, NodeId, PartitionCount,
    Position,
};
use tempfile::TempDir;

use crate::{
    limits,
    peer::Peer,
    wait::{WAIT_MAX, eventually, in_time},
};

/// Name of every test cluster.
pub const CLUSTER: &str = "test";

/// Number of partitions: enough to give every node only a part of them, few enough for fast
/// listings.
const PARTITIONS: u32 = 16;

/// Parses a node id.
///
/// # Panics
/// If `text` is not a valid id.
pub fn id(text: &str) -> NodeId {
    text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Nodes and their certificate authority. Dropping the cluster removes everything.
#[derive(Debug)]
pub struct Cluster {
    ca: CertificateAuthority,
    partitions: PartitionCount,
    hint_bytes_max: Option<u64>,
    level: Level,
    nodes: BTreeMap<NodeId, Slot>,
    // Dropped after the nodes, which have open files in it.
    dir: TempDir,
}

#[derive(Debug)]
struct Slot {
    node: Option<Node>,
    /// Information from the latest start.
    info: NodeInfo,
}

impl Cluster {
    /// Starts a cluster of `n1`, `n2`, ... with three replicas of each key. All nodes serve and are
    /// connected to each other.
    pub async fn start(nodes: usize) -> Cluster {
        let cluster = Cluster::unfounded(nodes).await;
        cluster.create_cluster().await;
        cluster
    }

    /// Starts nodes that wait for the founding.
    pub async fn unfounded(nodes: usize) -> Cluster {
        limits::raise();
        let ca = CertificateAuthority::create(CLUSTER).expect("a good name");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
        let (hint_bytes_max, nodes_by_id) = (None, BTreeMap::new());
        let mut cluster = Cluster {
            ca,
            partitions,
            hint_bytes_max,
            level: Level::LATEST,
            nodes: nodes_by_id,
            dir,
        };
        for number in 1..=nodes {
            cluster.add(&format!("n{number}")).await;
        }
        cluster
    }

    /// Sets the number of partitions for the founding.
    pub fn set_partitions(&mut self, partitions: u32) {
        self.partitions = PartitionCount::new(partitions).expect("a power of two");
    }

    /// Sets the limit of stored hints for nodes that start later.
    pub fn set_hint_bytes_max(&mut self, bytes: u64) {
        self.hint_bytes_max = Some(bytes);
    }

    /// Sets the level of the protocol that nodes announce from their next start on.
    pub fn set_level(&mut self, level: Level) {
        self.level = level;
    }

    /// Starts another node with a valid certificate, and with the others as seeds.
    pub async fn add(&mut self, node: &str) {
        let node = self
            .start_node(id(node), loopback())
            .await
            .unwrap_or_else(|error| panic!("{node}: {error}"));
        self.nodes.insert(node.id(), Slot { info: node.info().clone(), node: Some(node) });
    }

    /// Starts a second process of a node, with its own data directory.
    ///
    /// # Panics
    /// If it does not start.
    pub async fn start_twin(&self, node: NodeId, data_dir: &Path) -> Node {
        let started = self.start_on(node, loopback(), data_dir).await;
        started.unwrap_or_else(|error| panic!("{node}: {error}"))
    }

    async fn start_node(&self, node: NodeId, listen: SocketAddr) -> Result<Node, StartError> {
        self.start_on(node, listen, &self.data_dir(node)).await
    }

    async fn start_on(
        &self,
        node: NodeId,
        listen: SocketAddr,
        data_dir: &Path,
    ) -> Result<Node, StartError> {
        let identity = self.identity(&PeerName::node(CLUSTER, node).expect("a good name"));
        let mut config = NodeConfig::new(data_dir, listen, identity);
        config.seeds = self.running().map(|other| other.info().address.clone()).collect();
        config.cache_bytes = Some(1024 * 1024);
        config.level = self.level;
        config.hint_bytes_max = self.hint_bytes_max.unwrap_or(config.hint_bytes_max);
        Node::start(config).await
    }

    /// Data directory of a node.
    pub fn data_dir(&self, node: NodeId) -> std::path::PathBuf {
        self.dir.path().join(node.as_str())
    }

    /// A founding with all nodes as members.
    pub fn founding(&self) -> Founding {
        Founding {
            id: FoundingId::new(7),
            cluster: CLUSTER.into(),
            partitions: self.partitions,
            replicas: 3,
            members: self.nodes.keys().map(|&node| Member::new(node)).collect(),
        }
    }

    /// The request to found a cluster with all nodes as members.
    pub fn create_request(&self) -> Create {
        let member = |slot: &Slot| FirstMember {
            member: Member::new(slot.info.id),
            address: slot.info.address.clone(),
        };
        Create {
            partitions: self.partitions,
            replicas: 3,
            members: self.nodes.values().map(member).collect(),
            seeds: Vec::new(),
        }
    }

    /// Founds the cluster with all nodes, and waits until they serve.
    pub async fn create_cluster(&self) {
        let first = self.running().next().expect("a node runs");
        let founded = first.create_cluster(self.create_request()).await;
        founded.unwrap_or_else(|failure| panic!("not founded: {failure}"));
        self.wait_until_ready().await;
    }

    /// All running nodes.
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter_map(|slot| slot.node.as_ref())
    }

    /// A running node.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn node(&self, node: NodeId) -> &Node {
        let running = self.nodes.get(&node).and_then(|slot| slot.node.as_ref());
        running.unwrap_or_else(|| panic!("{node} does not run"))
    }

    /// Waits until all running nodes serve and are connected to each other.
    pub async fn wait_until_ready(&self) {
        for node in self.running() {
            in_time("a node serves", node.serving())
                .await
                .unwrap_or_else(|error| panic!("{error}"));
            let peer = self.connect(node.id(), Role::Reader).await;
            eventually("every node is connected to every other", async || {
                let status = ask_status(&peer).await;
                let connected = |other: &Node| {
                    other.id() == node.id()
                        || status.peers.iter().any(|peer| peer.id == other.id() && peer.connected)
                };
                self.running().all(connected).then_some(())
            })
            .await;
        }
    }

    /// Asks a node for its status.
    pub async fn status(&self, node: NodeId) -> StatusReply {
        ask_status(&self.connect(node, Role::Reader).await).await
    }

    /// Asks a node for its hints.
    pub async fn hints(&self, node: NodeId) -> HintsReply {
        ask_hints(&self.connect(node, Role::Reader).await).await
    }

    /// Number of hints for `target` on all running nodes.
    pub async fn hints_for(&self, target: NodeId) -> u64 {
        let mut sum = 0;
        for node in self.running() {
            let totals = self.hints(node.id()).await.totals;
            sum += totals
                .iter()
                .filter(|kept| kept.target == target)
                .map(|kept| kept.hints)
                .sum::<u64>();
        }
        sum
    }

    /// Waits until no running node has hints.
    pub async fn wait_until_drained(&self) {
        // A handshake for each question would take most of the thread that the nodes run on.
        let mut peers = Vec::new();
        for node in self.running() {
            peers.push(self.connect(node.id(), Role::Reader).await);
        }
        eventually("all hints are delivered", async || {
            for peer in &peers {
                if !ask_hints(peer).await.totals.is_empty() {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }

    /// Waits until all running nodes know which nodes are down.
    pub async fn wait_until_missed(&self) {
        let down: Vec<NodeId> =
            self.nodes.iter().filter(|(_, slot)| slot.node.is_none()).map(|(id, _)| *id).collect();
        eventually("it is known who is down", async || {
            let noticed = |node: &Node| down.iter().all(|&other| !node.is_up(other));
            self.running().all(noticed).then_some(())
        })
        .await;
    }

    /// Shuts down a node.
    pub async fn stop(&mut self, node: NodeId) {
        let running = self.take(node);
        in_time("a node stops", running.shutdown()).await;
    }

    /// Drops a node without a shutdown.
    pub fn crash(&mut self, node: NodeId) {
        drop(self.take(node));
    }

    fn take(&mut self, node: NodeId) -> Node {
        let running = self.nodes.get_mut(&node).and_then(|slot| slot.node.take());
        running.unwrap_or_else(|| panic!("{node} does not run"))
    }

    /// Starts a stopped node with its data, at another port.
    pub async fn restart(&mut self, node: NodeId) {
        self.restart_at(node, loopback()).await;
    }

    /// Starts a stopped node with its data, at the same port.
    pub async fn restart_in_place(&mut self, node: NodeId) {
        let address = self.nodes[&node].info.address.parse().expect("an address of ours");
        self.restart_at(node, address).await;
    }

    async fn restart_at(&mut self, node: NodeId, listen: SocketAddr) {
        // Remaining tasks of the old node may keep its directory and port for a moment.
        let started = eventually("a node starts on its data", async || {
            match self.start_node(node, listen).await {
                Ok(node) => Some(node),
                Err(
                    StartError::DataDir(dynkv_node::DataDirError::InUse { .. })
                    | StartError::Bind(_),
                ) => None,
                Err(error) if error.to_string().contains("open in another process") => None,
                Err(error) => panic!("{node}: {error}"),
            }
        })
        .await;
        self.nodes.insert(node, Slot { info: started.info().clone(), node: Some(started) });
    }

    /// The certificate authority.
    pub fn ca(&self) -> &CertificateAuthority {
        &self.ca
    }

    /// Issues a certificate.
    pub fn issue(&self, name: &PeerName) -> Issued {
        self.ca.issue(name, Validity::default()).expect("a good name")
    }

    /// Issues an identity.
    pub fn identity(&self, name: &PeerName) -> Identity {
        self.identity_for(name, Validity::default())
    }

    /// Issues an identity with this validity.
    pub fn identity_for(&self, name: &PeerName, validity: Validity) -> Identity {
        let issued = self.ca.issue(name, validity).expect("a good name");
        Identity::from_pem(self.ca.cert_pem(), &issued.cert_pem, &issued.key_pem)
            .expect("just issued")
    }

    /// A cluster file for a client with this role. All running nodes are seeds.
    pub fn file(&self, role: Role) -> ClusterFile {
        let issued = self.issue(&client_name(role));
        ClusterFile {
            cluster: CLUSTER.into(),
            seeds: self.running().map(|node| node.info().address.clone()).collect(),
            ca: self.ca.cert_pem().into(),
            certificate: issued.cert_pem,
            key: issued.key_pem,
            founding: None,
        }
    }

    /// Connects a client with this role.
    pub async fn client(&self, role: Role) -> Client {
        Client::connect(&self.file(role)).await.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Connects to one node directly.
    pub async fn connect(&self, node: NodeId, role: Role) -> Peer {
        self.connect_as(node, &client_name(role)).await
    }

    /// Connects to any process of a node directly.
    pub async fn connect_to(&self, node: NodeId, at: SocketAddr, role: Role) -> Peer {
        self.connect_to_as(node, at, &client_name(role)).await
    }

    /// Connects to one node directly, under any name.
    pub async fn connect_as(&self, node: NodeId, name: &PeerName) -> Peer {
        self.connect_to_as(node, self.node(node).local_addr(), name).await
    }

    async fn connect_to_as(&self, node: NodeId, at: SocketAddr, name: &PeerName) -> Peer {
        let wait_ms = WAIT_MAX.as_millis() as u32;
        let options =
            Options { connect_timeout_ms: wait_ms, idle_timeout_ms: wait_ms, ..Options::default() };
        let endpoint = Endpoint::client(self.identity(name), options).expect("a free port");
        let connected = endpoint.connect(at, Expect::Node(node)).await;
        let connection = connected.unwrap_or_else(|error| panic!("{node}: {error}"));
        Peer::new(endpoint, connection)
    }

    /// The preference list of a key: its home replicas, and the fallbacks.
    pub fn homes(&self, bucket: &str, key: &[u8]) -> (Vec<NodeId>, Vec<NodeId>) {
        let issuer = *self.nodes.keys().next().expect("there is a node");
        let entry =
            Entry::new(1, issuer, Change::Create(self.founding())).expect("a good founding");
        let mut history = History::new();
        history.insert(entry).expect("room for one entry");
        let membership = Membership::fold(&history);
        let partition = Position::of(bucket, key).partition(self.partitions);
        let mut homes = membership.ring().preference_list(partition);
        let fallbacks = homes.split_off(membership.ring().homes(partition).len());
        (homes, fallbacks)
    }

    /// Changes properties of a bucket (`"r=1 conflict=lww"`), and waits until all running nodes
    /// know.
    pub async fn set_bucket(&self, bucket: &str, properties: &str) {
        let admin = self.client(Role::Admin).await;
        let entry = admin.propose(bucket_change(bucket, properties).to_change(), Vec::new()).await;
        entry.unwrap_or_else(|error| panic!("{bucket} {properties}: {error}"));
        self.wait_until_known(&admin).await;
    }

    /// Waits until all running nodes know the changes that this client has proposed.
    pub async fn wait_until_known(&self, admin: &Client) {
        let digest = admin.view().digest();
        for node in self.running() {
            eventually("every node knows the change", async || {
                (self.status(node.id()).await.view == digest).then_some(())
            })
            .await;
        }
    }
}

async fn ask_hints(peer: &Peer) -> HintsReply {
    let answer = peer.ask(&Hints { target: None, after: None, limit: 0 }, Bytes::new()).await;
    answer.unwrap_or_else(|failure| panic!("{failure}")).0
}

/// A change of bucket properties (`"r=1 conflict=lww"`).
///
/// # Panics
/// If a property or value is invalid.
pub fn bucket_change(bucket: &str, properties: &str) -> BucketChange {
    let mut change = BucketChange::new(bucket);
    for property in properties.split_whitespace() {
        let (name, value) = property.split_once('=').expect("name=value");
        change.set(name, value).unwrap_or_else(|error| panic!("{error}"));
    }
    change
}

/// The name of a client with this role.
pub fn client_name(role: Role) -> PeerName {
    PeerName::client(CLUSTER, "tester", role).expect("a good name")
}

/// Any free port on the loopback interface.
pub fn loopback() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

async fn ask_status(peer: &Peer) -> StatusReply {
    let answer = peer.ask(&Status { reserved: 0 }, Bytes::new()).await;
    answer.unwrap_or_else(|failure| panic!("{failure}")).0
}
