//! The simulated cluster: hosts with clocks, disks and addresses, their nodes, and clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    task::Poll,
    time::{Duration, UNIX_EPOCH},
};

use dynkv_client::Client;
use dynkv_net::{
    Endpoint, Identity, Options, PeerName, Role,
    certs::{CertificateAuthority, Validity},
    socket::TokioRuntime,
};
use dynkv_node::{Env, Node, NotServing, Parts};
use dynkv_proto::{Create, FirstMember, Level, NodeInfo};
use dynkv_ring::{Departure, History, Member, Membership, NodeId, PartitionCount};
use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};
use tokio::{runtime::Runtime, time::Instant};

use crate::{
    disk::Disk,
    gate::{Gate, GatedRuntime},
    log::Log,
    network::Network,
};

const CLUSTER: &str = "sim";

/// Time when the simulation begins, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;

const DAY_S: u64 = 24 * 60 * 60;

/// All certificates count as issued before this moment, in seconds since 1970.
pub(crate) const ISSUED_BEFORE_S: u64 = EPOCH_MS / 1000 - DAY_S;

/// The right time of a simulation.
#[derive(Clone, Copy, Debug)]
pub struct TrueClock(Instant);

impl TrueClock {
    /// The time of `instant`, in milliseconds since 1970.
    pub fn ms_at(self, instant: Instant) -> u64 {
        EPOCH_MS + (instant - self.0).as_millis() as u64
    }
}

/// A machine for one node.
pub struct Host {
    /// Id of the node.
    pub id: NodeId,
    /// Address of the node.
    pub address: SocketAddr,
    /// The disk.
    pub disk: Disk,
    /// The level of the protocol with which the node starts.
    pub level: Level,
    /// The version of the software that the node tells.
    pub version: &'static str,
    /// The seeds with which the node starts; `None` for the addresses of all hosts.
    pub seeds: Option<Vec<String>>,
    /// The disk's id and the history of the last process.
    pub(crate) known: Option<(u64, History)>,
    identity: Identity,
    process: Option<Process>,
    skew_ms: Arc<AtomicI64>,
}

struct Process {
    node: Node,
    disk: u64,
    gate: Gate,
}

/// A simulated cluster.
pub struct World {
    /// The network.
    pub network: Arc<Network>,
    /// The hosts of nodes. Hosts of duplicate processes come last.
    pub hosts: Vec<Host>,
    /// The events so far.
    pub log: Log,
    /// Whether nodes start with anti-entropy.
    pub anti_entropy: bool,
    /// The room for hints of each node that starts.
    pub hint_bytes_max: u64,
    /// Number of zones, assigned to the nodes in turn; 0 for none.
    pub zones: usize,
    /// Number of machines, assigned to the nodes in turn; 0 if each node has its own.
    pub machines: usize,
    /// Whether the default seeds are spelled differently from the addresses of the hosts.
    pub respelled_seeds: bool,
    /// Whether nodes start without seeds.
    pub seedless: bool,
    /// Indexes of the hosts whose nodes never start again.
    pub retired: BTreeSet<usize>,
    /// Nodes that have set aside an old disk, and no longer run on it.
    set_aside: BTreeSet<NodeId>,
    /// Nodes that knew less of the membership history after a restart on the same disk.
    pub shrunk_histories: BTreeSet<NodeId>,
    /// Sums of the counters of all nodes that have ended, by name.
    counters: BTreeMap<String, u64>,
    authority: CertificateAuthority,
    random: StdRng,
    start: Instant,
    clients: u8,
    moves: u8,
}

impl World {
    /// Creates `nodes` hosts with empty disks and no processes.
    pub fn new(seed: u64, nodes: u8) -> World {
        World::large(seed, nodes.into())
    }

    /// Like [`World::new`], for more hosts.
    pub fn large(seed: u64, nodes: u16) -> World {
        let mut random = StdRng::seed_from_u64(seed);
        let authority = CertificateAuthority::create_ed25519(CLUSTER).expect("a good name");
        let hosts = (1..=nodes).map(|number| {
            let id: NodeId = format!("n{number}").parse().expect("a good id");
            let name = PeerName::node(CLUSTER, id).expect("good names");
            let [high, low] = number.to_be_bytes();
            Host {
                id,
                address: SocketAddr::from(([10, high, 0, low], 7400)),
                disk: Disk::new(random.next_u64()),
                level: Level::LATEST,
                version: "sim",
                seeds: None,
                known: None,
                identity: identity(&authority, &name),
                process: None,
                skew_ms: Arc::new(AtomicI64::new(0)),
            }
        });
        let hosts = hosts.collect();
        let start = Instant::now();
        World {
            network: Network::new(random.next_u64()),
            hosts,
            log: Log::begin(),
            anti_entropy: true,
            hint_bytes_max: dynkv_node::HINT_BYTES_MAX,
            zones: 0,
            machines: 0,
            respelled_seeds: false,
            seedless: false,
            retired: BTreeSet::new(),
            set_aside: BTreeSet::new(),
            shrunk_histories: BTreeSet::new(),
            counters: BTreeMap::new(),
            authority,
            random,
            start,
            clients: 0,
            moves: 0,
        }
    }

