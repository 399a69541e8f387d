//! A map that is full of tallies accepts the contexts of its reads, while a member is down.

use std::net::SocketAddr;

use dynkv_http::grpc::generated::{
    ChangeMapRequest, DeleteRequest, GetRequest, MapEdit, MapReply, WriteReply, map_edit,
};
use dynkv_proto::{Actor, Element, State, TALLIES_MAX, TALLY_START};
use dynkv_tests::{
    cluster::{Cluster, id},
    grpc::Http2,
};
use dynkv_vclock::{CausalContext, Dot, HybridTime, Siblings};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::{
    gateway_data::{expect, gateway},
    support::merge_state,
};

const FIELDS: usize = 900;
const MAP: &str = "map/b/k?timeout=60s";
const PATIENT: &[(&str, &str)] = &[("grpc-timeout", "60S")];

fn field(number: usize) -> String {
    format!("{number:0200}")
}

/// All tallies that a map may have, each with `units`, and the entries of `emptied` further ones.
fn full(units: i64, emptied: usize) -> State {
    let dot = |number: usize| {
        let tally = Actor(u64::MAX - (number / 1000) as u64, 1).tally((number % 1000) as u16);
        Dot::new(tally, TALLY_START + units.unsigned_abs())
    };
    let seen = (0..TALLIES_MAX + emptied).map(dot).map(|dot| (dot.actor, dot.counter));
    let tallies = (0..TALLIES_MAX).map(|number| {
        let element = Element { field: field(number % FIELDS), value: None, amount: units };
        (dot(number), element.to_tally(&dot(number), HybridTime::from_u64(1)))
    });
    Siblings::from_parts(CausalContext::from_parts(seen, []), tallies).into()
}

async fn store(cluster: &Cluster, state: &State) {
    for node in ["n1", "n2"] {
        merge_state(cluster, id(node), "k", state).await;
    }
}

async fn start(emptied: usize) -> (Cluster, SocketAddr) {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(id("n3")).await;
    store(&cluster, &full(1, emptied)).await;
    let at = gateway(&cluster).await;
    (cluster, at)
}

async fn grpc(at: SocketAddr) -> Http2 {
    Http2::new(TcpStream::connect(at).await.unwrap(), &at.to_string()).await.unwrap()
}

async fn read(at: SocketAddr) -> Value {
    expect(at, 200, &format!("GET {MAP}"), "").await.json()
}

async fn change(at: SocketAddr, status: u16, body: Value) -> String {
    expect(at, status, &format!("POST {MAP}"), &body.to_string()).await.text()
}

/// The first field has five tallies, and the last one four.
fn quantities(map: &Value) -> [Option<i64>; 3] {
    [0, 1, FIELDS - 1].map(|number| map["fields"][field(number)]["quantity"].as_i64())
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn changes_replace_what_they_have_read() {
    let (cluster, at) = start(2000).await;
    let first = read(at).await;
    let context = &first["context"];
    assert!(context.as_str().unwrap().len() > 1 << 20);
    let request = GetRequest { bucket: "b".into(), key: "k".into(), ..Default::default() };
    let got = grpc(at).await.call::<MapReply>("/dynkv.v1.Store/GetMap", PATIENT, &request).await;
    // Each tally gets two units that neither read has seen.
    store(&cluster, &full(3, 0)).await;

    let edits = json!([{"op": "assign", "field": field(0), "value": "100"}]);
    change(at, 200, json!({"edits": edits, "context": context, "id": first["next_id"]})).await;
    let removal = ChangeMapRequest {
        bucket: "b".into(),
        key: "k".into(),
        edits: vec![MapEdit { field: field(1), op: Some(map_edit::Op::Remove(true)) }],
        context: got.messages[0].context.clone(),
        ..Default::default()
    };
    let removed = grpc(at).await.call::<()>("/dynkv.v1.Store/ChangeMap", PATIENT, &removal).await;
    assert_eq!(removed.code, 0, "{removed:?}");
    let second = read(at).await;
    assert_eq!(quantities(&second), [Some(110), Some(10), Some(12)]);

    let clear = json!([{"op": "clear"}]);
    change(at, 200, json!({"edits": clear, "context": context, "id": second["next_id"]})).await;
    assert_eq!(quantities(&read(at).await), [Some(110), Some(10), Some(8)]);
    change(at, 200, json!({"edits": clear})).await;
    assert_eq!(read(at).await["fields"], json!({}));
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn deletes_remove_what_they_have_read() {
    let (cluster, at) = start(50_000).await;
    let first = expect(at, 300, "GET kv/b/k?timeout=60s", "").await.json();
    store(&cluster, &full(3, 0)).await;

    let mut line = json!({"op": "delete", "bucket": "b", "key": "k", "timeout_ms": 60_000});
    line["context"] = first["context"].clone();
    let deleted = expect(at, 200, "POST batch", &line.to_string()).await.json();
    assert_eq!(deleted["error"], Value::Null);
    assert_eq!(quantities(&read(at).await), [Some(10), Some(10), Some(8)]);

    let request = DeleteRequest { bucket: "b".into(), key: "k".into(), ..Default::default() };
    let mut grpc = grpc(at).await;
    let deleted = grpc.call::<WriteReply>("/dynkv.v1.Store/Delete", PATIENT, &request).await;
    assert_eq!(deleted.code, 0, "{:?}", deleted.metadata);
    assert_eq!(read(at).await["fields"], json!({}));

    // More entries would make the map undeletable at some time.
    let edits = json!([{"op": "increment", "field": "n", "amount": 1}]);
    let refused = change(at, 409, json!({"edits": edits, "without_id": true})).await;
    assert!(refused.contains("the limit is 40000"), "{refused}");
}
