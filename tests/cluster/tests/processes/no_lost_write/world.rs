//! Four nodes and two gateways, and the faults that they suffer.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};

use dynkv_client::{Client, ClusterFile};
use dynkv_tests::process::{Process, command};
use rand::{prelude::*, rngs::StdRng};
use serde_json::Value;

use super::{
    files,
    gateway::Gateways,
    session::{BUCKETS, Round},
};
use crate::{DYN, fleet::Fleet, survival::runtime};

const NODES: [usize; 4] = [0, 1, 2, 3];

/// With the least memory, a few megabytes make a table.
const MEMORY: [&str; 2] = ["--memory-bytes", "134217728"];

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// All processes end at once, with torn journals.
    PowerCut,
    /// A node loses recent writes, and then meets only a node that has missed them.
    LostWrites,
    /// A bit flips anywhere in a journal.
    BadJournal,
    BadTable,
}

pub(super) const FAULTS: [Fault; 4] =
    [Fault::PowerCut, Fault::LostWrites, Fault::BadJournal, Fault::BadTable];

pub(super) struct World {
    gateway_processes: Vec<Process>,
    fleet: Fleet,
    pub(super) gateways: Arc<Gateways>,
    /// Whether garbage collection was ever switched on.
    pub(super) has_collected: bool,
}

