//! The HTTP gateway: requests and their answers, and requests that are none.

use std::net::SocketAddr;
use std::time::Duration;

use dynkv_client::Client;
use dynkv_http::Options;
use dynkv_net::Role;
use dynkv_node::Node;
use dynkv_tests::{
    cluster::{Cluster, id},
    http::{HttpAnswer, exchange, request, request_bytes, start_gateway},
    wait::{eventually, in_time},
};
use proptest::{
    prelude::*,
    sample::select,
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::Instant};

async fn start() -> (Cluster, Client, SocketAddr) {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Admin).await;
    let nodes = cluster.running().map(Node::id).collect();
    let options = Options { nodes, ..Options::default() };
    let address = start_gateway(client.clone(), options).await;
    (cluster, client, address)
}

async fn get(at: SocketAddr, target: &str) -> HttpAnswer {
    request(at, "GET", target, &[], "").await
}

async fn put(at: SocketAddr, target: &str, headers: &[(&str, &str)], value: &str) -> HttpAnswer {
    request(at, "PUT", target, headers, value).await
}

/// A row of the table of requests: method, target, headers and body, then the status and a part of
/// the answer, headers included.
type Row = (
    &'static str,
    &'static str,
    &'static [(&'static str, &'static str)],
    &'static str,
    u16,
    &'static str,
);