    /// Starts the node of a host on the content of its disk.
    pub fn start(&mut self, index: usize) {
        let seed = self.random.next_u64();
        let seeds = match (self.seedless, &self.hosts[index].seeds) {
            (true, _) => Vec::new(),
            (false, Some(seeds)) => seeds.clone(),
            // A leading zero stands for a host name: the simulator has no resolver.
            (false, None) if self.respelled_seeds => {
                self.addresses().iter().map(|address| address.replace(':', ":0")).collect()
            }
            (false, None) => self.addresses(),
        };
        let (clock, anti_entropy) = (self.true_clock(), self.anti_entropy);
        let host = &mut self.hosts[index];
        let gate = Gate::default();
        let (mut storage, mut label) = host.disk.mount(gate.clone());
        if dynkv_datadir::disk::is_old(&*storage).is_ok_and(|old| old) {
            // A real node does the same when it starts.
            host.disk.wipe();
            (storage, label) = host.disk.mount(gate.clone());
            self.log.note(format!("{} sets its disk aside", host.id));
        }
        let options = Options { quic_seed: Some(seed), ..Options::default() };
        let socket = self.network.bind(host.address);
        let runtime = Arc::new(GatedRuntime(gate.clone()));
        let endpoint = Endpoint::with_socket(socket, runtime, host.identity.clone(), options)
            .expect("a simulated socket binds");
        let skew_ms = host.skew_ms.clone();
        let wall_ms = move || {
            let now = clock.ms_at(Instant::now());
            now.saturating_add_signed(skew_ms.load(Ordering::Relaxed))
        };
        let random = Mutex::new(StdRng::seed_from_u64(seed ^ 1));
        let env = Env::new(wall_ms, move || random.lock().next_u64());
        let info = NodeInfo {
            id: host.id,
            address: host.address.to_string(),
            boot: label.boots,
            disk: label.id,
            version: host.version.into(),
        };
        let hint_bytes_max = self.hint_bytes_max;
        let level = host.level;
        let parts =
            Parts { endpoint, storage, env, info, seeds, hint_bytes_max, anti_entropy, level };
        let node = Node::assemble(parts).expect("a disk holds what a node wrote");
        let (before, now) =
            (host.known.take().filter(|(disk, _)| *disk == label.id), node.history());
        if before.is_some_and(|(_, before)| !before.missing_from(&now).is_empty()) {
            self.shrunk_histories.insert(host.id);
        }
        host.process = Some(Process { node, disk: label.id, gate });
        self.log.note(format!("{} starts at {}, boot {}", host.id, host.address, label.boots));
    }

    /// Starts all nodes, and creates a cluster of all but the last `spares`.
    pub async fn create_cluster(&mut self, partitions: u32, replicas: u8, spares: usize) {
        let founding_members = self.hosts.len() - spares;
        (0..self.hosts.len()).for_each(|index| self.start(index));
        let request = Create {
            partitions: PartitionCount::new(partitions).expect("a power of two"),
            replicas,
            members: (0..founding_members).map(|index| self.first_member(index)).collect(),
            seeds: Vec::new(),
        };
        let first = &self.hosts[0].process.as_ref().expect("just started").node;
        first.create_cluster(request).await.expect("a cluster is founded once");
        for host in self.hosts.iter().take(founding_members) {
            let node = &host.process.as_ref().expect("just started").node;
            tokio::time::timeout(Duration::from_secs(30), node.serving())
                .await
                .expect("a founded cluster serves within 30 s")
                .expect("every node is a member");
        }
        self.log.note("founded");
    }

    /// The node of a host, if it runs.
    pub fn node(&self, index: usize) -> Option<&Node> {
        self.hosts[index].process.as_ref().map(|process| &process.node)
    }

