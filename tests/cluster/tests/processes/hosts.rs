//! Hosts with several nodes, from `dyn cluster init` on. Each has a loopback address of its own.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dynkv_tests::process::{CommandOutput, Process, command, run};
use dynkv_tests::wait::WAIT_MAX;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::DYN;

/// Below the ports that the system hands out.
const PORT: u16 = 17400;

const KEYS: usize = 8;

/// The files of the cluster `shop`, whose hosts are db1, db2 and so on.
pub(crate) struct Shop {
    pub(crate) dir: TempDir,
    /// The addresses of the hosts without their last byte.
    network: String,
}

impl Shop {
    pub(crate) fn new() -> Shop {
        let dir = tempfile::tempdir().unwrap();
        let network = format!("127.{}.{}", rand::random_range(1..255), rand::random::<u8>());
        Shop { dir, network }
    }

    pub(crate) fn run(&self, words: &str) -> CommandOutput {
        let mut command = command(DYN, self.dir.path());
        command.current_dir(&self.dir).env("DYN_CLUSTER", "shop/ops.toml");
        run(command.args(words.split_whitespace().filter(|word| *word != "\\")))
    }

    pub(crate) fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.run(words).ok()).unwrap()
    }

    pub(crate) fn init(&self, hosts: &[u8], options: &str) -> CommandOutput {
        let host = |number| format!("db{number}={}.{number},zone=z{number} ", self.network);
        let hosts: String = hosts.iter().map(host).collect();
        self.run(&format!("cluster init shop {hosts} --port {PORT} {options}"))
    }

    pub(crate) fn address(&self, number: u8) -> String {
        format!("{}.{number}:{PORT}", self.network)
    }

    pub(crate) fn start(&self, number: u8, options: &str) -> Process {
        self.start_at(number, &self.address(number), options)
    }

    pub(crate) fn start_at(&self, number: u8, address: &str, options: &str) -> Process {
        let mut start = command(DYN, self.dir.path());
        start.current_dir(&self.dir).env("DYN_CONFIG", format!("shop/db{number}/node.toml"));
        start.env("DYN_DATA_DIR", format!("data{number}"));
        start.args(["node", "start", "--listen", address, "--http", address]);
        Process::start(start.args(options.split_whitespace()))
    }

    /// Runs the last command that `printed` proposes, with few partitions. Then writes some keys.
    pub(crate) fn create(&self, printed: &str) {
        let create = printed.rsplit_once("dyn ").unwrap().1.replace("--partitions 256", "");
        self.run(&format!("{create} --partitions 64")).ok();
        assert!(self.run(&format!("{create} --json")).ok().contains(r#""partitions":64"#));
        for key in 0..KEYS {
            self.run(&format!("put {key} {key} --blind -w 3 --pw 3")).ok();
        }
    }

    pub(crate) fn check_keys(&self) {
        for key in 0..KEYS {
            assert_eq!(self.run(&format!("get {key}")).ok().trim(), key.to_string());
        }
    }

    /// Plans the changes, and runs the printed command. `HOST` in it stands for `removed`.
    fn change(&self, changes: &str, removed: &str) -> String {
        let plan = self.run(&format!("cluster plan {changes}")).ok();
        assert!(plan.contains("hosts 3,") && !plan.contains("on one host"), "{plan}");
        self.run(&plan.rsplit_once("dyn ").unwrap().1.replace("HOST", removed)).ok()
    }

    /// Whether `/readyz` of a host succeeds.
    fn is_ready(&self, number: u8) -> bool {
        self.probe(number, "readyz", &[])
    }

    /// Whether `/removable` of a host succeeds.
    fn is_removable(&self, number: u8) -> bool {
        let token = self.run("cert token probe --ca shop/ca --role reader").ok();
        self.probe(number, "removable", &["--oauth2-bearer", token.trim()])
    }

    fn probe(&self, number: u8, path: &str, options: &[&str]) -> bool {
        let url = format!("https://{}.{number}:{PORT}/{path}", self.network);
        let mut curl = Command::new("curl");
        curl.current_dir(&self.dir).args(["-fs", "--noproxy", "*", "--cacert", "shop/ca/ca.pem"]);
        run(curl.args(options).arg(url)).code == Some(0)
    }
}

pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let give_up = Instant::now() + WAIT_MAX;
    while !holds() {
        assert!(Instant::now() < give_up, "waited in vain: {what}");
        sleep(Duration::from_millis(200));
    }
}

pub(crate) fn wait_for(process: &mut Process, text: &str, times: usize) {
    (0..times).for_each(|_| drop(process.wait_for(text)));
}