#[tokio::test]
async fn requests_have_their_answers() {
    let (_cluster, _client, at) = start().await;
    let lww: &str = r#"{"conflict":"lww","r":"1"}"#;
    let table: &[Row] = &[
        ("GET", "/v1/kv/b/k", &[], "", 404, "\"code\":\"absent\""),
        ("GET", "/v1/kv/b/k", &[], "", 404, "dynkv-context"),
        ("DELETE", "/v1/kv/b/k", &[], "", 404, "no value"),
        ("PUT", "/v1/kv/b/k", &[("content-type", "text/plain")], "one", 200, "\"replaced\":0"),
        ("GET", "/v1/kv/b/k", &[], "", 200, "text/plain"),
        ("GET", "/v1/kv/b/k?r=3&pr=3", &[], "", 200, "one"),
        ("HEAD", "/v1/kv/b/k", &[], "", 200, "etag"),
        (
            "POST",
            "/v1/kv/b/k?w=3&dw=3&pw=3",
            &[("dynkv-meta-app", "x")],
            "two",
            200,
            "\"replaced\":1",
        ),
        ("GET", "/v1/kv/b/k", &[], "", 200, "dynkv-meta-app"),
        ("PUT", "/v1/kv/b/k?blind", &[], "three", 200, "\"replaced\":null"),
        ("GET", "/v1/kv/b/k", &[], "", 300, "\"value\":\"three\""),
        ("DELETE", "/v1/kv/b/k", &[], "", 200, "\"replaced\":2"),
        ("GET", "/v1/kv/b/k", &[], "", 404, "\"absent\""),
        ("PUT", "/v1/kv/d%C3%BC/%ff%00/x", &[], "bytes", 200, "\"key_hex\":\"ff002f78\""),
        ("GET", "/v1/kv/d%C3%BC/%ff%00%2fx", &[], "", 200, "bytes"),
        // The answer names the mistake in the request.
        ("GET", "/v1/kv/b/k?r=4", &[], "", 400, "above n = 3"),
        ("GET", "/v1/kv/b/k?R=1", &[], "", 400, "use r, read_quorum, pr, quorum, timeout"),
        ("GET", "/v1/kv/b/", &[], "", 400, "the key is empty"),
        ("GET", "/v1/kv/b/k?wait=1s", &[], "", 400, "If-None-Match"),
        ("PUT", "/v1/kv/b/k", &[("dynkv-context", "x")], "v", 400, "context"),
        ("PUT", "/v1/kv/b/k", &[("idempotency-key", "7")], "v", 400, "32 hexadecimal digits"),
        ("DELETE", "/v1/kv/b/k?blind", &[], "", 400, "blind"),
        ("PUT", "/v1/kv/b/flag?blind=False", &[], "v", 200, "\"replaced\":0"),
        ("DELETE", "/v1/kv/b/flag?blind=False", &[], "", 200, "\"replaced\":1"),
        ("PUT", "/v1/kv/b/flag?blind=None", &[], "v", 400, "true or false"),
        ("PATCH", "/v1/kv/b/k", &[], "", 405, "GET, PUT, POST, DELETE"),
        ("PUT", "/v1/kv/b", &[], "", 405, "allow"),
        ("POST", "/livez", &[], "", 405, "allow"),
        ("GET", "/v1/kv", &[], "", 404, "no such path"),
        ("GET", "/v1/nothing", &[], "", 404, "\"code\":\"no_path\""),
        // Only `dyn dev` has it.
        ("GET", "/v1/dev", &[], "", 404, "\"code\":\"no_path\""),
        ("GET", "/v1/kv/b/k", &[("origin", "http://evil.example")], "", 403, "foreign_site"),
        ("GET", "/console/main.js", &[("origin", "http://proxy.example")], "", 200, "import"),
        // Buckets.
        ("GET", "/v1/buckets/b", &[], "", 200, "\"w\":2"),
        ("PUT", "/v1/buckets/b", &[], "{\"w\":4}", 400, "w = 4 is above n = 3"),
        ("PUT", "/v1/buckets/b", &[], "w=2", 400, "JSON object"),
        ("PUT", "/v1/buckets/last", &[], lww, 200, "\"r\":1"),
        ("PUT", "/v1/buckets/strict", &[], "{\"require_context\":true}", 200, "true"),
        ("PUT", "/v1/kv/strict/k", &[], "v", 428, "context_required"),
        ("PUT", "/v1/kv/strict/k?blind", &[], "v", 428, "context_required"),
        ("GET", "/v1/buckets/last", &[], "", 200, "\"conflict\":\"lww\""),
        // This process.
        ("GET", "/", &[], "", 200, "/v1/batch"),
        ("GET", "/livez", &[], "", 200, "true"),
        ("GET", "/readyz", &[], "", 200, "\"ready\":true"),
        // The client prefers the fastest node, so some may have coordinated nothing.
        ("GET", "/metrics", &[], "", 200, "dynkv_requests_total{node=\"n"),
        ("GET", "/metrics", &[], "", 200, "dynkv_requests_in_flight{node=\"n3\"}"),
        ("GET", "/metrics", &[], "", 200, "dynkv_http_requests_total"),
        // Only `dyn` makes reports.
        ("GET", "/v1/status", &[], "", 501, "no_reports"),
    ];
    for (method, target, headers, body, status, expected) in table {
        let answer = request(at, method, target, headers, body).await;
        let shown = format!("{:?}\n{}", answer.headers, answer.text());
        let is_expected =
            shown.contains(expected) || shown.replace("\\\"", "\"").contains(expected);
        let got = answer.status;
        assert!(got == *status && is_expected, "{method} {target}, {expected}: {got} {shown}");
        if answer.status >= 400 && !target.starts_with("/readyz") {
            let problem = answer.json();
            assert_eq!(answer.header("content-type"), "application/problem+json");
            assert_eq!(
                (&problem["outcome"], &problem["status"]),
                (&json!("not_done"), &json!(status))
            );
            assert!(problem["advice"].as_str().unwrap().ends_with('.'), "{problem}");
        }
    }
}

