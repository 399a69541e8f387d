//! Nodes that stop, crash and return.

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_net::{PeerName, Role};
use dynkv_proto::{FailureCode, Get, Outcome, Put};
use dynkv_ring::NodeId;
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, id},
    peer::{get, put},
    wait::eventually,
};

use crate::support::{
    assert_refused, counter, give_version, read, sorted_values, values, wait_until_background_runs,
};

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

async fn put_all(client: &Client, value: &'static str) {
    for key in KEYS {
        client.put("b", key, value).w(3).await.unwrap_or_else(|error| panic!("{key}: {error}"));
    }
}

/// The values that one node holds of each key.
async fn held(cluster: &Cluster, node: NodeId) -> Vec<Vec<String>> {
    let peer = cluster.connect(node, Role::Reader).await;
    let mut all = Vec::new();
    for key in KEYS {
        let (reply, body) =
            peer.ask(&Get { r: Some(1), ..get("b", key) }, Bytes::new()).await.unwrap();
        assert_eq!(reply.replicas, 1);
        all.push(sorted_values(&reply, body));
    }
    all
}

#[tokio::test]
async fn requests_succeed_with_one_of_three_nodes_down() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    put_all(&client, "before").await;
    cluster.stop(id("n2")).await;
    for key in KEYS {
        let before = client.get("b", key).await.unwrap();
        assert_eq!(before.value().unwrap(), "before");
        let stored = client.put("b", key, "after").context(&before.context).await.unwrap();
        assert_eq!((stored.replicas, stored.homes), (2, 2));
        assert_eq!(read(&client, "b", key).await, ["after"]);
    }
    // A quorum that needs the stopped node cannot be reached. At first a node may still wait for
    // it, and answer that the outcome is unknown.
    for node in ["n1", "n3"] {
        let peer = cluster.connect(id(node), Role::Writer).await;
        eventually("the node is known to be down", async || {
            let read = Get { r: Some(3), timeout_ms: 500, ..get("b", "a") };
            let read = peer.ask(&read, Bytes::new()).await.expect_err("two of three have it");
            let write = Put { w: Some(3), timeout_ms: 500, ..put("b", "w3", 1, b"v") };
            let write =
                peer.ask(&write, Bytes::from_static(b"v")).await.expect_err("two of three take it");
            (read.code == FailureCode::Quorum && write.outcome == Outcome::NotDone).then_some(())
        })
        .await;
    }
    assert_refused(client.get("b", "a").r(3).timeout(SHORT).await, FailureCode::Quorum);
    for _ in 0..3 {
        let put = client.put("b", "never", "v").w(3).timeout(SHORT);
        assert_refused(put.await, FailureCode::Quorum);
    }
    assert!(client.get("b", "never").await.unwrap().is_absent());
}

const SHORT: std::time::Duration = std::time::Duration::from_millis(500);

#[tokio::test]
async fn puts_fail_with_two_of_three_nodes_down() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    put_all(&client, "before").await;
    cluster.stop(id("n1")).await;
    cluster.stop(id("n3")).await;
    for key in &KEYS[..3] {
        // The outcome may be unknown, but there must be a reason.
        let error = client.put("b", *key, "never").timeout(SHORT).await.unwrap_err();
        assert!(!error.to_string().is_empty() && !error.to_string().contains('\n'), "{error}");
        let two = client.get("b", *key).timeout(SHORT).await.unwrap_err();
        assert_eq!(two.outcome(), Outcome::NotDone);
        let one = client.get("b", *key).r(1).await.unwrap();
        assert_eq!((one.replicas, one.homes), (1, 1));
        assert!(one.siblings.iter().any(|sibling| sibling.value == "before"));
        // With w = 1 the put succeeds.
        client.put("b", *key, "alone").context(&one.context).w(1).await.unwrap();
    }
}

#[tokio::test]
async fn put_without_quorum_is_never_done() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    cluster.crash(id("n1"));
    cluster.crash(id("n3"));
    // The remaining node may not have noticed the crashes yet. Then the outcome is unknown.
    let error = client.put("b", "k", "v").timeout(SHORT).await.unwrap_err();
    if error.outcome() == Outcome::NotDone {
        assert!(client.get("b", "k").r(1).await.unwrap().is_absent(), "{error}");
    }
}

#[tokio::test]
async fn restarted_node_keeps_its_data() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    put_all(&client, "kept").await;
    let node = id("n3");
    let before = cluster.node(node).info().clone();
    cluster.stop(node).await;
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
    let after = cluster.node(node).info().clone();
    assert_eq!((after.boot, after.disk), (before.boot + 1, before.disk));
    assert_eq!(held(&cluster, node).await, vec![vec!["kept"]; KEYS.len()]);
    // The client finds the node at its new address.
    client.refresh().await.unwrap();
    client.put("b", "a", "blind").w(3).await.unwrap();
}

#[tokio::test]
async fn stopped_cluster_keeps_all_data() {
    let mut cluster = Cluster::start(3).await;
    put_all(&cluster.client(Role::Writer).await, "kept").await;
    let nodes = ["n1", "n2", "n3"].map(id);
    for node in nodes {
        cluster.stop(node).await;
    }
    for node in nodes {
        cluster.restart(node).await;
    }
    cluster.wait_until_ready().await;
    for node in nodes {
        assert_eq!(held(&cluster, node).await, vec![vec!["kept"]; KEYS.len()]);
    }
    put_all(&cluster.client(Role::Writer).await, "blind").await;
}