    /// The node of a host as a member of a new cluster.
    pub fn first_member(&self, index: usize) -> FirstMember {
        FirstMember { member: self.member(index), address: self.hosts[index].address.to_string() }
    }

    /// The node of a host as a member.
    pub fn member(&self, index: usize) -> Member {
        let mut member = Member::new(self.hosts[index].id);
        if self.machines > 0 {
            member = member.with_host(format!("m{}", machine_of(index, self.machines)));
        }
        match self.zones {
            0 => member,
            zones => member.with_zone(format!("z{}", index % zones)),
        }
    }

    /// A removed node that still serves, or does not know of its removal.
    pub fn removed_but_active(&self) -> Option<NodeId> {
        let all = self.membership();
        let knows = |id: &NodeId, node: &Node| {
            node.membership().departure(id).is_some()
                && !matches!(poll_once(node.serving()), Some(Ok(())))
        };
        self.running()
            .find(|(id, node)| all.departure(id).is_some() && !knows(id, node))
            .map(|(id, _)| id)
    }

    /// Whether the node of a host runs.
    pub fn is_up(&self, index: usize) -> bool {
        self.hosts[index].process.is_some()
    }

    /// Restarts processes that refuse to serve. An operator does this after stopping a second
    /// process of the same name.
    pub fn restart_refusing(&mut self) {
        for index in 0..self.hosts.len() {
            let process = self.hosts[index].process.as_ref();
            if process.is_some_and(|process| refusal(&process.node).is_some()) {
                self.kill(index);
                self.start(index);
            }
        }
    }

    /// Whether a process refuses to serve because its release lacks an enabled feature.
    pub fn lacks_feature(&self) -> bool {
        self.running().any(|(_, node)| matches!(refusal(node), Some(NotServing::Feature { .. })))
    }

    /// Restarts processes on the first `nodes` hosts that have found their disk to be an old copy.
    /// `dyn node start` does the same.
    pub fn restart_old_disks(&mut self, nodes: usize) {
        for index in 0..nodes {
            if self.hosts[index].process.as_ref().is_some_and(|process| has_old_disk(&process.node))
            {
                self.kill(index);
                self.start(index);
            }
        }
    }

    /// Nodes that have set aside an old disk.
    pub fn set_aside(&self) -> BTreeSet<NodeId> {
        let now = self.running().filter(|(_, node)| has_old_disk(node)).map(|(id, _)| id);
        now.chain(self.set_aside.iter().copied()).collect()
    }

    /// Stops nodes that have left the cluster, once another node knows. Real nodes stop by
    /// themselves.
    pub fn stop_departed(&mut self) {
        for index in 0..self.hosts.len() {
            let id = self.hosts[index].id;
            let knows = |node: &Node| node.membership().departure(&id) == Some(Departure::Left);
            let says =
                self.hosts[index].process.as_ref().is_some_and(|process| knows(&process.node));
            if says && self.running().any(|(other, node)| other != id && knows(node)) {
                self.kill(index);
                self.retired.insert(index);
            }
        }
    }

    /// Takes the node from its host, and notes what it knew and counted.
    fn take_node(&mut self, index: usize) -> Option<Node> {
        let host = &mut self.hosts[index];
        let Process { node, disk, gate } = host.process.take()?;
        host.known = Some((disk, node.history()));
        add_counters(&mut self.counters, &node);
        if has_old_disk(&node) {
            self.set_aside.insert(host.id);
        }
        gate.open();
        Some(node)
    }

    /// Ends the process of a host. Its remaining tasks may run, but have no network and no disk.
    fn end(&mut self, index: usize) {
        self.network.unbind(self.hosts[index].address);
        self.take_node(index);
    }

    /// Stops the node of a host gracefully, as SIGTERM does.
    pub async fn stop(&mut self, index: usize) {
        if let Some(node) = self.take_node(index) {
            node.shutdown().await;
        }
        self.end(index);
        self.log.note(format!("{} has stopped", self.hosts[index].id));
    }

    /// Cuts the power of a host.
    pub fn crash(&mut self, index: usize) {
        self.end(index);
        let lost = self.hosts[index].disk.crash();
        self.log
            .note(format!("{} loses power, {lost} unsynced batches with it", self.hosts[index].id));
    }

    /// Kills the process of a host.
    pub fn kill(&mut self, index: usize) {
        self.end(index);
        self.hosts[index].disk.kill();
        self.log
            .note(format!("{} at {} is killed", self.hosts[index].id, self.hosts[index].address));
    }

