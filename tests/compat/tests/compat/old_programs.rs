//! Runs the examples and README programs of release 0.1.0.

#![expect(deprecated)]

use std::{fs, path::Path, process::Command, time::Duration};

use dynkv_client::{Client, ClusterFile};
use dynkv_net::certs::{CertificateAuthority, Validity};
use dynkv_net::{Identity, PeerName, Role, slack};
use dynkv_node::{Node, NodeConfig};
use dynkv_proto::{Feature, HeldReply};
use dynkv_ring::{Change, Founding, FoundingId, Member};
use tempfile::tempdir;

use crate::placement::id;

const PATIENCE: Duration = Duration::from_secs(60);

/// The old programs have short time limits, which a busy machine can pass.
const SLACK: Duration = Duration::from_secs(3);

/// The output of a program, which must succeed.
fn run(home: &Path, program: &str, arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_old-program"))
        .args(arguments)
        .current_dir(home)
        .env("PROGRAM", program)
        .env("XDG_DATA_HOME", home)
        .env(slack::VARIABLE, SLACK.as_millis().to_string())
        .env_remove("DYN_CLUSTER")
        .output()
        .unwrap();
    assert!(output.status.success(), "{program}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn readme_programs_pass_their_assertions() {
    let home = tempdir().unwrap();
    for name in ["gossip", "merkle", "net", "proto", "ring", "vclock"] {
        run(home.path(), &format!("readme_{name}"), &[]);
    }
}

#[test]
fn examples_run_to_their_last_table() {
    let home = tempdir().unwrap();
    for (program, arguments, expected) in [
        ("convergence", &["0.001"][..], "| 10 | 0.001 |"),
        ("cost", &["4"], "256 tree(s)"),
        ("load_balance", &[], "drawn to"),
        // It reads /proc.
        #[cfg(target_os = "linux")]
        ("rpc_cost", &[], " 256 "),
    ] {
        let output = run(home.path(), program, arguments);
        assert!(output.contains(expected), "{program}: {output}");
    }
}

/// Three nodes that wait for their founding.
async fn start(home: &Path) -> (Vec<Node>, Founding, ClusterFile) {
    slack::set_slack(SLACK);
    let ca = CertificateAuthority::create("shop").unwrap();
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let issued =
            ca.issue(&PeerName::node("shop", id(name)).unwrap(), Validity::default()).unwrap();
        let identity =
            Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
        let config = NodeConfig::new(home.join(name), "127.0.0.1:0".parse().unwrap(), identity);
        nodes.push(Node::start(config).await.unwrap());
    }
    let founding = Founding {
        id: FoundingId::new(1),
        cluster: "shop".into(),
        partitions: 8.try_into().unwrap(),
        replicas: 3,
        members: nodes.iter().map(|node| Member::new(node.id())).collect(),
    };
    let admin = PeerName::client("shop", "alice", Role::Admin).unwrap();
    let issued = ca.issue(&admin, Validity::default()).unwrap();
    let file = ClusterFile {
        founding: None,
        cluster: "shop".into(),
        seeds: vec![nodes[0].local_addr().to_string()],
        ca: ca.cert_pem().into(),
        certificate: issued.cert_pem,
        key: issued.key_pem,
    };
    (nodes, founding, file)
}

async fn all_serve(nodes: &[Node]) {
    for node in nodes {
        tokio::time::timeout(PATIENCE, node.serving()).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn clients_run_on_a_cluster_from_node_found() {
    let home = tempdir().unwrap();
    let (nodes, founding, file) = start(home.path()).await;
    let infos: Vec<_> = nodes.iter().map(|node| node.info().clone()).collect();
    let other = Founding { cluster: "other".into(), ..founding.clone() };
    assert!(nodes[0].found(other, infos.clone()).await.unwrap_err().message.contains("'other'"));
    nodes[0].found(founding, infos).await.unwrap();
    all_serve(&nodes).await;

    fs::create_dir_all(home.path().join("dynkv/dev")).unwrap();
    file.save(home.path().join("dynkv/dev/cluster.toml")).unwrap();
    for (program, expected) in
        [("shopping_cart", "Nothing that was added is lost"), ("readme_client", "kept by")]
    {
        let home = home.path().to_owned();
        let output = tokio::task::spawn_blocking(move || run(&home, program, &[])).await.unwrap();
        assert!(output.contains(expected), "{program}: {output}");
    }
    nodes.into_iter().for_each(Node::abort);
}

#[tokio::test]
async fn client_found_creates_a_cluster_once() {
    let home = tempdir().unwrap();
    let (nodes, founding, file) = start(home.path()).await;
    let infos: Vec<_> = nodes.iter().map(|node| node.info().clone()).collect();
    let client = Client::connect(&file).await.unwrap();
    let found = |infos| client.found(founding.clone(), Feature::ALL, infos).timeout(PATIENCE);
    assert!(found(Vec::new()).await.unwrap_err().to_string().contains("has no address"));

    let entry = found(infos.clone()).at(&infos[1].address).await.unwrap();
    assert_eq!(entry.issuer(), "b");
    assert!(matches!(entry.change(), Change::Create(it) if it.members == founding.members));
    all_serve(&nodes).await;
    assert!(found(infos).await.unwrap_err().to_string().contains("nothing was founded"));

    client.put("carts", "alice", "milk").w(3).timeout(PATIENCE).await.unwrap();
    let held: HeldReply = client.held(id("c"), "carts", "alice").await.unwrap();
    assert_eq!(held.states[0].versions[0].len, 4);
    nodes.into_iter().for_each(Node::abort);
}
