//! A cluster is founded at most once, whatever operators type.

use dynkv_tests::{
    process::{Process, command, run},
    wait::{POLL_INTERVAL, WAIT_MAX},
};

use crate::{DYN, fleet::Fleet};

/// Two operators create the cluster at the same time, with different settings.
#[test]
#[ignore = "`.ci/run clusters`"]
fn one_of_two_concurrent_commands_succeeds() {
    for round in 0..4 {
        let mut fleet = Fleet::waiting();
        fleet.write_cluster_file();
        let members = [0, 1, 2].map(|node| format!("n{}={}", node + 1, fleet.address(node)));
        let start = |partitions: &str, order: [usize; 3]| {
            let mut create = command(DYN, fleet.dir.path());
            create.env("DYN_CLUSTER", fleet.cluster_file());
            create.args(["cluster", "create", "--partitions", partitions]);
            create.args(order.iter().flat_map(|&node| ["--member", &members[node]]));
            Process::start(&mut create)
        };
        let mut commands = [start("64", [0, 1, 2]), start("128", [2, 1, 0])];
        let ended = commands.each_mut().map(Process::wait_for_exit);
        let codes = ended.each_ref().map(|(status, _)| status.code());
        assert!(
            matches!(codes, [Some(0), Some(3)] | [Some(3), Some(0)]),
            "round {round}: {ended:?}"
        );
        let refusal = ended.iter().find(|(status, _)| !status.success()).map(|(_, text)| text);
        assert!(refusal.is_some_and(|text| text.contains("belongs to cluster fleet already")));
        (0..3).for_each(|node| drop(fleet.process(node).wait_for("serving")));
        for key in ["a", "b", "c"] {
            fleet.run(&["put", key, "v", "-w", "3"]).ok();
        }
    }
}

/// n3 has lost its disk, and the others are down. Its operator reads that it waits for a cluster.
#[test]
#[ignore = "`.ci/run clusters`"]
fn empty_disk_does_not_take_over_the_cluster() {
    let mut fleet = Fleet::start();
    for key in ["a", "b", "c"] {
        fleet.run(&["put", key, "v", "-w", "3"]).ok();
    }
    let addresses = [0, 1, 2].map(|node| fleet.address(node).to_owned());
    let start = |fleet: &Fleet, node: usize| {
        let name = format!("n{}", node + 1);
        let data = fleet.path(&format!("data-{name}"));
        let mut start = fleet.node_command(&name, &data, &addresses[node]);
        start.args(addresses.iter().flat_map(|seed| ["--seed", seed]));
        Process::start(&mut start)
    };
    (0..3).for_each(|node| fleet.kill(node));
    std::fs::remove_dir_all(fleet.path("data-n3")).unwrap();
    fleet.nodes[2] = Some(start(&fleet, 2));
    fleet.process(2).wait_for("waiting");

    let member = format!("n3={}", addresses[2]);
    let create = ["cluster", "create", "--replicas", "1", "--member", &member];
    fleet.run(&create).fails(3, "these do not answer");
    let status = String::from_utf8(fleet.run(&["status"]).stdout).unwrap();
    assert!(status.contains(&addresses[0]) && !status.contains("cluster create"), "{status}");

    for node in 0..2 {
        fleet.nodes[node] = Some(start(&fleet, node));
    }
    (0..3).for_each(|node| drop(fleet.process(node).wait_for("serving")));
    for key in ["a", "b", "c"] {
        assert_eq!(fleet.run(&["get", key]).stdout, b"v", "{key}");
    }

    // Otherwise two disks of n3 would be missing, and could be awaited one after the other.
    fleet.run(&["node", "removable", "n3", "--wait"]).ok();

    // Two of three disks are lost at once. Until the data is copied back, a get may fail, but must
    // not say that a key does not exist.
    for node in 1..3 {
        fleet.kill(node);
        std::fs::remove_dir_all(fleet.path(&format!("data-n{}", node + 1))).unwrap();
    }
    for node in 1..3 {
        fleet.nodes[node] = Some(start(&fleet, node));
    }
    let begun = std::time::Instant::now();
    while !fleet.run(&["transfers"]).stdout.starts_with(b"nothing moves: every") {
        for key in ["a", "b", "c"] {
            let got = fleet.run(&["get", key, "--timeout", "1s"]);
            assert!(got.stdout == b"v" || got.code != Some(1), "{key}: {got:?}");
        }
        // This is refused until the partitions wait for both disks.
        fleet.run(&["cluster", "accept-loss", "n2", "n3"]);
        assert!(begun.elapsed() < WAIT_MAX, "the disks are not full again");
    }
    fleet.run(&["get", "a", "--pr", "3", "-r", "3"]).ok();
}

/// A new node has a wrong seed, so it does not find the cluster.
#[test]
#[ignore = "`.ci/run clusters`"]
fn mistyped_seed_does_not_lead_to_a_second_cluster() {
    let mut fleet = Fleet::start();
    let start = |certs: &str, seed: &str| {
        let mut start = command(DYN, fleet.dir.path());
        start.args(["node", "start", "--join", "--listen", "127.0.0.1:0", "--seed", seed]);
        start.arg("--data-dir").arg(fleet.path("data-n4"));
        for (option, file) in [("--ca", "ca.pem"), ("--certificate", "n4.pem"), ("--key", "n4.key")]
        {
            start.arg(option).arg(fleet.path(certs).join(file));
        }
        Process::start(&mut start)
    };
    // The seed is right, but the certificate comes from another CA.
    let (other_ca, certs) = (fleet.text("other-ca"), fleet.text("other"));
    fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &other_ca]).ok();
    fleet.run(&["cert", "node", "n4", "--ca", &other_ca, "--out", &certs]).ok();
    start("other", fleet.address(0)).wait_for("its certificate is of another CA than those");

    let mut late = start("certs", "127.0.0.1:1");
    let listening = late.wait_for("listens on");
    let address = listening.rsplit(' ').next().unwrap().to_owned();
    let waiting = late.wait_for("looks for cluster fleet");
    assert!(waiting.contains("127.0.0.1:1") && !waiting.contains("create"), "{waiting}");

    let create = ["cluster", "create", "--member", &format!("n4={address}")];
    fleet.run(&create).fails(3, "belongs to cluster fleet already");
    // With a cluster file that does not lead to the cluster.
    let alone = fleet.text("alone.toml");
    let ca = fleet.text("ca");
    let args = ["cert", "client", "x", "--role", "admin", "--ca", &ca, "--out", &alone];
    fleet.run(&[&args[..], &["--seed", &address]].concat()).ok();
    let refused = run(command(DYN, fleet.dir.path()).env("DYN_CLUSTER", &alone).args(create));
    refused.fails(3, "cannot reach its seed 127.0.0.1:1");

    late.kill();
    let joined = fleet.add_node(&["--join"]);
    fleet.process(joined).wait_for("serving");
    let begun = std::time::Instant::now();
    while !fleet.run(&["status"]).stdout.starts_with(b"cluster fleet: 4 members") {
        assert!(begun.elapsed() < WAIT_MAX, "n4 is not a member");
        std::thread::sleep(POLL_INTERVAL);
    }
}
