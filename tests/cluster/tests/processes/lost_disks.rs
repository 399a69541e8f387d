//! Missing volumes and partial restores, with the real engine and the commands of an operator.

use std::{fs, net::SocketAddr};

use dynkv_client::{Client, ClusterFile};
use dynkv_http::Options;
use dynkv_tests::{
    http::{request, start_gateway},
    wait::eventually,
};

use crate::{
    backup::{check_all, filled, restore, wait_until_n1_has_all_keys},
    fleet::Fleet,
    survival::runtime,
};

/// Restarts nodes. Their directories get the name `away`, and those named `back` take their place.
fn swap(fleet: &mut Fleet, nodes: &[usize], away: &str, back: Option<&str>) {
    for node in nodes {
        fleet.kill(*node);
        let path = |name| fleet.path(&format!("{name}-n{}", node + 1));
        fs::rename(path("data"), path(away)).unwrap();
        back.into_iter().for_each(|back| fs::rename(path(back), path("data")).unwrap());
    }
    nodes.iter().for_each(|node| fleet.start_node(*node));
    fleet.write_cluster_file();
}

fn diag(fleet: &Fleet) -> String {
    String::from_utf8(fleet.run(&["diag", "--json"]).stdout).unwrap()
}

fn wait_for_problem(fleet: &Fleet, text: &str) {
    runtime().block_on(eventually(text, async || diag(fleet).contains(text).then_some(())));
}

/// Waits for this status of `/readyz` and of `/removable` at a gateway of this node.
fn wait_for_probes(fleet: &Fleet, node: &str, expected: [u16; 2]) {
    runtime().block_on(async {
        let client = Client::connect(&ClusterFile::load(fleet.cluster_file()).unwrap()).await;
        let options = Options { nodes: vec![node.parse().unwrap()], ..Options::default() };
        let http: SocketAddr = start_gateway(client.unwrap(), options).await;
        let status = async |path| request(http, "GET", path, &[], "").await.status;
        let both = async || [status("/readyz").await, status("/removable").await];
        let what = format!("the probes of {node} say {expected:?}");
        eventually(&what, async || (both().await == expected).then_some(())).await;
    });
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn partitions_wait_for_their_volumes_or_an_operator() {
    let mut fleet = filled();
    wait_until_n1_has_all_keys(&fleet);
    fleet.kill(0);
    fleet.run(&["put", "b/only", "on n2 and n3", "--dw", "2"]).ok();
    fleet.run(&["node", "removable", "n2"]).fails(3, "n1: its state is unknown");
    swap(&mut fleet, &[1, 2], "volume", None);
    fleet.start_node(0);
    fleet.write_cluster_file();
    wait_for_problem(&fleet, "accept-loss n2 n3");
    (1..3).for_each(|node| drop(fleet.process(node).wait_for("serving")));
    fleet.run(&["get", "b/only"]).fails(3, "waits for the former disks");
    assert_eq!(fleet.run(&["ls", "b"]).code, Some(5));
    assert_eq!(fleet.run(&["export"]).code, Some(5));
    wait_for_probes(&fleet, "n1", [200, 503]);
    wait_for_probes(&fleet, "n2", [503, 503]);

    swap(&mut fleet, &[1, 2], "empty", Some("volume"));
    fleet.run(&["node", "removable", "n2", "--wait"]).ok();
    assert_eq!(fleet.run(&["get", "b/only"]).ok(), "on n2 and n3");
    wait_for_probes(&fleet, "n2", [200, 200]);

    swap(&mut fleet, &[1, 2], "burnt", None);
    wait_for_problem(&fleet, "accept-loss n2 n3");
    fleet.run(&["cluster", "accept-loss", "n1", "n2"]).fails(3, "for a disk of n1");
    fleet.run(&["cluster", "accept-loss", "n2", "n3"]).ok();
    fleet.run(&["node", "removable", "n2", "--wait"]).ok();
    assert!(!diag(&fleet).contains("data_lost"));
    check_all(&fleet);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn disk_that_was_given_up_does_not_return() {
    let mut fleet = Fleet::start();
    fleet.kill(0);
    fleet.run(&["counter", "add", "b/views", "5"]).ok();
    swap(&mut fleet, &[1, 2], "volume", None);
    fleet.start_node(0);
    fleet.write_cluster_file();
    wait_for_problem(&fleet, "accept-loss n2 n3");
    fleet.run(&["cluster", "accept-loss", "n2", "n3"]).ok();
    fleet.run(&["node", "removable", "n2", "--wait"]).ok();
    // The operator makes up for the loss.
    assert_eq!(fleet.run(&["counter", "add", "b/views", "5", "-w", "3"]).ok().trim(), "5");

    swap(&mut fleet, &[1], "new", Some("volume"));
    fleet.process(1).wait_for_log("has given up this disk");
    fleet.process(1).wait_for("refusing");
    assert_eq!(fleet.run(&["counter", "get", "b/views"]).ok().trim(), "5");

    swap(&mut fleet, &[1], "volume", Some("new"));
    fleet.run(&["node", "removable", "n2", "--wait"]).ok();
    assert_eq!(fleet.run(&["counter", "get", "b/views", "-r", "3"]).ok().trim(), "5");
    assert!(!diag(&fleet).contains("store.aside-"));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn node_that_was_not_restored_gives_way() {
    let mut fleet = filled();
    fleet.run(&["snapshot", "create", "s"]).ok();
    fleet.run(&["delete", "b/k1", "-w", "3"]).ok();
    fleet.run(&["put", "late/k", "after the snapshot"]).ok();
    fs::write(fleet.path("export"), fleet.run(&["export", "late"]).ok()).unwrap();
    (0..3).for_each(|node| fleet.kill(node));
    (0..2).for_each(|node| restore(&mut fleet, node, &["--whole-cluster"]));
    (0..3).for_each(|node| fleet.start_node(node));
    fleet.process(2).wait_for("refusing");
    fleet.write_cluster_file();
    assert!(!fleet.run(&["get", "b/k1"]).ok().is_empty());
    swap(&mut fleet, &[2], "stray", None);
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();
    check_all(&fleet);
    // The cluster has lost this key, so an import must not take it for deleted.
    fleet.run(&["import", &fleet.text("export")]).ok();
    assert_eq!(fleet.run(&["get", "late/k"]).ok(), "after the snapshot");
}