#[test]
fn init_fits_nodes_and_partitions_to_the_cores() {
    let shop = Shop::new();
    let read = |path: &str| fs::read_to_string(shop.dir.path().join("shop").join(path)).unwrap();
    let nodes = || read("a/a.pem").matches("BEGIN CERTIFICATE").count();
    let init = "cluster init shop a=127.0.0.1 b=127.0.0.2 c=127.0.0.3,cores=32";
    let steps = shop.run(&format!("{init} --cores 16")).ok();
    for text in ["7400 to 7415 (UDP)", "--partitions 2048", "a=127.0.0.1:7400,cores=16"] {
        assert!(steps.contains(text), "{steps}");
    }
    assert_eq!(shop.run(init).ok(), steps);
    assert_eq!(nodes(), 8);
    shop.run(&format!("{init} --cores 4")).fails(3, "8 nodes already");
    shop.run("cluster init shop a-2=127.0.0.4").fails(2, "both have a node a-2");
    shop.run("cluster init shop d=127.0.0.4,cores=0").fails(2, "nproc");
    let create = "cluster create --member c=127.0.0.3:1,cores=64 --partitions 64";
    shop.run(create).fails(2, "--partitions 2048");

    let renew = "cert node a --ca shop/ca --out shop/a --force";
    shop.run(renew).ok();
    assert_eq!(nodes(), 8);
    assert!(shop.run(&format!("{renew} --cores 14")).stderr.contains("no longer have a-8"));
    shop.run("node start --config shop/a/node.toml").fails(2, "16 cores are for 8 nodes");
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn founding_on_too_few_hosts_is_noted() {
    let shop = Shop::new();
    let steps = shop.init(&[1, 2], "--cores 4").ok();
    let mut hosts = [1, 2].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 2));
    let created = shop.run(&steps.rsplit_once("dyn ").unwrap().1.replace(" 256 ", " 64 "));
    assert!(created.stderr.contains("3 replicas on 2 hosts share a disk"), "{}", created.stderr);
    created.ok();
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn large_host_that_is_restored_by_mistake_stops_only_itself() {
    let shop = Shop::new();
    let large = format!("db3={}.3,zone=z3,cores=4", shop.network);
    let small = [1, 2].map(|n| format!("db{n}={}.{n},zone=z{n}", shop.network)).join(" ");
    let steps = shop.run(&format!("cluster init shop {small} {large} --port {PORT}")).ok();
    let mut hosts = [1, 2, 3].map(|number| shop.start(number, ""));
    hosts.iter_mut().zip([1, 1, 2]).for_each(|(host, nodes)| wait_for(host, "listens", nodes));
    shop.create(&steps);
    shop.run("snapshot backup all --to backups").ok();
    hosts[2].kill();
    fs::remove_dir_all(shop.dir.path().join("data3")).unwrap();
    shop.run("snapshot restore backups/all --node db3 --data-dir data3 --whole-cluster").ok();
    hosts[2] = shop.start(3, "--json");
    (0..2).for_each(|_| _ = hosts[2].wait_for("refusing"));
    crate::successors::until_one_problem(&shop, &["host db3: was restored without the other"]);
    shop.run("put after mistake").ok();
    shop.check_keys();
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn new_disk_is_admitted_while_a_large_host_is_down() {
    let shop = Shop::new();
    let large = format!("db4={}.4,cores=4", shop.network);
    let small = [1, 2, 3].map(|n| format!("db{n}={}.{n}", shop.network)).join(" ");
    let steps = shop.run(&format!("cluster init shop {small} {large} --port {PORT}")).ok();
    let mut hosts = [1, 2, 3, 4].map(|number| shop.start(number, ""));
    hosts.iter_mut().zip([1, 1, 1, 2]).for_each(|(host, nodes)| wait_for(host, "listens", nodes));
    shop.create(&steps);
    hosts[3].kill();
    hosts[0].kill();
    fs::remove_dir_all(shop.dir.path().join("data1")).unwrap();
    // Two of the four other nodes answer, and two of the three other hosts.
    shop.start(1, "").wait_for("node db1 serves at");
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn host_is_shown_replaced_and_leaves_as_one() {
    let shop = Shop::new();
    let steps = shop.init(&[1, 2, 3], "--cores 4").ok();
    let mut hosts = [1, 2, 3].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 2));
    shop.create(&steps);
    assert!(shop.run("node removable db1 --wait").ok().contains("db1 with its 2 nodes"));
    shop.run("node removable db1 db2").fails(3, "too few replicas elsewhere");
    shop.run("cluster plan --leave db1").fails(3, "add a host first");

    let asked = |words| shop.json(words).as_object().unwrap().len();
    assert_eq!([asked("metrics db1 --json"), asked("metrics --host db1 --json")], [1, 2]);
    assert!(shop.run("repair start --host db2").ok().contains("at db2, db2-2:"));

    shop.run("snapshot create s --node db2").ok();
    let files = "data2/db2/snapshots/s.db2.snapshot data2/db2-2/snapshots/s.db2-2.snapshot";
    shop.run(&format!("snapshot restore {files} --data-dir restored")).ok();
    assert!(shop.dir.path().join("restored/db2-2/node.json").exists());
    shop.run("snapshot backup all --to backups").ok();
    shop.run("snapshot restore backups/all --node db3 --data-dir new --whole-cluster").ok();
    let restored = fs::read_dir(shop.dir.path().join("new")).unwrap().count();
    assert!(restored == 2 && shop.dir.path().join("new/db3-2/node.json").exists());

    hosts[2].kill();
    let status = shop.run("status").ok();
    let line = |host| status.lines().find(|line| line.starts_with(host)).unwrap();
    assert!(line("db1").contains(":17400-17401  serving"), "{status}");
    assert_eq!(line("db3").matches("is down").count(), 1, "{status}");
    let diag = String::from_utf8(shop.run("diag").stdout).unwrap();
    assert!(diag.contains("host db3: is down") && !diag.contains("db3-2: is down"), "{diag}");
    assert!(!diag.contains("keeps nothing"), "{diag}");
    assert!(shop.run("status --nodes").ok().contains("\ndb3-2 "));
    shop.run("node start --config shop/db2/node.toml --data-dir data3").fails(3, "to db3, db3-2");
    shop.run("node removable db1").fails(3, "db3-2: its state is unknown");
    shop.check_keys();

    // The new host is larger, and waits for the plan.
    shop.init(&[4], "--cores 6").ok();
    let configuration = shop.dir.path().join("shop/db4/node.toml");
    let text = fs::read_to_string(&configuration).unwrap();
    fs::write(&configuration, text.replace("join = true", "")).unwrap();
    let _db4 = shop.start(4, "");
    until("db4 is known", || {
        let plan = shop.run("cluster plan --replace db3=db4").ok();
        plan.contains("db4-3 joins (weight 1, zone z3, host db4)")
    });
    assert!(shop.change("--replace db3=db4", "db3").contains("db3, db3-2 are removed"));
    let revoked = shop.run("cert revoke --node db3").ok();
    assert!(revoked.lines().count() == 2 && revoked.contains("db3-2"), "{revoked}");
    let db4 = json!({"host": "db4", "nodes": ["db4", "db4-2", "db4-3"]});
    assert_eq!(shop.json("status --json")["hosts"][2], db4);

    shop.init(&[5], "").ok();
    let mut db5 = shop.start(5, "");
    db5.wait_for("serves");
    assert!(shop.change("--leave db1", "").contains("db1, db1-2 hand over"));
    assert_eq!(hosts[0].wait_for_exit().0.code(), Some(0));
    shop.check_keys();
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn host_grows_and_shrinks_while_it_serves() {
    if Command::new("curl").arg("--version").output().is_err() {
        return dynkv_tests::skip("curl is not installed");
    }
    let shop = Shop::new();
    let steps = shop.init(&[1, 2, 3], "").ok();
    let mut hosts = [1, 2, 3].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "answers HTTP", 1));
    shop.create(&steps);
    until("db1 is ready", || shop.is_ready(1));

    // A new node that cannot start takes nothing with it.
    let taken = UdpSocket::bind(format!("{}.1:{}", shop.network, PORT + 2)).unwrap();
    shop.init(&[1], "--cores 6").ok();
    hosts[0].wait_for("node db1-2 serves");
    assert!(shop.is_ready(1));
    drop(taken);
    hosts[0].signal("HUP");
    hosts[0].wait_for("node db1-3 serves");
    let status = shop.json("status --json");
    assert_eq!(status["hosts"][0], json!({"host": "db1", "nodes": ["db1", "db1-2", "db1-3"]}));
    assert_eq!(status["nodes"][0]["boot"], 1, "{status}");

    shop.run("cluster plan --leave db3").fails(3, "add a host first");
    shop.run("cluster plan --leave db3 --only-nodes").ok();

    // The gateway has started with the node that leaves here.
    assert!(!shop.change("--only-nodes --leave db1", "").contains("db1-2"));
    hosts[0].wait_for("node db1 has stopped");
    assert!(shop.is_ready(1));

    hosts[0].terminate();
    assert_eq!(hosts[0].wait_for_exit().0.code(), Some(0));
    hosts[0] = shop.start(1, "");
    until("db1 is ready again", || shop.is_ready(1));
    assert!(!shop.dir.path().join("data1/db1").exists());
    shop.check_keys();
    hosts[0].terminate();
    assert_eq!(hosts[0].wait_for_exit().0.code(), Some(0));
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn host_stays_while_its_removed_node_has_stranded_writes() {
    if Command::new("curl").arg("--version").output().is_err() {
        return dynkv_tests::skip("curl is not installed");
    }
    let shop = Shop::new();
    let steps = shop.init(&[2, 3, 4], &format!("db1={}.1,zone=z1,cores=4", shop.network)).ok();
    let mut hosts = [1, 2, 3, 4].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 1));
    hosts[0].wait_for("listens");
    shop.create(&steps);
    hosts[0].kill();
    until("db1-2 is removed", || {
        let plan = shop.run("cluster plan --only-nodes --remove db1-2").stdout;
        let plan = String::from_utf8(plan).unwrap();
        let apply = plan.rsplit_once("dyn ").map(|(_, it)| it.replace("NODE", "db1-2"));
        apply.is_some_and(|apply| shop.run(&apply).code == Some(0))
    });
    hosts[0] = shop.start(1, "");
    until("the stranded writes are the only reason", || {
        let reasons = String::from_utf8(shop.run("node removable db1 --json").stdout).unwrap();
        let reasons = serde_json::from_str::<Value>(&reasons).unwrap()["reasons"].clone();
        reasons[1].is_null() && reasons[0].to_string().contains("stranded on db1-2")
    });
    assert!(!shop.is_removable(1));
    shop.run("cluster accept-loss db1-2").ok();
    shop.run("node removable db1 --wait").ok();
    until("the probe agrees", || shop.is_removable(1));
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn host_restarts_while_another_is_down() {
    let shop = Shop::new();
    // Two nodes on db1 must count as one host.
    let steps = shop.init(&[2, 3, 4], &format!("db1={}.1,zone=z1,cores=4", shop.network)).ok();
    let mut hosts = [1, 2, 3, 4].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 1));
    hosts[0].wait_for("listens");
    shop.create(&steps);
    shop.run("node removable db2 --wait").ok();
    hosts[3].kill();
    let write = || (0..KEYS).for_each(|key| drop(shop.run(&format!("put b/{key} v --blind")).ok()));
    write();
    shop.run("node removable db2").fails(3, "db4: its state is unknown");
    shop.run("node removable db2 db3 --for-restart").fails(3, "needs 2 for r or w");
    let answer = shop.run("node removable db2 --for-restart --wait");
    assert!(answer.stderr.contains("may be stale"), "{answer:?}");
    assert_eq!(answer.ok(), "db2 may be restarted now\n");

    hosts[1].kill();
    write();
    shop.check_keys();
    shop.run("node removable db3 --for-restart").fails(3, "db2: it does not answer");
    hosts[1] = shop.start(2, "");
    shop.run("node removable db3 --for-restart --wait").ok();
    shop.run("bucket set strict pw=2").ok();
    until("the strict bucket is the reason", || {
        let answer = shop.run("node removable db3 --for-restart");
        answer.code == Some(3) && answer.stderr.contains("'strict' needs 2 for pr or pw")
    });
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn diag_mends_a_ring_that_misses_the_hosts() {
    let shop = Shop::new();
    shop.init(&[1, 2], "--cores 4").ok();
    let mut hosts = [1, 2].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 2));
    let members = [("db1", 1, PORT), ("db1-2", 1, PORT + 1), ("db2", 2, PORT)];
    let members =
        members.map(|(id, at, port)| format!(" --member {id}={}.{at}:{port}", shop.network));
    shop.create(&format!("dyn cluster create{}", members.concat()));
    let advised = || -> Vec<String> {
        let diag: Value = serde_json::from_slice(&shop.run("diag --json").stdout).unwrap();
        let problems =
            diag["problems"].as_array().unwrap().iter().filter(|it| it["code"] == "host");
        problems
            .map(|it| it["problem"].as_str().unwrap().split('`').nth(1).unwrap().into())
            .collect()
    };
    until("db2-2 is known", || shop.run("cluster plan --join db2-2").ok().contains("host db2"));
    until("both hosts warn", || advised().len() == 2);
    for command in advised() {
        let plan = shop.run(command.trim_start_matches("dyn ")).ok();
        shop.run(plan.rsplit_once("dyn ").unwrap().1).ok();
    }
    until("no host warns", || advised().is_empty());
    assert_eq!(shop.json("status --json")["hosts"].as_array().unwrap().len(), 2);
    shop.check_keys();
}
