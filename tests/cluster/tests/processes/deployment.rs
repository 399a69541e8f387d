//! What packages and containers rely on. `ops/package` has the checks of whole deployments.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use dynkv_client::net::certs::hosts_of;
use dynkv_tests::process::{CommandOutput, Process, command, run};

use crate::DYN;
use crate::fleet::Fleet;
use crate::namespaces::{Isolation, ip, run_isolated};

fn init(folder: &Path, words: &str) -> CommandOutput {
    run(command(DYN, folder).current_dir(folder).args(["cluster", "init"]).args(words.split(' ')))
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn init_writes_hosts_once_and_adds_later_ones() {
    let dir = tempfile::tempdir().unwrap();
    let read = |path: &str| fs::read_to_string(dir.path().join("shop").join(path)).unwrap();
    let first = "shop DB1.test,zone=a 10.0.0.2,weight=2 six=::1 --alias all.test --redis-port 6379";
    let steps = init(dir.path(), first).ok();
    for member in ["db1=db1.test:7400,zone=a", "n2=10.0.0.2:7400,weight=2", "'six=[::1]:7400'"] {
        assert!(steps.contains(&format!("--member {member}")), "{steps}");
    }
    assert_eq!(hosts_of(&read("db1/db1.pem")).unwrap(), ["db1.test", "all.test"]);
    assert!(read("six/node.toml").contains("\nlisten = \"[::]:7400\"\n"));
    assert!(read("db1/node.toml").contains("\nredis = \"0.0.0.0:6379\"\n"));
    assert!(steps.contains("7480, 6379 (TCP)"), "{steps}");
    for secret in ["ca/ca.key", "db1/db1.key", "ops.toml"] {
        assert_eq!(mode(&dir.path().join("shop").join(secret)), 0o600, "{secret}");
    }

    let files = || ["ca/ca.key", "db1/db1.key", "db1/node.toml", "ops.toml"].map(read);
    let before = files();
    assert_eq!(init(dir.path(), first).ok(), steps);
    init(dir.path(), "shop db4.test n2=10.0.0.9").fails(3, "unused id");
    init(dir.path(), "other db4.test --out shop").fails(3, "belongs to cluster shop");
    assert!(!dir.path().join("shop/db4").exists());
    assert!(!init(dir.path(), "shop db4.test,zone=b").ok().contains("cluster create"));
    assert_eq!(hosts_of(&read("db4/db4.pem")).unwrap(), ["db4.test", "all.test"]);
    let added = read("db4/node.toml");
    for line in ["\njoin = true\n", "\nzone = \"b\"\n", "\nseeds = [\"db1.test:7400\", "] {
        assert!(added.contains(line), "{added}");
    }
    fs::rename(dir.path().join("shop/ca"), dir.path().join("safe")).unwrap();
    init(dir.path(), "shop db5.test").fails(2, "no certificate authority");
    fs::rename(dir.path().join("safe"), dir.path().join("shop/ca")).unwrap();
    assert_eq!(files(), before);
}

#[test]
fn init_says_what_existing_hosts_do_not_get() {
    let dir = tempfile::tempdir().unwrap();
    let first = "shop db1.test,cores=4 --data-dir data";
    init(dir.path(), first).ok();
    assert!(!init(dir.path(), first).stderr.contains("warning"));
    let other = init(dir.path(), "shop db1.test,host=rack --data-dir /srv --http-port 443");
    assert!(other.stderr.contains("node.toml keeps its own data_dir, http, host"), "{other:?}");

    let second = "shop db2.test --alias All.test";
    let added = init(dir.path(), second);
    let advice = Vec::from_iter(added.stderr.lines().filter_map(|it| it.strip_prefix("  dyn ")));
    assert!(added.code == Some(0) && advice.len() == 1, "{added:?}");
    run(command(DYN, dir.path()).current_dir(dir.path()).args(advice[0].split(' '))).ok();
    let certificates = fs::read_to_string(dir.path().join("shop/db1/db1.pem")).unwrap();
    assert_eq!(hosts_of(&certificates).unwrap().join(" ").to_lowercase(), "db1.test all.test");
    assert_eq!(certificates.matches("BEGIN CERTIFICATE").count(), 2);
    assert!(!init(dir.path(), second).stderr.contains("warning"));

    let more = "cert node db1 --add-host more.test --add-host DB1.test --ca shop/ca --out shop/db1";
    run(command(DYN, dir.path()).current_dir(dir.path()).args(more.split(' ')).arg("--force")).ok();
    let certificates = fs::read_to_string(dir.path().join("shop/db1/db1.pem")).unwrap();
    let hosts = hosts_of(&certificates).unwrap().join(" ").to_lowercase();
    assert_eq!(hosts, "db1.test all.test more.test");
    let slip = more.replace("--out shop/db1", "--out shop/db");
    run(command(DYN, dir.path()).current_dir(dir.path()).args(slip.split(' '))).fails(2, "--out");
    init(dir.path(), "shop db3.test --redis-port 7480").fails(2, "HTTPS has that port");
    let with_redis = init(dir.path(), "shop db2.test db3.test --redis-port 6379").stderr;
    assert!(with_redis.contains("keeps its own redis"), "{with_redis}");
    assert!(
        with_redis.contains("db3 differs from all other hosts in --redis-port"),
        "{with_redis}"
    );
}

#[test]
fn init_gives_a_new_address_an_unused_id() {
    let dir = tempfile::tempdir().unwrap();
    let check = |hosts: &str, expected: &str| {
        let steps = init(dir.path(), &format!("shop {hosts}")).ok();
        assert!(steps.contains(expected), "{steps}");
    };
    check("10.0.0.1 10.0.0.2 10.0.0.3", "shop/n3 to 10.0.0.3");
    fs::remove_dir_all(dir.path().join("shop/n1")).unwrap();
    check("10.0.0.4 10.0.0.2 10.0.0.5", "shop/n5 to 10.0.0.5");
    // A known address keeps its id, in any position.
    check("10.0.0.4", "shop/n4 to 10.0.0.4");
    check("10.0.0.2 --cores 4", "shop/n2 to 10.0.0.2 (2 nodes)");
    init(dir.path(), "shop 10.0.0.3 --port 7500").fails(3, "another address");
}

#[test]
fn init_refuses_wrong_hosts_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for (hosts, reason) in [
        ("db1.test:7400", "--port"),
        ("0.0.0.0", "no name"),
        ("a.test,b.test", "not an option"),
        ("db.one.test db.two.test", "ID=HOST"),
        ("a=db.test b=db.test", "named twice"),
        ("ca.test", "ID=HOST"),
        ("db.test --data-dir=~/data", "full path"),
        ("..=db.test", "'.."),
    ] {
        init(dir.path(), &format!("shop {hosts}")).fails(2, reason);
    }
    for hosts in ["db1.test db2.test db3.test", "10.0.0.1 10.0.0.2", "db1 db2 db3"] {
        init(dir.path(), hosts).fails(2, "the cluster's name first");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// As in the Compose file, where the folder of each host is a volume.
#[test]
#[ignore = "`.ci/run clusters`"]
fn init_fills_volumes_and_makes_no_second_ca() {
    let test = "deployment::init_fills_volumes_and_makes_no_second_ca";
    if !run_isolated(test, Isolation::FileSystems) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join("shop").join(name);
    for host in ["n1", "n2"] {
        fs::create_dir_all(path(host)).unwrap();
        run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(path(host))).ok();
    }
    for _ in 0..2 {
        let printed = init(dir.path(), "shop n1 n2").ok();
        assert_eq!(printed, "the volume of each host has its files\n");
    }
    assert!(path("n1/n1.key").exists());
    assert!(init(dir.path(), "shop n3").ok().contains("systemctl"));

    // The volume with the CA is lost, and so is that of n2.
    fs::remove_dir_all(path("ca")).unwrap();
    fs::remove_file(path("ops.toml")).unwrap();
    run(Command::new("umount").arg(path("n2"))).ok();
    init(dir.path(), "shop n1 n2").fails(2, "no certificate authority");
    assert!(!path("ca").exists());
    run(Command::new("umount").arg(path("n1"))).ok();
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn names_with_only_ipv6_point_to_listen() {
    if !run_isolated("deployment::names_with_only_ipv6_point_to_listen", Isolation::Both) {
        return;
    }
    ip("link set lo up");
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    for (name, text) in [("hosts", "::1 db1.test\n"), ("nsswitch.conf", "hosts: files\n")] {
        fs::write(path(name), text).unwrap();
        run(Command::new("mount").arg("--bind").arg(path(name)).arg(format!("/etc/{name}"))).ok();
    }
    init(dir.path(), "shop db1.test --data-dir data").ok();
    let start = |options: &[&str]| {
        let mut start = command(DYN, dir.path());
        start.args(["node", "start"]).args(options).env("DYN_CONFIG", path("shop/db1/node.toml"));
        let mut node = Process::start(&mut start);
        node.wait_for("listens on");
        node
    };
    let create = || {
        let mut create = command(DYN, dir.path());
        create.args(["cluster", "create", "--member", "db1=db1.test:7400"]);
        run(create.env("DYN_CLUSTER", path("shop/ops.toml")))
    };
    let mut node = start(&[]);
    create().fails(6, "`listen` of each node must have [::]");
    node.kill();
    let _node = start(&["--listen", "[::]:7400"]);
    create().ok();
}

#[test]
#[cfg(target_os = "linux")]
fn node_reads_variables_and_notifies_systemd() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    init(dir.path(), "shop 127.0.0.1").ok();
    let systemd = std::os::unix::net::UnixDatagram::bind(path("notify")).unwrap();
    let seed = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = seed.local_addr().unwrap();
    let mut start = command(DYN, dir.path());
    start.args(["node", "start", "--listen", "127.0.0.1:0", "--advertise", &seed.to_string()]);
    start.env("DYN_CONFIG", path("shop/n1/node.toml")).env("NOTIFY_SOCKET", path("notify"));
    start.env("DYN_DATA_DIR", path("data")).env("DYN_SEEDS", format!("{seed},{seed}"));
    start.env("DYN_HTTP", "127.0.0.1:0").env("DYN_JSON", "1").env("DYN_WEIGHT", "");
    // The option takes precedence.
    start.env("DYN_LISTEN", "wrong");
    let mut node = Process::start(&mut start);
    node.wait_for("\"http\":\"127.0.0.1:");
    node.wait_for("\"waiting\"");
    assert!(path("data/node.json").exists());

    systemd.set_nonblocking(true).unwrap();
    let mut buffer = [0; 4096];
    for expected in ["STATUS=node n1 of cluster shop listens", "READY=1\nSTATUS="] {
        let length = systemd.recv(&mut buffer).unwrap();
        let message = String::from_utf8_lossy(&buffer[..length]);
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn join_is_merged_like_other_settings() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path(), "shop 127.0.0.1").ok();
    let seed = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = seed.local_addr().unwrap().to_string();
    let file = dir.path().join("shop/n1/node.toml");
    let start = || {
        let mut start = command(DYN, dir.path());
        start.args(["node", "start", "--json", "--listen", "127.0.0.1:0", "--seed", &seed]);
        start.args(["--http", "127.0.0.1:0", "--data-dir"]).arg(dir.path().join("data"));
        // Only a node that wants to join refuses this weight.
        start.env("DYN_CONFIG", &file).env("DYN_WEIGHT", "0");
        start
    };
    run(&mut start()).fails(2, "add --join");
    run(start().arg("--join").env("DYN_JOIN", "false")).fails(2, "weight");
    fs::write(&file, format!("join = true\n{}", fs::read_to_string(&file).unwrap())).unwrap();
    let refused = run(&mut start());
    refused.fails(2, "weight");
    assert!(!refused.stderr.contains("--join"), "{refused:?}");
    Process::start(start().env("DYN_JOIN", "false")).wait_for("\"waiting\"");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn data_and_snapshots_are_private() {
    let mut fleet = Fleet::start();
    fleet.run(&["snapshot", "create", "s"]).ok();
    let snapshot = fleet.text("data-n1/snapshots/s.n1.snapshot");
    assert_eq!(mode(snapshot.as_ref()), 0o600);
    fleet.run(&["snapshot", "restore", &snapshot, "--data-dir", &fleet.text("restored")]).ok();
    for folder in ["data-n1", "data-n1/store", "data-n1/snapshots", "restored", "restored/store"] {
        assert_eq!(mode(&fleet.path(folder)), 0o700, "{folder}");
    }
    // As earlier releases have left it.
    fleet.kill(0);
    fs::set_permissions(fleet.path("data-n1/store"), PermissionsExt::from_mode(0o755)).unwrap();
    fleet.start_node(0);
    assert_eq!(mode(&fleet.path("data-n1/store")), 0o700);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn node_with_a_wrong_address_does_not_join() {
    let mut fleet = Fleet::start();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    let node = fleet.add_node(&["--join", "--advertise", &silent]);
    let (status, errors) = fleet.process(node).wait_for_exit();
    assert_eq!(status.code(), Some(3), "{errors}");
    assert!(errors.contains(&format!("n4 cannot be reached at its address {silent}")), "{errors}");
    assert!(!fleet.run(&["cluster", "history"]).ok().contains("n4"));

    // The refusal has not used up its id.
    fleet.nodes[node] = None;
    fleet.start_node_with(node, "127.0.0.1:0", &["--join"]);
    fleet.process(node).wait_for("serving");
}
