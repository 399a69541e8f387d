//! A restarted node that its peers do not reach yet, as behind a resolver with its old address.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use dynkv_client::{Client, ClusterFile};
use dynkv_http::Options;
use dynkv_tests::{
    http::{request, start_gateway},
    wait::eventually,
};
use serde_json::Value;
use tokio::net::UdpSocket;

use crate::fleet::Fleet;

/// Relays datagrams between `front` and `node`, except those of the senders in `blocked`.
async fn relay(front: Arc<UdpSocket>, node: SocketAddr, blocked: Arc<Mutex<Vec<SocketAddr>>>) {
    let (mut backs, mut buffer) = (HashMap::new(), vec![0; 1 << 16]);
    while let Ok((length, sender)) = front.recv_from(&mut buffer).await {
        if blocked.lock().unwrap().contains(&sender) {
            continue;
        }
        let back = backs.entry(sender).or_insert_with(|| {
            let back = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            back.set_nonblocking(true).unwrap();
            let back = Arc::new(UdpSocket::from_std(back).unwrap());
            let (answers, front) = (back.clone(), front.clone());
            tokio::spawn(async move {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length) = answers.recv(&mut buffer).await {
                    let _ = front.send_to(&buffer[..length], sender).await;
                }
            });
            back
        });
        let _ = back.send_to(&buffer[..length], node).await;
    }
}

async fn wait_for_answer(at: SocketAddr, probe: &str, text: &str) {
    let says = async || request(at, "GET", probe, &[], "").await.text().contains(text);
    eventually(&format!("{probe} says {text}"), async || says().await.then_some(())).await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn next_node_waits_until_peers_reach_the_last() {
    let mut fleet = Fleet::start();
    let front = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    fleet.kill(0);
    let advertise = front.local_addr().unwrap().to_string();
    let blocked = Arc::new(Mutex::new(vec![fleet.address(2).parse().unwrap()]));
    fleet.start_node_with(0, "127.0.0.1:0", &["--advertise", &advertise]);
    let serving: Value = serde_json::from_str(&fleet.process(0).wait_for("serving")).unwrap();
    let listen = serving["listen"].as_str().unwrap().parse().unwrap();
    tokio::spawn(relay(front, listen, blocked.clone()));

    let file = ClusterFile::load(fleet.cluster_file()).unwrap();
    let gateway_of = async |node: &str| {
        let options = Options { nodes: vec![node.parse().unwrap()], ..Options::default() };
        start_gateway(Client::connect(&file).await.unwrap(), options).await
    };
    let (n1, n2) = (gateway_of("n1").await, gateway_of("n2").await);
    wait_for_answer(n2, "/removable", "[\"n3: it does not reach n1\"]").await;
    wait_for_answer(n1, "/readyz", "[\"n1: n3 does not reach it yet\"]").await;
    wait_for_answer(n2, "/readyz", "\"ready\":true").await;

    blocked.lock().unwrap().clear();
    wait_for_answer(n1, "/readyz", "\"ready\":true").await;
    wait_for_answer(n2, "/removable", "\"removable\":true").await;

    // A member that is down keeps no other from getting ready.
    fleet.kill(2);
    wait_for_answer(gateway_of("n1").await, "/readyz", "\"ready\":true").await;
}
