//! Watches through the Rust client and the gateway.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use dynkv_client::{Client, Fetched, Watch, WatchEvent};
use dynkv_http::{Gateway, Listener, Options};
use dynkv_net::Role;
use dynkv_proto::{CursorToken, FailureCode, WatchPoll, WatchStart};
use dynkv_tests::{
    cluster::{Cluster, client_name, id, loopback},
    http::{request, start_gateway},
    wait::{eventually, in_time},
};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::TcpStream,
    sync::oneshot,
};

use crate::support::assert_refused;

/// The next event that is not a mere progress.
async fn next(watch: &mut Watch) -> WatchEvent {
    loop {
        match in_time("an event arrives", watch.next()).await.unwrap() {
            WatchEvent::Progress => {}
            event => return event,
        }
    }
}

/// The next change, which must be one of `key`.
async fn change(watch: &mut Watch, key: &str) -> Fetched {
    match next(watch).await {
        WatchEvent::Change { key: changed, fetched } if changed == key => fetched,
        other => panic!("{other:?} instead of a change of {key}"),
    }
}

/// The keys between a reset and its end.
async fn listing(watch: &mut Watch) -> BTreeMap<Bytes, Fetched> {
    assert_eq!(next(watch).await, WatchEvent::Reset);
    let mut keys = BTreeMap::new();
    loop {
        match next(watch).await {
            WatchEvent::Change { key, fetched } => drop(keys.insert(key, fetched)),
            WatchEvent::Synced => return keys,
            other => panic!("{other:?} during a listing"),
        }
    }
}

/// The sum of a metric of all nodes.
fn metric(cluster: &Cluster, name: &str) -> u64 {
    let of =
        |text: String| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    cluster.running().filter_map(|node| -> Option<u64> { of(node.metrics()) }).sum()
}

#[tokio::test]
async fn listing_is_followed_by_changes() {
    let cluster = Cluster::start(4).await;
    cluster.set_bucket("b", "w=3 pw=3").await;
    let client = cluster.client(Role::Writer).await;
    client.put("b", "other", "v").await.unwrap();
    client.put("b", "k-expired", "v").ttl(Duration::from_millis(1)).await.unwrap();
    let deleted = client.put("b", "k-deleted", "v").await.unwrap();
    client.delete("b", "k-deleted").context(&deleted.context).await.unwrap();
    // More keys and bytes than an answer has.
    for number in 0..80 {
        client.put("b", format!("k{number}"), vec![number; 10_000]).await.unwrap();
    }
    let mut watch = client.watch("b").prefix("k");
    let keys = listing(&mut watch).await;
    assert_eq!(keys.len(), 80, "{:?}", keys.keys());
    assert_eq!(keys[&b"k7"[..]].value().unwrap(), &vec![7; 10_000]);

    client.put("b", "other", "w").await.unwrap();
    client.put("c", "k", "w").await.unwrap();
    client.put("b", "k", "new").ttl(Duration::from_secs(3600)).await.unwrap();
    let new = change(&mut watch, "k").await;
    assert_eq!(new.value().unwrap(), "new");
    assert!(new.siblings[0].ttl.is_some() && new.siblings[0].meta.is_empty(), "{new:?}");

    // Another client continues, and the context of an event serves for a write.
    let cursor = watch.position().unwrap().to_string();
    client.delete("b", "k").context(&new.context).await.unwrap();
    let reader = cluster.client(Role::Reader).await;
    let mut resumed = reader.watch("b").prefix("k").cursor(cursor.parse().unwrap());
    assert!(change(&mut resumed, "k").await.is_absent());
    let mut other = reader.watch("b").cursor(cursor.parse().unwrap());
    assert_refused(other.next().await, FailureCode::Invalid);
}