#[tokio::test]
async fn siblings_are_resolved_with_the_context() {
    let (_cluster, client, at) = start().await;
    tokio::try_join!(client.put("b", "k", "milk"), client.put("b", "k", "eggs")).unwrap();
    let both = get(at, "/v1/kv/b/k").await;
    assert_eq!((both.status, both.json()["siblings"].as_array().unwrap().len()), (300, 2));
    assert_eq!(both.json()["context"], both.header("dynkv-context"));

    // A write that the reader has not seen survives.
    client.put("b", "k", "tea").await.unwrap();
    let context = [("dynkv-context", both.header("dynkv-context"))];
    let merged = put(at, "/v1/kv/b/k", &context, "milk, eggs").await;
    assert_eq!(merged.status, 200, "{merged:?}");
    let now = get(at, "/v1/kv/b/k").await.json();
    let mut values: Vec<_> =
        now["siblings"].as_array().unwrap().iter().map(|one| one["value"].clone()).collect();
    values.sort_by_key(Value::to_string);
    assert_eq!(values, [json!("milk, eggs"), json!("tea")]);

    let of_other_key = put(at, "/v1/kv/b/other", &context, "x").await;
    assert_eq!((of_other_key.status, &of_other_key.json()["code"]), (400, &json!("context")));
}

#[tokio::test]
async fn conditions_compare_versions() {
    let (_cluster, _client, at) = start().await;
    let put = async |headers: &[(&str, &str)], value| put(at, "/v1/kv/b/k", headers, value).await;
    let first = put(&[("if-none-match", "*")], "one").await;
    assert_eq!(first.status, 200);
    assert_eq!(put(&[("if-none-match", "*")], "two").await.status, 412);
    let read = get(at, "/v1/kv/b/k").await;
    assert_eq!((read.header("etag"), read.text()), (first.header("etag"), "one".into()));

    let known = read.header("etag");
    let second = put(&[("if-match", known)], "two").await;
    assert_eq!(second.status, 200);
    let late = put(&[("if-match", known)], "three").await;
    assert_eq!((late.status, late.header("etag")), (412, second.header("etag")));
    let current = [("if-none-match", late.header("etag"))];
    assert_eq!(request(at, "GET", "/v1/kv/b/k", &current, "").await.status, 304);
    assert_eq!(get(at, "/v1/kv/b/k").await.text(), "two");
}

#[tokio::test]
async fn reader_waits_for_the_next_change() {
    let (_cluster, client, at) = start().await;
    let first = put(at, "/v1/kv/b/k", &[], "one").await;
    let known = [("if-none-match", first.header("etag"))];
    let begun = Instant::now();
    let same = request(at, "GET", "/v1/kv/b/k?wait=300ms", &known, "").await;
    assert_eq!((same.status, same.header("etag")), (304, first.header("etag")));
    assert!(begun.elapsed() >= Duration::from_millis(300));

    let (changed, written) =
        tokio::join!(request(at, "GET", "/v1/kv/b/k?wait=20s", &known, ""), async {
            client.put("b", "k", "two").await
        });
    written.unwrap();
    assert_eq!(changed.status, 300, "{changed:?}");
}

#[tokio::test]
async fn repeated_put_takes_effect_once() {
    let (_cluster, client, at) = start().await;
    let id = "0123456789abcdef0123456789abcdef";
    let first = put(at, "/v1/kv/b/k", &[("dynkv-put-id", id)], "one").await;
    assert_eq!(first.json()["put_id"], id);
    // Without the context of the first attempt, too.
    let again = put(at, "/v1/kv/b/k", &[("idempotency-key", id)], "one").await;
    assert_eq!(again.json()["dot"], first.json()["dot"], "{again:?}");
    assert_eq!(get(at, "/v1/kv/b/k").await.text(), "one");

    // A value that has replaced it stays.
    let read = client.get("b", "k").await.unwrap();
    client.put("b", "k", "two").context(&read.context).await.unwrap();
    let late = put(at, "/v1/kv/b/k", &[("idempotency-key", id)], "one").await;
    assert_eq!(late.status, 200, "{late:?}");
    assert_eq!(get(at, "/v1/kv/b/k").await.text(), "two");
}

