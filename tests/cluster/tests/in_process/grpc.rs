//! The gRPC interface, and HTTP/2 connections that behave badly.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use dynkv_client::Client;
use dynkv_http::{
    Options,
    grpc::generated::{
        BatchReply, BatchRequest, DeleteRequest, Error, GetReply, GetRequest, ListReply,
        ListRequest, Operation, Outcome, PutRequest, WriteReply, batch_reply, operation,
    },
};
use dynkv_net::Role;
use dynkv_node::Node;
use dynkv_tests::{
    cluster::Cluster,
    grpc::{Http2, frame, next_message},
    http::{exchange, request, start_gateway},
    wait::{eventually, in_time},
};
use http_body_util::BodyExt;
use proptest::{
    prelude::*,
    sample::select,
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

const GET: &str = "/dynkv.v1.Store/Get";
const PUT: &str = "/dynkv.v1.Store/Put";

async fn start() -> (Cluster, Client, SocketAddr) {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Admin).await;
    let nodes = cluster.running().map(Node::id).collect();
    let address = start_gateway(client.clone(), Options { nodes, ..Options::default() }).await;
    (cluster, client, address)
}

async fn connect(at: SocketAddr) -> Http2 {
    Http2::new(TcpStream::connect(at).await.unwrap(), &at.to_string()).await.unwrap()
}

fn key(key: &str) -> GetRequest {
    GetRequest { bucket: "b".into(), key: key.to_owned().into(), ..Default::default() }
}

fn value(key: &str, value: &str) -> PutRequest {
    let (bucket, key, value) = ("b".into(), key.to_owned().into(), value.to_owned().into());
    PutRequest { bucket, key, value, ..Default::default() }
}

fn values(reply: &GetReply) -> Vec<&[u8]> {
    let mut values: Vec<_> = reply.siblings.iter().map(|sibling| &sibling.value[..]).collect();
    values.sort_unstable();
    values
}

#[tokio::test]
async fn siblings_are_resolved_over_grpc() {
    let (_cluster, _client, at) = start().await;
    let mut grpc = connect(at).await;
    let absent = grpc.call::<GetReply>(GET, &[], &key("k")).await;
    assert_eq!((absent.code, values(&absent.messages[0])), (0, vec![]));

    let mut put = value("k", "milk");
    put.content_type = "text/plain".into();
    put.meta.insert("app".into(), "shop".into());
    let written = grpc.call::<WriteReply>(PUT, &[], &put).await;
    assert_eq!((written.code, written.messages[0].replaced), (0, Some(0)), "{written:?}");
    let blind = PutRequest { blind: true, ..value("k", "eggs") };
    assert_eq!(grpc.call::<WriteReply>(PUT, &[], &blind).await.code, 0);

    let both = grpc.call::<GetReply>(GET, &[], &key("k")).await.messages.remove(0);
    assert_eq!(values(&both), [b"eggs", b"milk"]);
    let milk = both.siblings.iter().find(|sibling| sibling.value == "milk").unwrap();
    assert_eq!((&milk.content_type[..], &milk.meta["app"][..]), ("text/plain", "shop"));

    // The context is that of the HTTP interface.
    let context = [("dynkv-context", &both.context[..])];
    assert_eq!(request(at, "PUT", "/v1/kv/b/k", &context, "both").await.status, 200);
    let merged = grpc.call::<GetReply>(GET, &[], &key("k")).await.messages.remove(0);
    assert_eq!(values(&merged), [b"both"]);

    let delete = DeleteRequest {
        bucket: "b".into(),
        key: "k".into(),
        context: merged.context,
        ..Default::default()
    };
    let deleted = grpc.call::<WriteReply>("/dynkv.v1.Store/Delete", &[], &delete).await;
    assert_eq!(deleted.code, 0, "{deleted:?}");
    assert_eq!(request(at, "GET", "/v1/kv/b/k", &[], "").await.status, 404);
}

#[tokio::test]
async fn errors_have_an_outcome() {
    let (_cluster, _client, at) = start().await;
    let mut grpc = connect(at).await;
    let strict = GetRequest { r: Some(4), ..key("k") };
    let refused = grpc.call::<GetReply>(GET, &[], &strict).await;
    assert_eq!((refused.code, refused.text("dynkv-code")), (3, "invalid"), "{refused:?}");
    assert_eq!(refused.text("dynkv-outcome"), "not_done");

    let id = "0123456789abcdef0123456789abcdef";
    for (request, expected) in [
        (PutRequest { w: Some(300), ..value("k", "v") }, "w is 300"),
        (PutRequest { context: "x".into(), ..value("k", "v") }, "context"),
        (PutRequest { put_id: "7".into(), ..value("k", "v") }, "32 hexadecimal digits"),
        (PutRequest { put_id: id.into(), retry_of: id.into(), ..value("k", "v") }, "either"),
        (PutRequest { bucket: "a/b".into(), ..value("k", "v") }, "a/b"),
        (value("k", &"x".repeat(1024 * 1024 + 1)), "bytes"),
    ] {
        let refused = grpc.call::<WriteReply>(PUT, &[], &request).await;
        let message = refused.text("grpc-message").replace("%20", " ");
        assert!(refused.code == 3 && message.contains(expected), "{expected}: {refused:?}");
    }
    let late = grpc.call::<GetReply>(GET, &[("grpc-timeout", "1u")], &key("k")).await;
    assert!([0, 4].contains(&late.code), "{late:?}");

    let first = PutRequest { put_id: id.into(), ..value("k", "v") };
    let first = grpc.call::<WriteReply>(PUT, &[], &first).await.messages.remove(0);
    let again = PutRequest { retry_of: id.into(), ..value("k", "v") };
    let again = grpc.call::<WriteReply>(PUT, &[], &again).await.messages.remove(0);
    assert_eq!((first.dot, &first.put_id[..]), (again.dot, id));
}