#[tokio::test]
async fn slow_consumer_gets_a_reset() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(Role::Writer).await;
    let mut watch = client.watch("b").skip_existing();
    assert_eq!(next(&mut watch).await, WatchEvent::Synced);
    // With so many logs, each has room for some 250 short keys.
    let peer = cluster.connect(id("n1"), Role::Reader).await;
    for number in 0..1000 {
        peer.ask(&WatchStart { bucket: format!("b{number}") }, Bytes::new()).await.unwrap();
    }
    for number in 0..40 {
        client.put("b", format!("{number:0500}"), "v").dw(0).await.unwrap();
    }
    assert!(metric(&cluster, "dynkv_watch_log_dropped_total") > 0);
    assert_eq!(listing(&mut watch).await.len(), 40);
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn idle_watches_hinder_no_request_or_stop() {
    const WATCHES: u64 = 1100;
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client(Role::Writer).await;
    let mut tasks = Vec::new();
    for number in 0..WATCHES {
        let mut watch = client.watch("b").prefix(format!("{number}/")).skip_existing();
        assert_eq!(next(&mut watch).await, WatchEvent::Synced);
        tasks.push(tokio::spawn(async move { (watch.next().await.unwrap(), watch) }));
    }
    let waits = async || (metric(&cluster, "dynkv_watch_polls") == WATCHES).then_some(());
    eventually("all polls wait", waits).await;
    // A listing shares their stream, which has 1,024 places.
    client.list("b").next().await.unwrap().unwrap();
    client.put("b", "7/k", "v").await.unwrap();
    let (event, mut watch) = in_time("one watch wakes", tasks.swap_remove(7)).await.unwrap();
    assert!(matches!(event, WatchEvent::Change { .. }), "{event:?}");
    assert_eq!(metric(&cluster, "dynkv_watch_keys_sent_total"), 1);
    in_time("the node stops", cluster.stop(id("n1"))).await;
    tasks.iter().for_each(tokio::task::JoinHandle::abort);

    assert!(matches!(next(&mut watch).await, WatchEvent::Stalled { .. }));
    cluster.restart_in_place(id("n1")).await;
    // The stop was graceful, so the watch continues without a reset.
    eventually("the node takes a put", async || client.put("b", "7/l", "v").await.ok()).await;
    change(&mut watch, "7/l").await;
    client.close().await;
    in_time("the watch ends", async { while watch.next().await.is_ok() {} }).await;
}

#[tokio::test]
async fn watch_needs_the_right_and_the_feature() {
    let cluster = Cluster::start(1).await;
    let name = client_name(Role::Reader).limited_to(["a"]).unwrap();
    let (mut file, issued) = (cluster.file(Role::Reader), cluster.issue(&name));
    (file.certificate, file.key) = (issued.cert_pem, issued.key_pem);
    let client = Client::connect(&file).await.unwrap();
    assert!(listing(&mut client.watch("a")).await.is_empty());
    assert_refused(client.watch("b").next().await, FailureCode::Forbidden);
    assert_refused(client.watch("a/b").next().await, FailureCode::Invalid);
    let (bucket, prefix, partitions) = ("b".into(), "".into(), [0].into_iter().collect());
    let poll =
        WatchPoll { bucket, prefix, partitions, log: 0, position: 0, reserved: (), wait_ms: 0 };
    let peer = cluster.connect_as(id("n1"), &name).await;
    assert_eq!(peer.ask(&poll, Bytes::new()).await.unwrap_err().code, FailureCode::Forbidden);
}

/// A stream of server-sent events.
struct Events(Lines<BufReader<TcpStream>>);

impl Events {
    async fn open(at: SocketAddr, target: &str, last_id: &str) -> Events {
        // HTTP/1.0 has no chunks.
        let head =
            format!("GET {target} HTTP/1.0\r\nhost: {at}\r\nlast-event-id: {last_id}\r\n\r\n");
        Events::send(at, &head).await
    }

    async fn post(at: SocketAddr, body: &str) -> Events {
        let head = format!("POST /v1/watch/b HTTP/1.0\r\nhost: {at}\r\ncontent-length");
        Events::send(at, &format!("{head}: {}\r\n\r\n{body}", body.len())).await
    }

    async fn send(at: SocketAddr, request: &str) -> Events {
        let mut stream = TcpStream::connect(at).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut events = Events(BufReader::new(stream).lines());
        assert_eq!(events.next().await["content-type"], "text/event-stream");
        events
    }

    /// The fields up to the next empty line. None at the end of the stream.
    async fn next(&mut self) -> BTreeMap<String, String> {
        let mut fields = BTreeMap::new();
        while let Some(line) = in_time("a line arrives", self.0.next_line()).await.unwrap()
            && !line.is_empty()
        {
            fields.extend(line.split_once(": ").map(|(name, text)| (name.into(), text.into())));
        }
        fields
    }
}