impl World {
    pub(super) fn start() -> World {
        let fleet = Fleet::stopped(NODES.len());
        let (ca, certs) = (fleet.text("ca"), fleet.text("certs"));
        fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &ca]).ok();
        let token = fleet.run(&["cert", "token", "app", "--role", "writer", "--ca", &ca]).ok();
        let gateways = Arc::new(Gateways::new(&fleet.path("ca/ca.pem"), token.trim()));
        for name in NODES.map(name) {
            fleet
                .run(&["cert", "node", &name, "--host", "localhost", "--ca", &ca, "--out", &certs])
                .ok();
        }
        let mut world =
            World { gateway_processes: Vec::new(), fleet, gateways, has_collected: false };
        world.start_nodes(&NODES);
        world.fleet.create().ok();
        world.start_gateways();
        world.settle();
        world
    }

    pub(super) fn set_buckets(&mut self, collects: bool) {
        self.has_collected |= collects;
        let grace_ms = Some(if collects { 5000 } else { 86_400_000 });
        runtime().block_on(async {
            let file = ClusterFile::load(self.fleet.cluster_file()).unwrap();
            let client = Client::connect(&file).await.unwrap();
            for bucket in BUCKETS {
                client.propose(bucket.change(true, grace_ms).to_change(), vec![]).await.unwrap();
            }
        });
        // This command waits until all nodes have the same history.
        self.fleet.run(&["bucket", "set", "ballast", "dw=2"]).ok();
    }

    pub(super) fn suffer(&mut self, fault: Fault, round: &Round, random: &mut StdRng) {
        let write = || {
            let wanted = round.acknowledged() + 30;
            wait("writes succeed", || round.acknowledged() >= wanted);
        };
        let mut nodes = NODES;
        nodes.shuffle(random);
        let [victim, behind, third, fourth] = nodes;
        let (store, disks) = (self.store(victim), self.disks());
        write();
        match fault {
            Fault::PowerCut => {
                self.kill(&nodes);
                nodes.iter().for_each(|node| files::tear(&self.store(*node), random));
                self.start_nodes(&nodes);
                self.start_gateways();
                assert_eq!(self.disks(), disks, "a power cut loses no disk");
            }
            Fault::LostWrites => {
                self.kill(&[behind]);
                write();
                self.kill(&[victim, third, fourth]);
                files::flip_frame(&store, random);
                self.start_nodes(&[behind, victim]);
                self.start_gateways();
                for _ in 0..3 {
                    sleep(Duration::from_millis(300));
                    runtime().block_on(round.read_strict());
                }
                self.start_nodes(&[third, fourth]);
            }
            Fault::BadJournal => {
                self.kill(&[victim]);
                files::flip_journal(&store, random);
                write();
                self.start_nodes(&[victim]);
            }
            Fault::BadTable => {
                self.write_ballast(random);
                wait("there is a table", || !files::tables(&store).is_empty());
                write();
                self.kill(&[victim]);
                files::flip_tables(&store, random);
                self.start_nodes(&[victim]);
                self.fleet.process(victim).wait_for("serving");
                // The damage must not stay hidden until another disk is lost.
                self.fleet.run(&["verify", &name(victim)]);
                self.kill(&[victim]);
                self.start_nodes(&[victim]);
            }
        }
        write();
        wait("all data is in place", || self.is_placed());
    }

    /// Waits until another disk may be lost.
    pub(super) fn settle(&mut self) {
        wait("no hints wait", || {
            let hints = self.json(&["hints", "list", "--json"]);
            hints["complete"] == true && hints["hints"] == 0 && self.is_placed()
        });
        // A long run would fill the disk with former stores.
        for node in NODES {
            for entry in fs::read_dir(self.store(node).parent().unwrap()).unwrap().flatten() {
                if entry.file_name().to_string_lossy().starts_with("store.") {
                    println!("  {} has kept {}", name(node), entry.file_name().display());
                    fs::remove_dir_all(entry.path()).unwrap();
                }
            }
        }
    }

    fn is_placed(&mut self) -> bool {
        let status = self.json(&["status", "--json"]);
        for node in NODES {
            if status["nodes"][node]["serving"] != true {
                return false;
            }
            // A node that restarts by itself takes another port.
            self.fleet.addresses[node] = status["nodes"][node]["address"].as_str().map(Into::into);
        }
        let transfers = self.json(&["transfers", "--json"]);
        NODES.iter().all(|node| transfers["nodes"][node]["misplaced"] == false)
    }

    /// Ends all nodes, and keeps their folder.
    pub(super) fn keep(&mut self) -> &Path {
        self.fleet.dir.disable_cleanup(true);
        println!("{:?}", self.fleet.run(&["diag"]));
        self.kill(&NODES);
        self.fleet.dir.path()
    }

    fn write_ballast(&self, random: &mut StdRng) {
        fs::create_dir_all(self.fleet.path("ballast")).unwrap();
        let mut value = vec![0; 100_000];
        random.fill(&mut value[..]);
        for key in 0..90 {
            fs::write(self.fleet.path(&format!("ballast/{key}")), &value).unwrap();
        }
        self.fleet.run(&["import", &self.fleet.text("ballast"), "--bucket", "ballast"]).ok();
    }

    fn start_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.fleet.start_node_with(*node, "127.0.0.1:0", &MEMORY);
        }
        self.fleet.write_cluster_file();
    }

    fn kill(&mut self, nodes: &[usize]) {
        for node in nodes {
            let Some(mut process) = self.fleet.nodes[*node].take() else { continue };
            process.kill();
            self.fleet.addresses[*node] = None;
            let log = self.fleet.path(&format!("{}.log", name(*node)));
            let mut log = File::options().create(true).append(true).open(log).unwrap();
            writeln!(log, "{}killed", process.wait_for_exit().1).unwrap();
        }
    }

    /// Kills the gateways, and starts two that know the present addresses.
    fn start_gateways(&mut self) {
        *self.gateways.addresses.lock().unwrap() = [None; 2];
        let mut start = command(DYN, self.fleet.dir.path());
        start.current_dir(&self.fleet.dir).env("DYN_CLUSTER", self.fleet.cluster_file());
        start.args(["gateway", "--json", "--http", "127.0.0.1:0"]);
        start.args(["--http-certificate", "certs/n1.pem", "--http-key", "certs/n1.key"]);
        self.gateway_processes = (0..2).map(|_| Process::start(&mut start)).collect();
        for (number, process) in self.gateway_processes.iter_mut().enumerate() {
            let event: Value = serde_json::from_str(&process.wait_for("listening")).unwrap();
            let address = event["http"].as_str().unwrap().parse().ok();
            self.gateways.addresses.lock().unwrap()[number] = address;
        }
    }

    fn store(&self, node: usize) -> PathBuf {
        self.fleet.path(&format!("data-{}/store", name(node)))
    }

    fn disks(&self) -> [u64; 4] {
        NODES.map(|node| {
            let identity = fs::read(self.store(node).with_file_name("node.json")).unwrap();
            serde_json::from_slice::<Value>(&identity).unwrap()["disk"].as_u64().unwrap()
        })
    }

    /// `null` if the command prints nothing.
    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_slice(&self.fleet.run(args).stdout).unwrap_or_default()
    }
}

fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Waits longer than other tests, and asks less often: a disk may be refilled meanwhile.
fn wait(what: &str, mut is_done: impl FnMut() -> bool) {
    let give_up = Instant::now() + Duration::from_secs(120);
    while !is_done() {
        assert!(Instant::now() < give_up, "waited in vain: {what}");
        sleep(Duration::from_millis(250));
    }
}