#[tokio::test]
async fn listing_can_be_continued() {
    let (cluster, client, at) = start().await;
    let mut wanted: Vec<String> = (0..50).map(|number| format!("k{number:02}")).collect();
    for key in &wanted {
        client.put("b", key.clone(), "v").await.unwrap();
    }
    client.put("b", "other", "v").await.unwrap();
    let (mut seen, mut after) = (Vec::new(), String::new());
    loop {
        let page = get(at, &format!("/v1/kv/b?prefix=k&limit=7{after}")).await.json_lines();
        let (end, keys) = page.split_last().unwrap();
        assert_eq!((&end["complete"], &end["keys"]), (&json!(true), &json!(keys.len())));
        seen.extend(keys.iter().map(|line| line["key"].as_str().unwrap().to_owned()));
        if end["more"] == json!(false) {
            break;
        }
        after = format!("&after={}", seen.last().unwrap());
    }
    seen.sort();
    wanted.sort();
    assert_eq!(seen, wanted);

    for (query, range, more) in [
        ("ordered&prefix=k", 0..50, false),
        ("from=k10&before=k20", 10..20, false),
        ("from=k10&before=k20&after=k12&limit=3", 13..16, true),
    ] {
        let page = get(at, &format!("/v1/kv/b?{query}")).await.json_lines();
        let (end, keys) = page.split_last().unwrap();
        let keys: Vec<_> = keys.iter().map(|line| line["key"].as_str().unwrap()).collect();
        assert_eq!(keys, wanted[range], "{query}");
        assert_eq!((&end["complete"], &end["more"]), (&json!(true), &json!(more)), "{query}");
    }
    for query in ["from=b&before=a", "ordered=perhaps", "ordered=false&from=a"] {
        assert_eq!(get(at, &format!("/v1/kv/b?{query}")).await.status, 400, "{query}");
    }

    let mut cluster = cluster;
    cluster.stop(id("n1")).await;
    cluster.stop(id("n2")).await;
    let partial = get(at, "/v1/kv/b?timeout=1s&limit=1").await;
    let lines = partial.text();
    assert!(partial.status >= 500 || lines.contains("\"complete\":false"), "{partial:?}");
}

#[tokio::test]
async fn batch_answers_in_order() {
    let (_cluster, _client, at) = start().await;
    let mut lines = String::new();
    for number in 0..40 {
        lines.push_str(&format!("{}\n", json!({"op": "put", "bucket": "b", "key": format!("k{number}"), "value": number.to_string()})));
        // Each operation sees those before it on the same key.
        lines.push_str(&format!(
            "{}\n",
            json!({"op": "get", "bucket": "b", "key": format!("k{number}")})
        ));
    }
    lines.push_str("nonsense\n{\"op\":\"delete\",\"bucket\":\"b\",\"key\":\"k0\"}");
    let answer = request(at, "POST", "/v1/batch", &[], lines).await;
    let results = answer.json_lines();
    assert_eq!(results.len(), 82, "{answer:?}");
    for (number, pair) in results.chunks(2).take(40).enumerate() {
        assert_eq!(pair[0]["replaced"], 0, "{pair:?}");
        assert_eq!(pair[1]["siblings"][0]["value"], number.to_string(), "{pair:?}");
    }
    assert_eq!(results[80]["error"]["code"], "invalid");
    assert_eq!(results[81]["replaced"], 1);
}

#[tokio::test]
async fn failed_write_says_whether_it_was_done() {
    let (mut cluster, _client, at) = start().await;
    cluster.stop(id("n1")).await;
    cluster.stop(id("n2")).await;
    eventually("the gateway knows that too few nodes are up", async || {
        let answer = put(at, "/v1/kv/b/k?blind&timeout=1s", &[], "v").await;
        let problem = answer.json();
        assert!(answer.status >= 500, "{answer:?}");
        if problem["outcome"] == "unknown" {
            assert_eq!(problem["idempotency_key"], answer.header("idempotency-key"));
            return None;
        }
        (problem["outcome"] == "not_done").then_some(())
    })
    .await;
}

