//! The nodes of a development cluster, and what its user does to them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dynkv_admin::{AdminError, text};
use dynkv_client::net::certs::CertificateAuthority;
use dynkv_client::proto::{Create, FirstMember};
use dynkv_client::ring::{NodeId, PartitionCount};
use dynkv_client::{Client, ClusterFile};
use dynkv_http::Playground;
use dynkv_node::NodeConfig;
use serde_json::json;
use tokio::sync::{Mutex, mpsc};
use tokio::task::spawn_blocking;

use super::folder::Folder;
use super::host::Host;
use super::load::RunningLoad;
use super::regions::Regions;
use super::state::{Action, Cut, Load, Run, SharedState, Slow, State};
use crate::DaemonError;

/// The longest delay. Nodes give up connecting after two seconds.
const SLOW_MS_MAX: u64 = 1000;

/// The most requests a second: more than a person can follow. `dyn bench` measures more.
const LOAD_MAX: u32 = 1000;

/// A cluster whose nodes run in this process.
pub struct DevCluster {
    shared: Arc<SharedState>,
    /// Locked while something starts or stops.
    nodes: Mutex<Nodes>,
}

struct Nodes {
    folder: Folder,
    ca: CertificateAuthority,
    /// The port of the first node, if the user has chosen one.
    port: Option<u16>,
    shared: Arc<SharedState>,
    hosts: BTreeMap<NodeId, Host>,
    load: Option<RunningLoad>,
    /// Gets the id of a node that ends without being asked to.
    ended: mpsc::UnboundedSender<NodeId>,
}

impl DevCluster {
    /// A cluster without running nodes. `ended` gets the id of a node that ends by itself.
    pub fn new(
        folder: Folder,
        port: Option<u16>,
        ended: mpsc::UnboundedSender<NodeId>,
    ) -> Result<DevCluster, DaemonError> {
        let ca = folder.authority()?;
        let shared = Arc::new(SharedState::new(folder.shown(), folder.regions.clone()));
        let nodes = Nodes {
            folder,
            ca,
            port,
            shared: shared.clone(),
            hosts: BTreeMap::new(),
            load: None,
            ended,
        };
        Ok(DevCluster { shared, nodes: Mutex::new(nodes) })
    }

    /// Starts all nodes, and founds the cluster at the first run. Returns when all of them serve.
    pub async fn start(&self) -> Result<ClusterFile, DaemonError> {
        let mut nodes = self.nodes.lock().await;
        for node in nodes.folder.ids() {
            nodes.start_host(node).await?;
        }
        let mut hosts = nodes.hosts.values();
        if let Some(host) = hosts.next()
            && !host.founded
            && hosts.all(|host| !host.founded)
        {
            let member = |host: &Host| FirstMember {
                member: self.regions().member(host.info.id),
                address: host.info.address.clone(),
            };
            let request = Create {
                partitions: PartitionCount::default(),
                replicas: self.regions().replicas(),
                members: nodes.hosts.values().map(member).collect(),
                seeds: Vec::new(),
            };
            host.create_cluster(request).await?;
        }
        for host in nodes.hosts.values() {
            host.serving().await?;
        }
        let file = nodes.save_cluster_file()?;
        if self.regions().name(&file).await? && file.region().is_none() {
            return nodes.folder.place_client(file);
        }
        Ok(file)
    }

    /// The regions of the cluster, which may be none.
    pub fn regions(&self) -> &Regions {
        &self.shared.regions
    }

    /// The nodes and their faults at this moment.
    pub fn state(&self) -> State {
        self.shared.get()
    }

    /// The answers to `/v1/dev`.
    pub fn playground(self: &Arc<Self>) -> Playground {
        let cluster = self.clone();
        Playground::new(move |action| {
            let cluster = cluster.clone();
            async move {
                let Some(action) = action else { return Ok(json!(cluster.state())) };
                let action = serde_json::from_value(action).map_err(|error| error.to_string())?;
                // In a task of its own: a client that gives up must not leave things half done.
                let acted = tokio::spawn(async move { cluster.act(action).await }).await;
                let state = acted.map_err(|error| error.to_string())?;
                state.map(|state| json!(state)).map_err(|error| error.to_string())
            }
        })
    }