#[tokio::test]
async fn lists_and_batches_are_streams() {
    let (_cluster, _client, at) = start().await;
    let mut grpc = connect(at).await;
    let put = |number| Operation {
        operation: Some(operation::Operation::Put(value(&format!("k{number}"), "v"))),
    };
    let get = |name| Operation { operation: Some(operation::Operation::Get(key(name))) };
    let mut operations: Vec<_> = (0..20).map(put).collect();
    operations.extend([get("k7"), Operation::default()]);
    let batch = BatchRequest { operations };
    let results = grpc.call::<BatchReply>("/dynkv.v1.Store/Batch", &[], &batch).await.messages;
    assert_eq!(results.len(), 22);
    for result in &results[..20] {
        assert!(matches!(result.result, Some(batch_reply::Result::Write(_))), "{result:?}");
    }
    let Some(batch_reply::Result::Get(read)) = &results[20].result else { panic!("{results:?}") };
    assert_eq!(values(read), [b"v"]);
    let Some(batch_reply::Result::Error(Error { code, outcome, .. })) = &results[21].result else {
        panic!("{results:?}");
    };
    assert_eq!((&code[..], *outcome), ("invalid", i32::from(Outcome::NotDone)));
    let excess = BatchRequest { operations: vec![Operation::default(); 100_001] };
    let refused = grpc.call::<BatchReply>("/dynkv.v1.Store/Batch", &[], &excess).await;
    assert!(refused.code == 3 && refused.text("grpc-message").contains("100000"), "{refused:?}");

    let list =
        |limit, after| ListRequest { bucket: "b".into(), limit, after, ..Default::default() };
    let all = grpc.call::<ListReply>("/dynkv.v1.Store/List", &[], &list(0, Bytes::new())).await;
    let end = all.messages.last().unwrap().end.clone().unwrap();
    assert_eq!((end.complete, end.keys, end.more), (true, 20, false), "{all:?}");
    let first = grpc.call::<ListReply>("/dynkv.v1.Store/List", &[], &list(5, Bytes::new())).await;
    let after = first.messages.iter().flat_map(|message| &message.keys).next_back().unwrap();
    let rest = grpc.call::<ListReply>("/dynkv.v1.Store/List", &[], &list(0, after.clone())).await;
    assert_eq!(rest.messages.last().unwrap().end.as_ref().unwrap().keys, 15);

    let mut keys: Vec<_> = all.messages.into_iter().flat_map(|message| message.keys).collect();
    keys.sort();
    let range = ListRequest {
        bucket: "b".into(),
        from: keys[3].clone(),
        before: keys[9].clone(),
        ..Default::default()
    };
    let ordered = grpc.call::<ListReply>("/dynkv.v1.Store/List", &[], &range).await;
    assert_eq!(ordered.messages[0].keys, keys[3..9]);
}

#[tokio::test]
async fn watch_returns_each_change() {
    let (_cluster, client, at) = start().await;
    let mut grpc = connect(at).await;
    let headers = [("content-type", "application/grpc")];
    let answer = grpc.send("POST", "/dynkv.v1.Store/Watch", &headers, frame(&key("k"))).await;
    let mut body = answer.unwrap().into_body();
    let mut received = BytesMut::new();
    for expected in [vec![], vec![&b"one"[..]], vec![b"one", b"two"]] {
        let reply: GetReply = loop {
            let mut bytes = received.split().freeze();
            if let Some(message) = next_message(&mut bytes) {
                break message;
            }
            received.extend_from_slice(&bytes);
            let frame = in_time("the key changes", body.frame()).await.unwrap().unwrap();
            received.extend_from_slice(frame.data_ref().unwrap());
        };
        assert_eq!(values(&reply), expected);
        let next = if expected.is_empty() { "one" } else { "two" };
        client.put("b", "k", next).await.unwrap();
    }
    // The gateway notices that the client is gone.
    drop((body, grpc));
    eventually("nothing waits", async || metric(at, "dynkv_http_waiting", 0).await).await;
}