    /// Kills the process of a host and changes its address.
    pub fn relocate(&mut self, index: usize) {
        self.kill(index);
        self.moves += 1;
        self.hosts[index].address = SocketAddr::from(([10, 0, 2, self.moves], 7400));
        self.log.note(format!("{} moves to {}", self.hosts[index].id, self.hosts[index].address));
    }

    /// Adds a host with the node id of another one, and with a copy of its disk or an empty disk.
    /// Returns the new host's index.
    pub fn duplicate(&mut self, index: usize, with_disk: bool) -> usize {
        self.moves += 1;
        let disk = Disk::new(self.random.next_u64());
        let host = &self.hosts[index];
        if with_disk {
            disk.restore(&host.disk.snapshot());
        }
        let double = Host {
            id: host.id,
            address: SocketAddr::from(([10, 0, 2, self.moves], 7400)),
            disk,
            level: host.level,
            version: host.version,
            seeds: host.seeds.clone(),
            known: None,
            identity: host.identity.clone(),
            process: None,
            skew_ms: host.skew_ms.clone(),
        };
        let what = if with_disk { "a copy of its" } else { "an empty" };
        self.log.note(format!(
            "a second process of {} is at {}, with {what} disk",
            double.id, double.address
        ));
        self.hosts.push(double);
        self.hosts.len() - 1
    }

    /// Pauses or resumes the process of a host.
    pub fn set_paused(&self, index: usize, paused: bool) {
        let Some(Process { gate, .. }) = &self.hosts[index].process else { return };
        match paused {
            true => gate.shut(),
            false => gate.open(),
        }
        let now = if paused { "is paused" } else { "resumes" };
        self.log.note(format!("{} {now}", self.hosts[index].id));
    }

    /// Takes a time off both clocks of a host, as a pause of its virtual machine does. Timers that
    /// are running still end on time.
    pub fn stop_clocks(&self, index: usize, lost_ms: u64) {
        self.node(index).inspect(|node| node.lose_time(lost_ms));
        let skew_ms = self.hosts[index].skew_ms.load(Ordering::Relaxed);
        self.set_skew(index, skew_ms - lost_ms.cast_signed());
    }

    /// The clock from which those of the hosts may differ.
    pub fn true_clock(&self) -> TrueClock {
        TrueClock(self.start)
    }

    /// Sets the error of a host's clock, for all nodes of its machine.
    pub fn set_skew(&self, index: usize, skew_ms: i64) {
        let machine = |index| machine_of(index, self.machines);
        // A second process shares the clock of the first one.
        let is_first = |at: usize| self.hosts[..at].iter().all(|it| it.id != self.hosts[at].id);
        for at in (0..self.hosts.len()).filter(|at| machine(*at) == machine(index) && is_first(*at))
        {
            self.hosts[at].skew_ms.store(skew_ms, Ordering::Relaxed);
        }
        self.log.note(format!("{}'s clock is wrong by {skew_ms} ms", self.hosts[index].id));
    }

    /// Sums of the counters of all nodes so far, by their names in `dyn metrics`.
    pub fn counters(&self) -> BTreeMap<String, u64> {
        let mut counters = self.counters.clone();
        for process in self.hosts.iter().filter_map(|host| host.process.as_ref()) {
            add_counters(&mut counters, &process.node);
        }
        counters
    }

    /// The members according to the longest history of a running node.
    pub fn membership(&self) -> Membership {
        let all = self.running().map(|(_, node)| node.membership());
        all.max_by_key(|it| {
            (it.members().len() + 2 * it.departed().len(), it.other_entries().len())
        })
        .expect("some node runs")
    }

    /// All running nodes.
    pub fn running(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.hosts.iter().filter_map(|host| Some((host.id, &host.process.as_ref()?.node)))
    }

    /// The value of a gauge on each running node.
    pub fn gauges(&self, name: &str) -> Vec<(NodeId, u64)> {
        self.running()
            .map(|(id, node)| (id, number(&node.metrics(), name).unwrap_or_default()))
            .collect()
    }

    /// Address of the newest client.
    pub fn latest_client_ip(&self) -> IpAddr {
        IpAddr::from([10, 0, 1, self.clients])
    }

    /// An endpoint with the certificate of a node that is not a member. It can send messages that
    /// only nodes may send.
    pub fn non_member(&mut self) -> Endpoint {
        self.endpoint_of("stranger".parse().expect("a good id"))
    }