#[tokio::test]
async fn too_large_and_abandoned_requests_end() {
    let (_cluster, _client, at) = start().await;
    let large = "x".repeat(1024 * 1024 + 1);
    let refused = put(at, "/v1/kv/b/k", &[], &large).await;
    assert_eq!((refused.status, &refused.json()["code"]), (413, &json!("too_large")));
    assert_eq!(put(at, "/v1/kv/b/k", &[], &large[1..]).await.status, 200);

    for part in [
        "",
        "GET /v1/kv",
        "PUT /v1/kv/b/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\nabc",
    ] {
        let mut stream = TcpStream::connect(at).await.unwrap();
        stream.write_all(part.as_bytes()).await.unwrap();
    }
    eventually("abandoned connections are closed", async || {
        (connections(at).await == 1).then_some(())
    })
    .await;
}

/// The open connections, that of the question included.
async fn connections(at: SocketAddr) -> u64 {
    let metrics = get(at, "/metrics").await.text();
    let value = metrics.lines().find_map(|line| line.strip_prefix("dynkv_http_connections "));
    value.expect("the metric").parse().unwrap()
}

/// Requests that are nearly right, cut or damaged.
fn odd_requests() -> impl Strategy<Value = Vec<u8>> {
    let method = select(vec!["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "get", "X", ""]);
    let path = prop_oneof![
        select(vec![
            "/v1/kv/b/k",
            "/v1/kv/b",
            "/v1/kv/",
            "/v1/kv/%",
            "/v1/batch",
            "/v1/buckets/b",
            "/metrics",
            "/v1/status",
            "/livez",
            "*",
            "//",
            "/v1/kv/b/%ff?r=2",
            "/v1/kv/b?limit=1&after=%00",
        ])
        .prop_map(str::to_owned),
        "/v1/(kv|buckets)/[a-z/%?&=.]{0,20}",
    ];
    let query =
        select(vec!["", "?", "?r=0", "?w=1", "?timeout=1ms", "?blind", "?limit=0", "?wait=1ms"]);
    let header = select(vec![
        ("accept", "*/*"),
        ("dynkv-context", "AAAA"),
        ("if-match", "*"),
        ("if-none-match", "\"absent\""),
        ("idempotency-key", "00000000000000000000000000000000"),
        ("transfer-encoding", "chunked"),
        ("content-length", "5"),
        ("expect", "100-continue"),
        ("dynkv-meta-", "x"),
        ("upgrade", "h2c"),
    ]);
    let body = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..60),
        select(vec![
            "{\"op\":\"get\",\"key\":\"k\"}\n{",
            "{\"r\":2}",
            "5\r\nabcde\r\n0\r\n\r\n",
            "{\"op\":\"put\"}"
        ])
        .prop_map(|text| text.as_bytes().to_vec()),
    ];
    let damage = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3);
    let parts = (method, path, query, prop::collection::vec(header, 0..3), body);
    (parts, damage, any::<prop::sample::Index>(), prop::bool::weighted(0.2)).prop_map(
        |((method, path, query, headers, body), damage, end, is_cut)| {
            let mut bytes = request_bytes("localhost", method, &(path + query), &headers, &body);
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            if is_cut {
                bytes.truncate(end.index(bytes.len()));
            }
            bytes
        },
    )
}

#[tokio::test]
async fn no_request_crashes_the_gateway() {
    let (_cluster, _client, at) = start().await;
    let (strategy, mut runner) = (odd_requests(), TestRunner::deterministic());
    for _ in 0..1000 {
        let bytes = strategy.new_tree(&mut runner).unwrap().current();
        let mut stream = TcpStream::connect(at).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        // Ends requests that are not complete.
        stream.shutdown().await.unwrap();
        in_time("the connection ends", exchange(stream, b"")).await;
    }
    eventually("all connections are closed", async || (connections(at).await == 1).then_some(()))
        .await;
    let metrics = get(at, "/metrics").await.text();
    assert!(metrics.contains("dynkv_http_crashes_total 0"), "{metrics}");
}
