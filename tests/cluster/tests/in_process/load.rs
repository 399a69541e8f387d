//! The requests of buckets, and the hottest and largest keys. Tests of rates use simulated time.

use std::time::Duration;

use bytes::Bytes;
use dynkv_admin::{
    load::{self, KeyRate},
    problems,
};
use dynkv_client::{Client, metric_samples};
use dynkv_http::Options;
use dynkv_net::Role;
use dynkv_proto::{FailureCode, Frame, KeyLoad, KeyLoadReply, kinds};
use dynkv_sim::world::{World, simulate};
use dynkv_tests::{
    cluster::{Cluster, client_name, id},
    peer::{get, put},
};
use futures_util::future::join_all;
use tokio::time::{Instant, interval, sleep};

use crate::http_access::{Shown, send, start_with};

async fn simulated(nodes: u8) -> (World, Client) {
    let mut world = World::new(1, nodes);
    world.create_cluster(4, nodes, 0).await;
    let client = world.client(Duration::from_secs(5)).await;
    // Longer than a report about keys, so that its window is whole.
    sleep(Duration::from_secs(60)).await;
    (world, client)
}

/// Sends the gets of the keys that `name` gives for each number, 500 a second.
async fn gets(client: &Client, count: u64, name: impl Fn(u64) -> (String, String)) {
    let mut pace = interval(Duration::from_millis(100));
    for first in (0..count).step_by(50) {
        pace.tick().await;
        let names = (first..count.min(first + 50)).map(&name);
        let answers = join_all(names.map(|(bucket, key)| client.get(bucket, key).into_future()));
        assert!(answers.await.iter().all(Result::is_ok));
    }
}

async fn hot_keys(client: &Client) -> Vec<problems::Problem> {
    let mut problems = problems::report(client).await.problems;
    problems.retain(|problem| problem.code == "hot_key");
    problems
}

/// The sum of the samples of the metric of buckets whose labels begin with `labels`.
fn counted(metrics: &str, labels: &str) -> f64 {
    let samples = metric_samples(metrics, "dynkv_bucket_requests_total");
    samples.filter(|(all, _)| all.starts_with(labels)).map(|(_, count)| count).sum()
}

#[track_caller]
fn assert_near(found: f64, expected: f64, share: f64) {
    assert!((found - expected).abs() <= expected * share, "{found} is not about {expected}");
}

