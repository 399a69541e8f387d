//! A temporary cluster: each node is a process, so that its CPU time is measured apart from the
//! client's.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use dynkv_admin::AdminError;
use dynkv_client::net::certs::{CertificateAuthority, Validity};
use dynkv_client::net::{PeerName, Role};
use dynkv_client::proto::{Create, FirstMember};
use dynkv_client::ring::{Member, NodeId, PartitionCount};
use dynkv_client::{Client, ClusterFile, whole_file};
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::run::LocalNodes;

const CLUSTER: &str = "bench";
const REPLICAS: u8 = 3;
/// The time limit for a node to start, and to serve.
const START_MAX: Duration = Duration::from_secs(30);

/// A temporary cluster. Dropping it kills its processes and deletes its files.
#[derive(Debug)]
pub struct TemporaryCluster {
    nodes: Vec<NodeProcess>,
    file: ClusterFile,
    /// After `nodes`: fields are dropped in order, and the processes must end first.
    dir: TempDir,
}

#[derive(Debug)]
struct NodeProcess {
    id: NodeId,
    address: String,
    child: Child,
    events: mpsc::UnboundedReceiver<Value>,
    log: PathBuf,
}

impl TemporaryCluster {
    /// Starts the nodes of a cluster. Their data is in a new folder in `parent`, or in the system's
    /// folder for temporary files.
    pub async fn start(count: u8, parent: Option<&Path>) -> Result<TemporaryCluster, AdminError> {
        let parent = parent.map_or_else(tempfile::env::temp_dir, Path::to_owned);
        let dir = tempfile::Builder::new().prefix("dyn-bench-").tempdir_in(&parent);
        let dir = dir.map_err(AdminError::file("create a folder in", parent))?;
        let ca = CertificateAuthority::create(CLUSTER).map_err(invalid)?;
        let name = PeerName::client(CLUSTER, "bench", Role::Admin).map_err(invalid)?;
        let issued = ca.issue(&name, Validity::default()).map_err(invalid)?;
        let file = ClusterFile {
            cluster: CLUSTER.to_owned(),
            seeds: Vec::new(),
            ca: ca.cert_pem().to_owned(),
            certificate: issued.cert_pem,
            key: issued.key_pem,
            founding: None,
        };
        // From here on, an early return stops the nodes and deletes the files.
        let mut cluster = TemporaryCluster { nodes: Vec::new(), file, dir };
        for number in 1..=count {
            let id = NodeId::try_from(format!("n{number}").as_str()).expect("a letter and digits");
            let mut node = NodeProcess::spawn(id, &ca, cluster.dir.path(), &cluster.file.seeds)?;
            let listening = node.wait_for("listening").await?;
            node.address = listening.parse::<SocketAddr>().map_err(|_| node.failed())?.to_string();
            cluster.file.seeds.push(node.address.clone());
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    /// Founds the cluster through a client of its [file](Self::file). Returns when all nodes serve.
    pub async fn create_cluster(&mut self, client: Client) -> Result<(), AdminError> {
        let member = |node: &NodeProcess| FirstMember {
            member: Member::new(node.id),
            address: node.address.clone(),
        };
        let request = Create {
            partitions: PartitionCount::default(),
            replicas: REPLICAS,
            members: self.nodes.iter().map(member).collect(),
            seeds: Vec::new(),
        };
        let first = self.file.seeds.first().cloned().unwrap_or_default();
        let founded = client.create_cluster(first, request).await;
        founded.map(drop).map_err(AdminError::of("founding the temporary cluster"))?;
        client.close().await;
        for node in &mut self.nodes {
            node.wait_for("serving").await?;
        }
        Ok(())
    }

    /// The cluster file for clients.
    pub fn file(&self) -> &ClusterFile {
        &self.file
    }

    pub(crate) fn local_nodes(&self) -> LocalNodes {
        let pids = self.nodes.iter().map(|node| node.child.id()).collect();
        LocalNodes { pids, data: Some(self.dir.path().to_owned()) }
    }

    /// Checks that all nodes still run. A cluster with a dead node would give wrong results.
    pub(crate) fn check(&mut self) -> Result<(), AdminError> {
        for node in &mut self.nodes {
            if let Ok(Some(_)) = node.child.try_wait() {
                return Err(node.failed());
            }
        }
        Ok(())
    }
}

impl NodeProcess {
    fn spawn(
        id: NodeId,
        ca: &CertificateAuthority,
        dir: &Path,
        seeds: &[String],
    ) -> Result<NodeProcess, AdminError> {
        let dir = dir.join(id.as_str());
        let name = PeerName::node(CLUSTER, id).map_err(invalid)?;
        let issued = ca.issue(&name, Validity::default()).map_err(invalid)?;
        let path = |name: &str| dir.join(name);
        fs::create_dir(&dir).map_err(AdminError::file("create", &dir))?;
        for (name, pem) in [
            ("ca.pem", ca.cert_pem()),
            ("cert.pem", &issued.cert_pem),
            ("key.pem", &issued.key_pem),
        ] {
            let written = whole_file::replace(&path(name), pem.as_bytes(), 0o600, |_, _| Ok(()));
            written.map_err(AdminError::file("write", path(name)))?;
        }
        let log = path("log");
        let stderr = File::create(&log).map_err(AdminError::file("create", &log))?;

        let program = std::env::current_exe().map_err(|error| {
            AdminError::Refused(format!(
                "cannot find the path of this program to start nodes ({error}): start it with its full path"
            ))
        })?;
        let mut command = Command::new(&program);
        command.args(["node", "start", "--json", "--listen", "127.0.0.1:0"]);
        command.arg("--data-dir").arg(path("data"));
        command.arg("--ca").arg(path("ca.pem"));
        command.arg("--certificate").arg(path("cert.pem")).arg("--key").arg(path("key.pem"));
        for seed in seeds {
            command.args(["--seed", seed]);
        }
        if std::env::var("DYN_LOG").unwrap_or_default().is_empty() {
            command.env("DYN_LOG", "warn");
        }
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .spawn()
            .map_err(AdminError::file("run", program))?;
        let (sender, events) = mpsc::unbounded_channel();
        if let Some(stdout) = child.stdout.take() {
            // Reads to the end, so that the node never finds its stdout closed.
            thread::spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    let _ = sender.send(serde_json::from_str(&line).unwrap_or(Value::Null));
                }
            });
        }
        Ok(NodeProcess { id, address: String::new(), child, events, log })
    }

    /// Waits for an event of the node. Returns the address on which the node listens.
    async fn wait_for(&mut self, event: &str) -> Result<String, AdminError> {
        let waited = timeout(START_MAX, async {
            while let Some(received) = self.events.recv().await {
                if received["event"] == event {
                    return received["listen"].as_str().map(str::to_owned);
                }
            }
            None
        });
        match waited.await {
            Ok(Some(listen)) => Ok(listen),
            Ok(None) | Err(_) => Err(self.failed()),
        }
    }

    /// The error for a node that does not run, with the last line of its log, which is deleted.
    fn failed(&mut self) -> AdminError {
        let mut reasons = Vec::new();
        if let Ok(Some(status)) = self.child.try_wait() {
            reasons.push(status.to_string());
        }
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        reasons.extend(log.lines().rev().find(|line| !line.trim().is_empty()).map(str::to_owned));
        if reasons.is_empty() {
            reasons.push("its log is empty".to_owned());
        }
        AdminError::Refused(format!(
            "node {} of the temporary cluster does not run ({}): free memory and disk space, or choose another folder with --dir",
            self.id,
            reasons.join("; ")
        ))
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // These fail only if the process has ended already. Its data is not needed, so no orderly
        // shutdown is necessary.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn invalid(error: impl ToString) -> AdminError {
    AdminError::Invalid(error.to_string())
}