    /// Writes down where the gateway answers, so that `dyn dev` in another shell finds it.
    pub async fn announce(&self, http: SocketAddr) -> Result<(), DaemonError> {
        self.nodes.lock().await.folder.announce(http)
    }

    /// Does what the user wants. Returns when it is done; other nodes may notice it later.
    async fn act(&self, action: Action) -> Result<State, DaemonError> {
        self.nodes.lock().await.act(action).await?;
        Ok(self.state())
    }

    /// Shuts down all nodes in order, and keeps their data.
    pub async fn stop(&self) {
        let mut nodes = self.nodes.lock().await;
        nodes.folder.withdraw();
        nodes.load = None;
        let hosts = std::mem::take(&mut nodes.hosts);
        // At the same time, because each waits for its running requests.
        let stopping: Vec<_> =
            hosts.into_values().map(|host| spawn_blocking(move || host.stop())).collect();
        for stopped in stopping {
            // A panic is logged.
            let _ = stopped.await;
        }
    }
}

impl Nodes {
    async fn start_host(&mut self, node: NodeId) -> Result<(), DaemonError> {
        let state = self.shared.get();
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port_of(node, &state)));
        let identity = self.folder.identity(&self.ca, node)?;
        let mut config = NodeConfig::new(self.folder.data_dir(node), listen, identity);
        let others = state.nodes.iter().filter(|other| other.node != node);
        let running = others.filter(|other| other.state == Run::Running);
        config.seeds = running.map(|other| other.address.to_string()).collect();
        let (shared, ended) = (self.shared.clone(), self.ended.clone());
        let host = Host::start(node, config, self.port.is_none(), shared, ended).await?;
        self.hosts.insert(node, host);
        Ok(())
    }

    /// The last port of a node, or the one that the user has chosen. 0 stands for any.
    fn port_of(&self, node: NodeId, state: &State) -> u16 {
        if let Some(known) = state.node(node) {
            return known.address.port();
        }
        let index = self.folder.ids().iter().position(|id| *id == node).unwrap_or_default();
        match self.port {
            Some(first) => first + index as u16,
            None => self.folder.last_addresses().get(index).map_or(0, SocketAddr::port),
        }
    }

    /// Writes the cluster file, with the addresses of all nodes.
    fn save_cluster_file(&self) -> Result<ClusterFile, DaemonError> {
        let nodes = self.shared.get().nodes;
        let addresses = nodes.iter().map(|node| node.address.to_string()).collect();
        self.folder.save_cluster_file(&self.ca, addresses)
    }

    async fn act(&mut self, action: Action) -> Result<(), DaemonError> {
        match action {
            Action::Stop { node, graceful } => {
                let host = self.take_host(node)?;
                end(move || if graceful { host.stop() } else { host.crash() }).await
            }
            Action::Start { node } => match self.check_known(node)? {
                Run::Running => Err(refused(format!("node {node} runs already"))),
                Run::Paused => {
                    if let Some(host) = self.hosts.get_mut(&node) {
                        host.resume();
                    }
                    self.shared.set_run(node, Run::Running);
                    Ok(())
                }
                Run::Stopped => self.start_again(node).await,
            },
            Action::Pause { node } => match (self.check_known(node)?, self.hosts.get_mut(&node)) {
                (Run::Running, Some(host)) => host.pause().await,
                (Run::Paused, _) => Err(refused(format!("node {node} is paused already"))),
                _ => Err(does_not_run(node)),
            },
            Action::Wipe { node } => self.wipe(node).await,
            Action::Cut { from, to, one_way } => {
                let (senders, receivers) = (self.nodes_of(from)?, self.nodes_of(to)?);
                let mut cuts = Vec::new();
                for (from, &to) in
                    senders.iter().flat_map(|from| receivers.iter().map(|to| (*from, to)))
                {
                    if from == to {
                        return Err(refused(format!("{from} cannot be cut off from itself")));
                    }
                    cuts.push(Cut { from, to });
                    cuts.extend((!one_way).then_some(Cut { from: to, to: from }));
                }
                self.shared.change(|state| {
                    state.cuts.retain(|cut| !cuts.contains(cut));
                    state.cuts.extend(cuts);
                });
                Ok(())
            }
            Action::Slow { node, by_ms } => {
                self.check_known(node)?;
                if by_ms > SLOW_MS_MAX {
                    let (by, most) = (text::duration(by_ms), text::duration(SLOW_MS_MAX));
                    return Err(refused(format!(
                        "{by} is too slow: nodes count as down then, so use at most {most}, or `dyn dev pause {node}`"
                    )));
                }
                self.shared.change(|state| {
                    state.slow.retain(|slow| slow.node != node);
                    state.slow.extend((by_ms > 0).then_some(Slow { node, by_ms }));
                });
                Ok(())
            }
            Action::Heal => {
                self.shared.change(|state| {
                    state.cuts.clear();
                    state.slow.clear();
                });
                Ok(())
            }
            Action::Add => {
                self.check_any_runs()?;
                let node = self.folder.add_node()?;
                self.start_again(node).await
            }
            Action::Load { per_second } => self.set_load(per_second).await,
        }
    }

    /// Starts a node of a cluster that has a cluster file.
    async fn start_again(&mut self, node: NodeId) -> Result<(), DaemonError> {
        self.start_host(node).await?;
        self.save_cluster_file().map(drop)
    }

    /// Replaces the disk of a node by an empty one.
    async fn wipe(&mut self, node: NodeId) -> Result<(), DaemonError> {
        let run = self.check_known(node)?;
        if self.shared.get().running().all(|other| other == node) {
            return Err(refused(format!(
                "no other node runs, and {node} copies its data from others: start one first, with `dyn dev start`"
            )));
        }
        if run != Run::Stopped {
            let host = self.take_host(node)?;
            end(move || host.crash()).await?;
        }
        let data_dir = self.folder.data_dir(node);
        match fs::remove_dir_all(&data_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(AdminError::file("delete", data_dir)(error).into());
            }
            _ => {}
        }
        self.start_again(node).await
    }

    async fn set_load(&mut self, per_second: u32) -> Result<(), DaemonError> {
        if per_second > LOAD_MAX {
            return Err(refused(format!(
                "{per_second} requests a second are more than a gentle load: use at most {LOAD_MAX}, or `dyn bench`"
            )));
        }
        self.load = None;
        if per_second > 0 {
            self.check_any_runs()?;
            let client = Client::connect(&self.save_cluster_file()?).await?;
            self.load = Some(RunningLoad::start(client, per_second));
        }
        self.shared.change(|state| state.load = (per_second > 0).then_some(Load { per_second }));
        Ok(())
    }

    /// The nodes of a region, or else the node with this name.
    fn nodes_of(&self, name: NodeId) -> Result<Vec<NodeId>, DaemonError> {
        let mut nodes = self.folder.ids();
        nodes.retain(|node| self.shared.regions.of(*node) == Some(name));
        if nodes.is_empty() { self.check_known(name).map(|_| vec![name]) } else { Ok(nodes) }
    }

    fn check_known(&self, node: NodeId) -> Result<Run, DaemonError> {
        let state = self.shared.get();
        let known = state.node(node).map(|known| known.state);
        known.ok_or_else(|| {
            let nodes = text::join(state.nodes.iter().map(|known| known.node));
            refused(format!("there is no node {node}: use one of {nodes}"))
        })
    }

    fn check_any_runs(&self) -> Result<(), DaemonError> {
        match self.shared.get().running().next() {
            Some(_) => Ok(()),
            None => Err(refused("no node runs: start one first, with `dyn dev start`".into())),
        }
    }

    /// Takes a node that runs or is paused.
    fn take_host(&mut self, node: NodeId) -> Result<Host, DaemonError> {
        match self.check_known(node)? {
            Run::Stopped => Err(does_not_run(node)),
            Run::Running | Run::Paused => self.hosts.remove(&node).ok_or(does_not_run(node)),
        }
    }
}

fn refused(reason: String) -> DaemonError {
    DaemonError::Refused(reason)
}

fn does_not_run(node: NodeId) -> DaemonError {
    refused(format!("node {node} does not run: start it with `dyn dev start {node}`"))
}

/// Ends a node on another thread, because that blocks.
async fn end(end: impl FnOnce() + Send + 'static) -> Result<(), DaemonError> {
    let ended = spawn_blocking(end).await;
    ended.map_err(|error| refused(format!("the node did not end in order: {error}")))
}