    /// An endpoint on a host of its own, with a certificate of the node `id`.
    pub fn endpoint_of(&mut self, id: NodeId) -> Endpoint {
        self.endpoint_named(PeerName::node(CLUSTER, id).expect("good names"))
    }

    /// An endpoint on a host of its own, with a certificate of the client `name`.
    pub fn endpoint_of_client(&mut self, name: &str) -> Endpoint {
        self.endpoint_named(PeerName::client(CLUSTER, name, Role::Writer).expect("a good name"))
    }

    fn endpoint_named(&mut self, name: PeerName) -> Endpoint {
        self.clients += 1;
        let options = Options { quic_seed: Some(self.random.random()), ..Options::default() };
        let socket = self.network.bind(SocketAddr::new(self.latest_client_ip(), 9000));
        Endpoint::with_socket(
            socket,
            Arc::new(TokioRuntime),
            identity(&self.authority, &name),
            options,
        )
        .expect("a simulated socket binds")
    }

    /// Connects a client on a host of its own.
    pub async fn client(&mut self, timeout: Duration) -> Client {
        self.client_of(self.addresses(), timeout).await
    }

    /// The present addresses of all hosts, to which their names would lead.
    pub fn addresses(&self) -> Vec<String> {
        self.hosts.iter().map(|host| host.address.to_string()).collect()
    }

    /// The name in the certificate of the newest client.
    pub fn latest_client_name(&self) -> String {
        format!("c{}", self.clients)
    }

    /// Connects a client with these seeds.
    pub async fn client_of(&mut self, seeds: Vec<String>, timeout: Duration) -> Client {
        self.clients += 1;
        let name = PeerName::client(CLUSTER, &self.latest_client_name(), Role::Admin)
            .expect("a good name");
        let identity = identity(&self.authority, &name);
        let seed = self.random.random::<u64>();
        let options = Options { quic_seed: Some(seed), ..Options::default() };
        let socket = self.network.bind(SocketAddr::new(self.latest_client_ip(), 9000));
        let endpoint = Endpoint::with_socket(socket, Arc::new(TokioRuntime), identity, options)
            .expect("a simulated socket binds");
        let options =
            dynkv_client::Options { timeout, seed: Some(seed), ..dynkv_client::Options::default() };
        Client::with_endpoint(endpoint, seeds, options).await.expect("a node answers")
    }
}

/// The machine of a node, if there are so many; 0 stands for one machine for each node.
pub(crate) fn machine_of(node: usize, machines: usize) -> usize {
    node.checked_rem(machines).unwrap_or(node)
}

/// Runs a simulation under paused time, and returns its result.
pub fn simulate<T>(simulation: impl Future<Output = T>) -> T {
    let runtime = paused_runtime();
    let result = runtime.block_on(simulation);
    // Tasks of crashed nodes may still wait for something.
    runtime.shutdown_background();
    result
}

/// A runtime in this thread, whose time advances when all tasks wait.
pub fn paused_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O is memory only")
}

/// Whether the node has found its disk to be an old copy.
fn has_old_disk(node: &Node) -> bool {
    matches!(refusal(node), Some(NotServing::OldDisk { .. }))
}

/// Why the node no longer serves, if it does not.
fn refusal(node: &Node) -> Option<NotServing> {
    poll_once(node.refused())
}

/// The result of a future that is ready.
fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(future).poll(&mut context) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    }
}

fn identity(authority: &CertificateAuthority, name: &PeerName) -> Identity {
    // TLS checks certificates by the real clock, and revocations go by the simulated one.
    let not_before = UNIX_EPOCH + Duration::from_secs(ISSUED_BEFORE_S - DAY_S);
    let validity = Validity::between(not_before, Validity::default().not_after());
    let issued = authority.issue(name, validity).expect("a good name");
    Identity::from_pem(authority.cert_pem(), &issued.cert_pem, &issued.key_pem)
        .expect("just issued")
}

/// Adds the counters of `node`. Counters with labels are summed.
fn add_counters(counters: &mut BTreeMap<String, u64>, node: &Node) {
    for line in node.metrics().lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, rest)) = line.split_once("_total")
            && let Some((_, count)) = rest.rsplit_once(' ')
            && let (Some(name), Ok(count)) = (name.strip_prefix("dynkv_"), count.parse::<u64>())
        {
            *counters.entry(name.to_owned()).or_default() += count;
        }
    }
}

fn number(text: &str, name: &str) -> Option<u64> {
    let value = |line: &str| {
        line.strip_prefix("dynkv_")?.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()
    };
    text.lines().find_map(value)
}