#[tokio::test]
async fn crashed_cluster_keeps_all_data() {
    let mut cluster = Cluster::start(3).await;
    put_all(&cluster.client(Role::Writer).await, "kept").await;
    let nodes = ["n1", "n2", "n3"].map(id);
    for node in nodes {
        cluster.crash(node);
    }
    for node in nodes {
        cluster.restart(node).await;
    }
    cluster.wait_until_ready().await;
    for node in nodes {
        assert_eq!(held(&cluster, node).await, vec![vec!["kept"]; KEYS.len()]);
    }
}

#[tokio::test]
async fn restart_reuses_no_dots() {
    let mut cluster = Cluster::start(3).await;
    let node = id("n1");
    let client = cluster.client(Role::Writer).await;
    let first = client.put("b", "k", "one").await.unwrap();
    for node in ["n1", "n2", "n3"].map(id) {
        cluster.stop(node).await;
        cluster.restart(node).await;
        cluster.wait_until_ready().await;
    }
    let client = cluster.client(Role::Writer).await;
    let second = client.put("b", "k", "two").context(&first.context).await.unwrap();
    assert_ne!(first.dot, second.dot);
    assert_eq!(read(&client, "b", "k").await, ["two"]);
    assert!(cluster.node(node).is_founded());
}

#[tokio::test]
async fn read_repairs_an_outdated_replica() {
    check_read_repair("missed").await;
}

#[tokio::test]
async fn read_repairs_a_large_value() {
    check_read_repair("missed".repeat(5000).leak()).await;
}

async fn check_read_repair(value: &'static str) {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    wait_until_background_runs(&cluster).await;
    // This version was stored on one node without hints. Anti-entropy may repair the others before
    // the read does, but not every time.
    for attempt in 1.. {
        give_version(&cluster, id("n1"), "k", attempt, value).await;
        assert!(read_all(&client, "k").await.contains(&value.to_owned()));
        let repairs = ["n1", "n2", "n3"].map(|node| counter(&cluster, id(node), "read_repairs"));
        if repairs.iter().any(|repairs| *repairs > 0) {
            break;
        }
        assert!(attempt < 50, "no read has repaired anything");
    }
}

async fn read_all(client: &Client, key: &'static str) -> Vec<String> {
    values(&client.get("b", key).r(3).await.unwrap())
}

#[tokio::test]
async fn data_directory_serves_one_process_at_a_time() {
    use dynkv_node::{DataDirError, Node, NodeConfig, StartError};
    use dynkv_tests::cluster::loopback;

    let mut cluster = Cluster::start(1).await;
    let node = id("n1");
    let identity = cluster.identity(&PeerName::node(CLUSTER, node).unwrap());
    let config = NodeConfig::new(cluster.data_dir(node), loopback(), identity);
    let second = Node::start(config.clone()).await.map(|node| node.id());
    assert!(matches!(second, Err(StartError::DataDir(DataDirError::InUse { .. }))), "{second:?}");
    cluster.stop(node).await;
    // A start that fails because of its address must release the directory.
    let taken = std::net::UdpSocket::bind(loopback()).unwrap();
    let listen = taken.local_addr().unwrap();
    let second = Node::start(NodeConfig { listen, ..config }).await.map(|node| node.id());
    assert!(matches!(second, Err(StartError::Bind(_))), "{second:?}");
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn node_is_found_with_a_new_disk_and_address() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let node = id("n2");
    // So that the next disk has a lower boot counter than the old one.
    cluster.stop(node).await;
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
    cluster.stop(node).await;
    std::fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
    client.refresh().await.unwrap();
    client.put("b", "k", "v").w(3).await.unwrap();
    // The same again with the new disk.
    cluster.stop(node).await;
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
    client.refresh().await.unwrap();
    assert_eq!(client.get("b", "k").r(3).await.unwrap().value().unwrap(), "v");
}

/// The inode of the UDP socket that is bound to this port of 127.0.0.1.
fn socket_at(port: u16) -> Option<String> {
    let address = format!("{:08X}:{port:04X}", u32::from_ne_bytes([127, 0, 0, 1]));
    let table = std::fs::read_to_string("/proc/net/udp").unwrap();
    let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.find(|row| row[1] == address).map(|row| row[9].to_owned())
}

/// Whether this process has the socket. The table of the system does not tell: a child of another
/// test has copies of all descriptors until it starts its program.
fn is_open(inode: &str) -> bool {
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let mut files = descriptors.filter_map(|entry| entry.path().read_link().ok());
    files.any(|file| file.as_os_str() == format!("socket:[{inode}]").as_str())
}

#[tokio::test]
async fn stopped_node_frees_its_port() {
    use dynkv_node::{Node, NodeConfig, StartError};

    let mut cluster = Cluster::start(3).await;
    let node = id("n1");
    let before = cluster.node(node).info().clone();
    let port = cluster.node(node).local_addr().port();
    let socket = eventually("the socket is listed", async || socket_at(port)).await;
    assert!(is_open(&socket));
    // These crashes leave handshakes without an answer.
    cluster.crash(id("n2"));
    cluster.crash(id("n3"));
    eventually("a connection is missed", async || {
        let peers = cluster.status(node).await.peers;
        peers.iter().any(|peer| !peer.connected).then_some(())
    })
    .await;
    cluster.stop(node).await;
    assert!(!is_open(&socket), "the port must be free at once");
    let identity = cluster.identity(&PeerName::node(CLUSTER, node).unwrap());
    let config = NodeConfig::new(cluster.data_dir(node), before.address.parse().unwrap(), identity);
    let again = eventually("the node starts", async || match Node::start(config.clone()).await {
        // The system has given the free port to another test.
        Err(StartError::Bind(_)) => None,
        started => Some(started.unwrap_or_else(|error| panic!("{error}"))),
    })
    .await;
    assert_eq!(again.info().address, before.address);
    again.shutdown().await;
}
