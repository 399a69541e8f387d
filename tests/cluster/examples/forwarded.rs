//! Cost of a get through a node without a replica of the key, compared with a direct get.
//!
//! ```sh
//! cargo run --release -p dynkv-tests --example forwarded
//! ```
//!
//! Four nodes and the client run in one process. The example prints the CPU time of each request.
//! Both kinds take turns, so that other load on the machine affects them equally. Linux only.
//!
//! With the argument `latency`, it prints the figures for `ops/bench/evaluation.py` instead.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynkv_net::Role;
use dynkv_proto::{Frame, Get, kinds};
use dynkv_ring::NodeId;
use dynkv_tests::{
    cluster::Cluster,
    peer::{Peer, get, put},
};
use tokio::task::JoinSet;

const KEYS: usize = 2000;
const IN_FLIGHT: usize = 64;
const ROUNDS: usize = 5;

/// CPU time of this thread.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/schedstat").expect("Linux");
    // This is the main thread, which runs everything except the storage threads. Gets do not use
    // those.
    let running_ns = stat.split_whitespace().next().and_then(|text| text.parse().ok());
    Duration::from_nanos(running_ns.expect("nanoseconds come first"))
}

fn key(at: usize) -> String {
    format!("user{at:06}")
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let is_latency = std::env::args().any(|argument| argument == "latency");
    let cluster = Cluster::start(if is_latency { 8 } else { 4 }).await;
    let mut peers: BTreeMap<NodeId, Peer> = BTreeMap::new();
    for info in cluster.running().map(|node| node.info().clone()) {
        peers.insert(info.id, cluster.connect(info.id, Role::Writer).await);
    }
    if is_latency {
        return print_latencies(&cluster, &peers).await;
    }
    let homes: Vec<_> = (0..KEYS).map(|at| cluster.homes("b", key(at).as_bytes())).collect();
    for (at, (home, _)) in homes.iter().enumerate() {
        let value = vec![at as u8; 1024];
        let request = put("b", key(at), at as u128, &value);
        peers[&home[0]].ask(&request, Bytes::from(value)).await.expect("a healthy cluster");
    }
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let direct = run(&peers, &homes, |(homes, _)| homes[0]).await;
        let forwarded = run(&peers, &homes, |(_, others)| others[0]).await;
        println!(
            "get, direct {direct:.1} us, forwarded {forwarded:.1} us, ratio {:.2}",
            forwarded / direct
        );
        ratios.push(forwarded / direct);
    }
    ratios.sort_by(f64::total_cmp);
    println!("median ratio {:.2}", ratios[ROUNDS / 2]);
}

/// Reads every key at the node that `choose` returns. Returns the CPU time of a request in
/// microseconds.
async fn run(
    peers: &BTreeMap<NodeId, Peer>,
    homes: &[(Vec<NodeId>, Vec<NodeId>)],
    choose: impl Fn(&(Vec<NodeId>, Vec<NodeId>)) -> NodeId,
) -> f64 {
    let before = cpu();
    let mut workers = JoinSet::new();
    for worker in 0..IN_FLIGHT {
        let mine: Vec<_> = (worker..KEYS)
            .step_by(IN_FLIGHT)
            .map(|at| (at, peers[&choose(&homes[at])].connection().clone()))
            .collect();
        workers.spawn(async move {
            for (at, connection) in mine {
                let request: Get = get("b", key(at));
                let frame = Frame::new(&request, Bytes::new());
                let answer = connection
                    .call(dynkv_net::Class::Foreground, frame, Duration::from_secs(10))
                    .await;
                assert_eq!(answer.expect("a healthy cluster").kind, kinds::GET_REPLY);
            }
        });
    }
    workers.join_all().await;
    (cpu() - before).as_secs_f64() * 1e6 / KEYS as f64
}

/// Sends single requests in turn to a home replica and to any node, as a load balancer would.
/// Prints mean and p99.9 of gets and of puts, in milliseconds.
async fn print_latencies(cluster: &Cluster, peers: &BTreeMap<NodeId, Peer>) {
    let all: Vec<&Peer> = peers.values().collect();
    let value = Bytes::from(vec![7; 1024]);
    let mut times: [[Vec<f64>; 2]; 2] = Default::default();
    for at in 0..10_000 {
        let home = cluster.homes("b", key(at).as_bytes()).0[0];
        let peer = [&peers[&home], all[at / 2 % all.len()]][at % 2];
        let ([gets, puts], began) = (&mut times[at % 2], Instant::now());
        let request = put("b", key(at), at as u128, &value);
        peer.ask(&request, value.clone()).await.expect("a healthy cluster");
        puts.push(began.elapsed().as_secs_f64() * 1000.0);
        let began = Instant::now();
        peer.ask(&get("b", key(at)), Bytes::new()).await.expect("a healthy cluster");
        gets.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    let figures = |mut times: Vec<f64>| {
        times.sort_by(f64::total_cmp);
        [times.iter().sum::<f64>() / times.len() as f64, times[times.len() * 999 / 1000]]
    };
    let [client, server] = times.map(|kinds| kinds.map(figures).concat());
    println!("{}", serde_json::json!({"client chooses": client, "any node forwards": server}));
}