#[tokio::test]
async fn standard_services_answer() {
    let (_cluster, _client, at) = start().await;
    let mut grpc = connect(at).await;
    let check = HealthCheckRequest::default();
    let health = "/grpc.health.v1.Health/Check";
    let healthy = grpc.call::<HealthCheckResponse>(health, &[], &check).await;
    assert_eq!(healthy.messages, [HealthCheckResponse { status: 1 }]);
    let unknown = HealthCheckRequest { service: "x".into() };
    assert_eq!(grpc.call::<HealthCheckResponse>(health, &[], &unknown).await.code, 5);

    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, ServerReflectionResponse, server_reflection_request,
    };
    let list = ServerReflectionRequest {
        message_request: Some(server_reflection_request::MessageRequest::ListServices("".into())),
        ..Default::default()
    };
    let path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    let services = grpc.call::<ServerReflectionResponse>(path, &[], &list).await;
    let shown = format!("{services:?}");
    assert!(shown.contains("dynkv.v1.Store") && shown.contains("grpc.health.v1.Health"), "{shown}");

    // Ordinary requests work over HTTP/2, too, and web pages of other sites are refused.
    assert_eq!(grpc.send("GET", "/readyz", &[], "").await.unwrap().status(), 200);
    let foreign = [("origin", "http://evil.example")];
    assert_eq!(grpc.send("GET", "/v1/kv/b/k", &foreign, "").await.unwrap().status(), 403);
    let mut evil = Http2::new(TcpStream::connect(at).await.unwrap(), "evil.example").await.unwrap();
    assert_eq!(evil.call::<GetReply>(GET, &[], &key("k")).await.code, 7);
}

/// `Some` if a metric of the gateway has this value.
async fn metric(at: SocketAddr, name: &str, wanted: u64) -> Option<()> {
    let metrics = request(at, "GET", "/metrics", &[], "").await.text();
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    (line.expect("the metric") == wanted.to_string()).then_some(())
}

/// The first bytes of HTTP/2, and empty settings.
const BEGIN: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Frames of HTTP/2 that are nearly right, cut or damaged.
fn odd_connections() -> impl Strategy<Value = Vec<u8>> {
    // Indexed headers: POST, GET, http, / and an authority.
    let fields = select(vec![
        b"\x83\x86\x84\x41\x09localhost".to_vec(),
        b"\x82\x86\x84\x41\x09localhost".to_vec(),
        b"\x83\x86\x04\x13/dynkv.v1.Store/Get\x41\x09localhost\x5f\x10application/grpc".to_vec(),
        b"\x83\x86\x04\x09/v1/batch\x41\x09localhost".to_vec(),
        b"\x82\x82\xff\xff\xff\xff\xff".to_vec(),
        vec![],
    ]);
    let payload = prop_oneof![
        2 => fields,
        1 => prop::collection::vec(any::<u8>(), 0..40),
        1 => Just(frame(&key("k")).to_vec()),
        1 => Just(b"\0\xff\xff\xff\xffx".to_vec()),
    ];
    // Types beyond 9 do not exist.
    let one = (0..11u8, any::<u8>(), select(vec![0, 1, 3, 5, u32::MAX]), payload);
    let frames = prop::collection::vec(one, 0..8);
    let damage = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3);
    (frames, damage, any::<prop::sample::Index>(), prop::bool::weighted(0.2)).prop_map(
        |(frames, damage, end, is_cut)| {
            let mut bytes = BEGIN.to_vec();
            for (kind, flags, stream, payload) in frames {
                bytes.extend(&(payload.len() as u32).to_be_bytes()[1..]);
                bytes.extend([kind, flags]);
                bytes.extend(stream.to_be_bytes());
                bytes.extend(payload);
            }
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
async fn no_frame_crashes_the_gateway() {
    let (_cluster, _client, at) = start().await;
    let (strategy, mut runner) = (odd_connections(), TestRunner::deterministic());
    for _ in 0..1000 {
        let bytes = strategy.new_tree(&mut runner).unwrap().current();
        let mut stream = TcpStream::connect(at).await.unwrap();
        // The gateway may refuse the connection before it has read everything.
        let _ = stream.write_all(&bytes).await;
        let _ = stream.shutdown().await;
        in_time("the connection ends", exchange(stream, b"")).await;
    }
    eventually("all connections are closed", async || {
        metric(at, "dynkv_http_connections", 1).await
    })
    .await;
    metric(at, "dynkv_http_crashes_total", 0).await.expect("no crash");
    metric(at, "dynkv_http_body_bytes", 0).await.expect("no memory is lost");
}

#[tokio::test]
async fn abandoned_calls_free_their_memory() {
    let (_cluster, client, at) = start().await;
    client.put("b", "large", vec![7; 1 << 20]).await.unwrap();
    let headers = [("content-type", "application/grpc")];
    let mut grpc = connect(at).await;
    // Answers that are not read. Their windows are smaller than the value.
    let mut unread = Vec::new();
    for _ in 0..20 {
        unread.push(grpc.send("POST", GET, &headers, frame(&key("large"))).await.unwrap());
    }
    let metrics = request(at, "GET", "/metrics", &[], "").await.text();
    assert!(!metrics.contains("dynkv_http_body_bytes 0"), "{metrics}");
    drop((unread, grpc));
    eventually("the memory is free", async || metric(at, "dynkv_http_body_bytes", 0).await).await;
}