#[tokio::test]
async fn gateway_sends_events_until_it_stops() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(Role::Writer).await;
    let listener = Listener::bind_local(loopback()).await.unwrap();
    let (at, (stop, stopped)) = (listener.local_addr().unwrap(), oneshot::channel::<()>());
    let gateway = Gateway::new(client.clone(), Options::default());
    let serving = tokio::spawn(listener.serve(gateway, async { drop(stopped.await) }));
    client.put("b", "k\n1", "one\n\nevent: reset").await.unwrap();

    let mut events = Events::open(at, "/v1/watch/b?prefix=k", "").await;
    assert_eq!(events.next().await["event"], "reset");
    let data: Value = serde_json::from_str(&events.next().await["data"]).unwrap();
    assert_eq!(data["key"], "k\n1");
    assert_eq!(data["siblings"][0]["value"], "one\n\nevent: reset");
    let synced = events.next().await;
    assert_eq!(synced["event"], "synced");

    client.put("b", "k2", "two").await.unwrap();
    // A browser that reconnects sends its first URL again.
    let mut events = Events::open(at, "/v1/watch/b?prefix=k&cursor=old", &synced["id"]).await;
    assert_eq!(events.next().await["event"], "progress");
    let change = events.next().await;
    assert!(change["data"].contains("two") && change["id"] != synced["id"], "{change:?}");

    for query in ["cursor=old", "prefx=k", &format!("cursor={}", synced["id"])] {
        let answer = request(at, "GET", &format!("/v1/watch/b?{query}"), &[], "").await;
        assert_eq!(answer.status, 400, "{query}: {answer:?}");
    }
    drop(stop);
    assert!(events.next().await.is_empty());
    in_time("the listener stops", serving).await.unwrap();
}

/// Watches the bucket `one` after a pause. Returns what comes in place of its key, if anything.
async fn refusal_of_watch(at: SocketAddr) -> Option<BTreeMap<String, String>> {
    tokio::time::sleep(Duration::from_millis(200)).await;
    let mut events = Events::open(at, "/v1/watch/one", "").await;
    assert_eq!(events.next().await["event"], "reset");
    Some(events.next().await).filter(|event| event["event"] != "change")
}

#[tokio::test]
async fn values_for_a_stalled_watch_count_against_the_gateways_memory() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(Role::Writer).await;
    // Room for one of the values.
    let options = Options { body_bytes_max: 1_500_000, ..Options::default() };
    let at = start_gateway(client.clone(), options).await;
    // More than the buffers of a socket hold.
    for number in 0..24 {
        client.put("many", format!("k{number}"), vec![b'v'; 1_000_000]).await.unwrap();
    }
    client.put("one", "k", vec![b'v'; 1_000_000]).await.unwrap();
    // A watch that finds no room ends, so it may take several until one stalls with a value.
    let mut stalled = Vec::new();
    let refusal = in_time("the memory is used up", async {
        loop {
            stalled.push(Events::open(at, "/v1/watch/many", "").await);
            if let Some(refusal) = refusal_of_watch(at).await {
                return refusal;
            }
        }
    });
    let refusal = refusal.await;
    assert!(refusal["data"].contains("overloaded") && !refusal.contains_key("id"), "{refusal:?}");
    drop(stalled);
    let is_served = async { while refusal_of_watch(at).await.is_some() {} };
    in_time("the memory is free again", is_served).await;
}

#[tokio::test]
async fn cursor_of_1000_nodes_travels_in_the_body() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(Role::Writer).await;
    let at = start_gateway(client.clone(), Options::default()).await;
    let mut events = Events::post(at, "").await;
    assert_eq!(events.next().await["event"], "reset");
    let short = events.next().await["id"].clone();
    let mut cursor =
        CursorToken::decode(&BASE64URL_NOPAD.decode(short.as_bytes()).unwrap()).unwrap();
    cursor.logs.extend((1..1000).map(|node| (id(&format!("n{node:063}")), 0, 0)));
    let long = BASE64URL_NOPAD.encode(&cursor.encode());

    client.put("b", "k", "missed").await.unwrap();
    let mut events = Events::post(at, &short).await;
    assert_eq!(events.next().await["event"], "progress");
    assert!(events.next().await["data"].contains("missed"));
    // The other nodes are no members, so their logs have ended.
    assert_eq!(Events::post(at, &long).await.next().await["event"], "reset");
    let refused = request(at, "POST", "/v1/watch/other", &[], &long).await;
    assert!(refused.json().to_string().contains("of another bucket"), "{refused:?}");
}