#[tokio::test]
async fn each_request_counts_once() {
    let cluster = Cluster::start(4).await;
    let (_, others) = cluster.homes("b", b"k");
    let forwarder = cluster.connect(others[0], Role::Writer).await;
    for frame in [
        Frame::new(&put("b", "k", 1, b"v"), Bytes::from_static(b"v")),
        Frame::new(&get("b", "k"), Bytes::new()),
    ] {
        assert_ne!(forwarder.call(frame).await.kind, kinds::FAILURE);
    }
    let reader = cluster.connect(others[0], Role::Reader).await;
    for frame in [
        Frame::new(&put("b", "k", 2, b""), Bytes::new()),
        Frame::new(&get("no/bucket", "k"), Bytes::new()),
    ] {
        assert_eq!(reader.call(frame).await.kind, kinds::FAILURE);
    }
    let metrics: String = cluster.running().map(dynkv_node::Node::metrics).collect();
    assert_eq!(counted(&metrics, r#"bucket="b",access="Read""#), 1.0);
    assert_eq!(counted(&metrics, r#"bucket="b",access="Write""#), 2.0);
    assert_eq!(counted(&metrics, r#"bucket="/other""#), 1.0);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn rates_come_quickly_without_a_silent_node() {
    simulate(async {
        let (mut world, client) = simulated(3).await;
        let mut pace = interval(Duration::from_millis(100));
        for number in 0..160 {
            pace.tick().await;
            client.put("b", format!("k{number}"), "v").await.unwrap();
            client.get("b", "k0").await.unwrap();
        }
        let report = load::buckets(&client).await;
        assert!(report.complete && !report.estimated);
        assert_near(report.rate("b").unwrap().reads_per_second, 10.0, 0.02);
        assert_near(report.rate("b").unwrap().requests_per_second, 20.0, 0.02);
        assert_eq!(report.rate("idle").unwrap().requests_per_second, 0.0);
        assert_eq!(hot_keys(&client).await, [], "the nodes are nearly idle");

        world.network.slow_down(world.hosts[0].address.ip(), Duration::from_millis(250));
        assert!(load::buckets(&client).await.complete, "a slow node has all of the time");
        world.set_paused(0, true);
        for fault in 0..3 {
            let begun = Instant::now();
            let report = load::buckets(&client).await;
            assert!(begun.elapsed() < Duration::from_millis(800), "{:?}", begun.elapsed());
            assert!(!report.complete && report.nodes[2].answer.is_ok());
            assert!(!load::keys(&client, &[], 1).await.unwrap().complete);
            match fault {
                0 => world.kill(1),
                _ => sleep(Duration::from_secs(20)).await,
            }
        }
        assert!(load::buckets(&client).await.buckets.is_empty());
    });
}

#[test]
fn invented_buckets_hide_no_busy_one() {
    simulate(async {
        let (world, client) = simulated(1).await;
        let busy = "# TYPE dynkv_gc_abandoned \"busy";
        let name = |number: u64| match number {
            1000.. if number.is_multiple_of(10) => (busy.to_owned(), "k".to_owned()),
            _ => (format!("b{number}"), "k".to_owned()),
        };
        gets(&client, 3000, name).await;
        let reply = client.bucket_load(world.hosts[0].id, Duration::from_secs(1)).await.unwrap();
        let reads = reply.buckets.iter().find(|row| row.bucket == busy).unwrap().reads;
        assert!((200 - reply.missed_max..=200).contains(&reads) && reply.missed_max < 12);
        assert!(reply.buckets.len() <= 3 * 512);
        assert_eq!(reply.buckets.iter().map(|row| row.reads).sum::<u64>() + reply.other, 3000);
        assert!(load::buckets(&client).await.estimated);
        assert_eq!(load::keys(&client, &[], 1).await.unwrap().hottest[0].bucket, busy);

        let metrics = world.node(0).unwrap().metrics();
        assert!(metric_samples(&metrics, "dynkv_bucket_requests_total").count() <= 2 * 65);
        assert_near(counted(&metrics, "bucket=\"# TYPE"), 200.0, 0.05);
        assert_eq!(metrics.lines().filter(|line| line.contains("busy\"")).count(), 2);
    });
}

#[test]
fn hot_key_and_rare_large_key_are_found() {
    simulate(async {
        let (_world, client) = simulated(1).await;
        let hot = "a b;\u{9b}2J";
        let name = |number| match number % 2 {
            0 => ("b".to_owned(), hot.to_owned()),
            _ => ("b".to_owned(), format!("k{number}")),
        };
        let large = async {
            sleep(Duration::from_secs(4)).await;
            client.put("files", "film", vec![0; 200_000]).await.unwrap();
            client.put("quiet", "k", "v").await.unwrap();
        };
        tokio::join!(gets(&client, 4000, name), large);
        let report = load::keys(&client, &[], 3).await.unwrap();
        let seconds = report.nodes[0].answer.as_ref().unwrap().window_ms as f64 / 1000.0;
        let KeyRate { key, share, rate, .. } = &report.hottest[0];
        assert_eq!((&key[..], rate.writes_per_second), (hot.as_bytes(), 0.0));
        assert_near(*share, 0.5, 0.2);
        assert_near(rate.requests_per_second * seconds, 2000.0, 0.2);
        assert_near(report.requests_per_second * seconds, 4002.0, 0.001);
        assert_eq!(report.largest[0].key, b"film");
        assert_near(report.largest[0].size_bytes as f64, 200_000.0, 0.01);
        let quiet = load::keys(&client, &["quiet".into()], 3).await.unwrap();
        assert_eq!(quiet.largest.iter().map(|row| &row.key).collect::<Vec<_>>(), [b"k"]);

        let problem = hot_keys(&client).await.remove(0);
        assert!(problem.text.ends_with(r"are for b/a b;\u{9b}2J"), "{problem}");
        assert!(problem.help.contains(r#"`dyn ring locate "b/a b;\\u{9b}2J"`"#), "{problem:?}");
        sleep(Duration::from_secs(15)).await;
        assert_eq!(hot_keys(&client).await, []);
        sleep(Duration::from_secs(45)).await;
        assert!(load::keys(&client, &[], 3).await.unwrap().largest.is_empty());
    });
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn few_requests_for_a_large_value_make_it_hot() {
    simulate(async {
        let (_world, client) = simulated(1).await;
        client.put("b", "large", vec![0; 900_000]).await.unwrap();
        let name = |number| match number % 10 {
            0 => ("b".to_owned(), "large".to_owned()),
            _ => ("b".to_owned(), "small".to_owned()),
        };
        gets(&client, 700, name).await;
        assert_eq!(load::keys(&client, &[], 1).await.unwrap().hottest[0].key, b"large");
        assert!(hot_keys(&client).await[0].text.ends_with("b/large"));
    });
}

#[test]
fn every_kind_of_request_counts_for_its_key() {
    simulate(async {
        let (_world, client) = simulated(1).await;
        client.change("b", "map").assign("f", vec![1; 5000]).await.unwrap();
        client.change("b", "map").assign("g", vec![1; 5000]).await.unwrap();
        client.count("b", "counter", 1).await.unwrap();
        client.put("b", "k", "v").if_absent().await.unwrap();
        client.put("b", "k", "v").if_absent().await.unwrap_err();
        let read = client.touch("b", "k", Duration::from_secs(99)).await.unwrap();
        client.delete("b", "k").context(&read.context).await.unwrap();
        for end in ["1", "2"] {
            client.put("b", "x".to_owned() + &"é".repeat(200) + end, "v").await.unwrap();
        }
        let report = load::keys(&client, &[], 9).await.unwrap();
        let seconds = report.nodes[0].answer.as_ref().unwrap().window_ms as f64 / 1000.0;
        let row = |key: &KeyRate| {
            let writes = (key.rate.writes_per_second * seconds).round();
            (key.key.len(), key.truncated, writes as u8)
        };
        let mut rows: Vec<_> = report.hottest.iter().map(row).collect();
        rows.sort_unstable();
        let long = (255, true, 1);
        assert_eq!(rows, [(1, false, 4), (3, false, 2), (7, false, 1), long, long]);
        assert!(report.largest[0].size_bytes > 10_000, "a change writes the whole map");
    });
}

#[tokio::test]
async fn keys_are_shown_only_to_their_readers() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.client(Role::Admin).await;
    admin.put("a", &b"\xff"[..], "v").await.unwrap();
    // Enough siblings for a warning, which names the key.
    for _ in 0..11 {
        admin.put("b", "secret", "v").await.unwrap();
    }
    admin.get("b", "secret").await.unwrap();
    assert!(admin.status(id("n1")).await.unwrap().warnings.concat().contains("secret"));

    let limited = client_name(Role::Reader).limited_to(["a"]).unwrap();
    let peer = cluster.connect_as(id("n1"), &limited).await;
    let mut request = KeyLoad::default();
    let answer = peer.call(Frame::new(&request, Bytes::new())).await;
    let reply: KeyLoadReply = answer.message().unwrap();
    assert_eq!((reply.requests, reply.keys.len(), &reply.keys[0].bucket[..]), (1, 1, "a"));
    request.buckets = vec!["a".into(), "b".into()];
    let answer = peer.call(Frame::new(&request, Bytes::new())).await;
    assert_eq!(answer.message::<dynkv_proto::Failure>().unwrap().code, FailureCode::Forbidden);
    let status = peer.call(Frame::new(&dynkv_proto::Status { reserved: 0 }, Bytes::new())).await;
    assert_eq!(status.message::<dynkv_proto::StatusReply>().unwrap().warnings, [""; 0]);

    // This gateway has the certificate of an admin.
    let at = start_with(&cluster, Options::default()).await;
    let token =
        |name| Shown::Token(cluster.ca().token(name, dynkv_net::certs::Validity::days(1)).unwrap());
    let reader = client_name(Role::Reader);
    let (limited, reader) = (token(&limited), token(&reader));
    for (shown, target, status, shows_secret) in [
        (&reader, "keys", 200, true),
        (&reader, "keys?bucket=a", 200, false),
        (&reader, "keys?bucket=", 400, false),
        (&reader, "keys?limit=0", 400, false),
        (&reader, "buckets", 200, false),
        (&limited, "keys", 200, false),
        (&limited, "keys?bucket=b", 403, false),
        (&limited, "buckets", 403, false),
        (&Shown::Nothing, "keys", 401, false),
    ] {
        let path = format!("/v1/load/{target}");
        let answer = send(&cluster, at, shown, "GET", &path, "").await.unwrap();
        let text = answer.text();
        assert_eq!((answer.status, text.contains("secret")), (status, shows_secret), "{text}");
        if status == 200 && target != "buckets" {
            assert!(text.contains(r#""key_hex":"ff""#), "{text}");
        }
    }
}
