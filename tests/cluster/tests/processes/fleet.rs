//! A cluster of processes, created with the same commands that an operator uses.

use std::path::{Path, PathBuf};

use dynkv_tests::process::{CommandOutput, Process, command, run};
use serde_json::Value;
use tempfile::TempDir;

use crate::{DYN, memory::MemoryGroup, namespaces::Namespace};

/// Any free port on the loopback interface.
const LOOPBACK: &str = "127.0.0.1:0";

/// Node processes with their certificates and directories; three at first.
pub(crate) struct Fleet {
    pub(crate) nodes: Vec<Option<Process>>,
    /// The latest address of each node.
    pub(crate) addresses: Vec<Option<String>>,
    /// The network namespace of each node, if the nodes have their own.
    namespaces: Vec<Namespace>,
    /// The control group of each node, if its memory is limited.
    groups: Vec<MemoryGroup>,
    /// The nodes that start with the memory engine.
    pub(crate) in_memory: Vec<&'static str>,
    // Dropped after the nodes, which have open files in it.
    pub(crate) dir: TempDir,
}

impl Fleet {
    /// Starts three nodes that wait for the founding.
    pub(crate) fn waiting() -> Fleet {
        Fleet::waiting_in(Vec::new(), Vec::new())
    }

    /// So many nodes that do not run, and an empty folder for their files.
    pub(crate) fn stopped(nodes: usize) -> Fleet {
        Fleet {
            nodes: (0..nodes).map(|_| None).collect(),
            addresses: vec![None; nodes],
            namespaces: Vec::new(),
            groups: Vec::new(),
            in_memory: Vec::new(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn waiting_in(namespaces: Vec<Namespace>, groups: Vec<MemoryGroup>) -> Fleet {
        let mut fleet = Fleet { namespaces, groups, ..Fleet::stopped(3) };
        fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &fleet.text("ca")]).ok();
        for node in ["n1", "n2", "n3", "n4", "n5"] {
            fleet
                .run(&[
                    "cert",
                    "node",
                    node,
                    "--ca",
                    &fleet.text("ca"),
                    "--out",
                    &fleet.text("certs"),
                ])
                .ok();
        }
        for node in 0..3 {
            fleet.start_node(node);
        }
        fleet
    }

    /// Starts a cluster of three nodes.
    pub(crate) fn start() -> Fleet {
        Fleet::start_in(Vec::new())
    }

    /// Starts a cluster whose nodes run in these namespaces.
    pub(crate) fn start_in(namespaces: Vec<Namespace>) -> Fleet {
        Fleet::waiting_in(namespaces, Vec::new()).found()
    }

    /// Starts a cluster whose nodes run in these control groups.
    pub(crate) fn start_in_groups(groups: Vec<MemoryGroup>) -> Fleet {
        Fleet::waiting_in(Vec::new(), groups).found()
    }

    fn found(self) -> Fleet {
        self.write_cluster_file();
        let created = self.create();
        assert_eq!(created.code, Some(0), "{created:?}");
        self
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).to_str().expect("a temporary path is text").to_owned()
    }

    /// Runs `dyn` with the administrator's cluster file.
    pub(crate) fn run(&self, args: &[&str]) -> CommandOutput {
        run(command(DYN, self.dir.path()).env("DYN_CLUSTER", self.cluster_file()).args(args))
    }

    pub(crate) fn cluster_file(&self) -> PathBuf {
        self.path("admin.toml")
    }

    /// Writes the administrator's cluster file with the current addresses as seeds.
    pub(crate) fn write_cluster_file(&self) {
        let (ca, out) = (self.text("ca"), self.text("admin.toml"));
        let mut args =
            vec!["cert", "client", "ops", "--role", "admin", "--force", "--ca", &ca, "--out", &out];
        for address in self.addresses.iter().flatten() {
            args.extend(["--seed", address]);
        }
        self.run(&args).ok();
    }

    pub(crate) fn create(&self) -> CommandOutput {
        let member = |(node, address): (usize, &Option<String>)| {
            format!("n{}={}", node + 1, address.as_ref().expect("all nodes were started"))
        };
        let members: Vec<String> = self.addresses.iter().enumerate().map(member).collect();
        let mut args = vec!["cluster", "create", "--partitions", "16"];
        for member in &members {
            args.extend(["--member", member]);
        }
        self.run(&args)
    }

    /// The command that starts a node with the directory `data`. The running nodes are its seeds.
    pub(crate) fn node_command(
        &self,
        node: &str,
        data: &Path,
        listen: &str,
    ) -> std::process::Command {
        let mut start = command(DYN, self.dir.path());
        start.args(["node", "start", "--json", "--listen", listen, "--cache-bytes", "1000000"]);
        if self.in_memory.contains(&node) {
            start.args(["--engine", "memory"]);
        } else {
            start.arg("--data-dir").arg(data);
        }
        start.arg("--ca").arg(self.path("certs/ca.pem"));
        start.arg("--certificate").arg(self.path(&format!("certs/{node}.pem")));
        start.arg("--key").arg(self.path(&format!("certs/{node}.key")));
        for (index, address) in self.addresses.iter().enumerate() {
            if let Some(address) = address
                && self.nodes[index].is_some()
            {
                start.args(["--seed", address]);
            }
        }
        start
    }

    /// Starts a node with its data, at any free port.
    pub(crate) fn start_node(&mut self, node: usize) {
        self.start_node_with(node, LOOPBACK, &[]);
    }

    /// Kills a node, and starts it again at the same port.
    pub(crate) fn restart(&mut self, node: usize) {
        self.kill(node);
        let address = self.address(node).to_owned();
        self.start_node_with(node, &address, &[]);
    }

    /// Starts another node with additional arguments. Returns its index.
    pub(crate) fn add_node(&mut self, more: &[&str]) -> usize {
        self.nodes.push(None);
        self.addresses.push(None);
        self.start_node_with(self.nodes.len() - 1, LOOPBACK, more);
        self.nodes.len() - 1
    }

    pub(crate) fn start_node_with(&mut self, node: usize, listen: &str, more: &[&str]) {
        let name = format!("n{}", node + 1);
        let data = self.path(&format!("data-{name}"));
        let mut command = match self.namespaces.get(node) {
            Some(namespace) => {
                namespace.enter(&self.node_command(&name, &data, &namespace.listen()))
            }
            None => self.node_command(&name, &data, listen),
        };
        command.args(more);
        if let Some(group) = self.groups.get(node) {
            command = group.enter(&command);
        }
        let mut process = Process::start(&mut command);
        let listening: Value = serde_json::from_str(&process.wait_for("listening")).unwrap();
        self.addresses[node] = listening["address"].as_str().map(str::to_owned);
        self.nodes[node] = Some(process);
    }

    pub(crate) fn address(&self, node: usize) -> &str {
        self.addresses[node].as_deref().expect("the node was started")
    }

    pub(crate) fn namespace(&self, node: usize) -> &Namespace {
        &self.namespaces[node]
    }

    pub(crate) fn process(&mut self, node: usize) -> &mut Process {
        self.nodes[node].as_mut().expect("the node runs")
    }

    /// Kills a node.
    pub(crate) fn kill(&mut self, node: usize) {
        self.process(node).kill();
        self.nodes[node] = None;
    }
}
