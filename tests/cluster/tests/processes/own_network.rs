//! A name server that falls silent, and a gateway that misses its own node.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use dynkv_tests::limits::keep_real_limits;
use dynkv_tests::process::{Process, command, run};
use dynkv_tests::wait::eventually;

use crate::{
    faults::ids,
    fleet::Fleet,
    load::{connect, wait_until_back, wait_until_missed},
    namespaces::{Isolation, ip, run_isolated},
    survival::runtime,
};

#[test]
#[ignore = "`.ci/run clusters`"]
fn known_nodes_need_no_name_server() {
    keep_real_limits();
    if !run_isolated("own_network::known_nodes_need_no_name_server", Isolation::Both) {
        return;
    }
    ip("link set lo up");
    let _silent = UdpSocket::bind("127.0.0.1:53").unwrap();
    let mut fleet = Fleet::start();
    for (name, text) in [
        ("hosts", "127.0.0.1 n1.test n2.test n3.test\n"),
        ("nsswitch.conf", "hosts: files dns\n"),
        ("resolv.conf", "nameserver 127.0.0.1\noptions timeout:6 attempts:1\n"),
    ] {
        fs::write(fleet.path(name), text).unwrap();
        run(Command::new("mount").args(["--bind", &fleet.text(name), &format!("/etc/{name}")]))
            .ok();
    }
    let restart = |fleet: &mut Fleet, node: usize| {
        let (port, name) = (7401 + node, node + 1);
        fleet.kill(node);
        let advertise = ["--advertise", &format!("n{name}.test:{port}")];
        fleet.start_node_with(node, &format!("127.0.0.1:{port}"), &advertise);
    };
    for node in 0..3 {
        restart(&mut fleet, node);
        fleet.process(node).wait_for("serving");
    }
    fleet.write_cluster_file();
    let nodes = ids();
    runtime().block_on(async {
        let client = connect(&fleet.cluster_file()).await;
        for node in &nodes {
            wait_until_back(&client, &nodes, *node).await;
        }
        fs::write(fleet.path("hosts"), "").unwrap();

        fleet.process(2).signal("STOP");
        wait_until_missed(&client, &nodes, nodes[2]).await;
        // A new command has no last addresses.
        let refused = fleet.run(&["diag"]);
        assert!(refused.stderr.contains("the name server has not answered"), "{refused:?}");
        fleet.process(2).signal("CONT");
        wait_until_back(&client, &nodes, nodes[2]).await;
        let put = async || client.put("b", "k", "v").w(3).pw(3).await.ok();
        eventually("all replicas take a write", put).await;

        // Neither has a new process of a node.
        restart(&mut fleet, 2);
        let names_the_lookup = async || {
            let problems = dynkv_admin::problems::report(&client).await.problems;
            problems.into_iter().find(|it| it.help.contains("name server of the host of n3"))
        };
        eventually("the diagnosis names the lookup", names_the_lookup).await;
    });
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn starting_gateway_waits_for_its_node() {
    if !run_isolated("own_network::starting_gateway_waits_for_its_node", Isolation::Networks) {
        return;
    }
    // The loopback interface of a new namespace is down, so the gateway does not reach its node.
    let fleet = Fleet::stopped(1);
    fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &fleet.text("ca")]).ok();
    fleet
        .run(&["cert", "node", "n1", "--ca", &fleet.text("ca"), "--out", &fleet.text("certs")])
        .ok();
    let start = fleet.node_command("n1", &fleet.path("data"), "0.0.0.0:7401");
    let mut with_log = command("sh", fleet.dir.path());
    with_log.args(["-c", "exec \"$@\" 2>&1", "sh", crate::DYN]).args(start.get_args());
    with_log.args(["--advertise", "127.0.0.1:7401", "--http", "0.0.0.0:7480"]);
    let mut node = Process::start(&mut with_log);
    for _ in 0..2 {
        node.wait_for("still waits for its own node");
    }
    ip("link set lo up");
    node.wait_for("0.0.0.0:7480");
    node.terminate();
    assert!(node.wait_for_exit().0.success());
}
