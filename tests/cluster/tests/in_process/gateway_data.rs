//! Expiry, conditions and maps over HTTP.

use std::net::SocketAddr;

use dynkv_http::Options;
use dynkv_net::Role;
use dynkv_proto::PutId;
use dynkv_tests::{
    cluster::Cluster,
    http::{HttpAnswer, request, start_gateway},
    wait::eventually,
};
use futures_util::future::join_all;
use serde_json::{Value, json};

const ABSENT: &str = "00000000000000000000000000000000";

/// A cluster with two gateways.
pub(crate) async fn start() -> (Cluster, [SocketAddr; 2]) {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("lww", "conflict=lww").await;
    let gateways = [gateway(&cluster).await, gateway(&cluster).await];
    (cluster, gateways)
}

pub(crate) async fn gateway(cluster: &Cluster) -> SocketAddr {
    start_gateway(cluster.client(Role::Admin).await, Options::default()).await
}

/// Sends `METHOD TARGET HEADER=VALUE...`, where the target follows `/v1/`.
pub(crate) async fn send(at: SocketAddr, line: &str, body: &str) -> HttpAnswer {
    let words: Vec<&str> = line.split(' ').collect();
    let headers: Vec<_> = words[2..].iter().filter_map(|word| word.split_once('=')).collect();
    request(at, words[0], &format!("/v1/{}", words[1]), &headers, body).await
}

pub(crate) async fn expect(at: SocketAddr, status: u16, line: &str, body: &str) -> HttpAnswer {
    let answer = send(at, line, body).await;
    assert_eq!(answer.status, status, "{line} {body}: {}", answer.text());
    answer
}

pub(crate) async fn batch(at: SocketAddr, line: Value) -> Value {
    expect(at, 200, "POST batch", &line.to_string()).await.json()
}

#[tokio::test]
async fn raised_limit_of_values_holds_at_once() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("b", "value_bytes_max=4").await;
    let at = gateway(&cluster).await;
    expect(at, 413, "PUT kv/b/k", "longer").await;
    cluster.set_bucket("b", "value_bytes_max=8").await;
    expect(at, 200, "PUT kv/b/k", "longer").await;
}

#[tokio::test]
async fn values_expire_and_tell_their_time() {
    let (_cluster, [at, _]) = start().await;
    let refused = expect(at, 400, "PUT kv/b/k?ttl=keep", "v").await;
    assert!(refused.text().contains("only in a put with expires_ms"), "{}", refused.text());
    expect(at, 200, "PUT kv/b/k?ttl=30m", "v").await;
    let read = expect(at, 200, "GET kv/b/k", "").await;
    let left: u64 = read.header("dynkv-ttl-ms").parse().unwrap();
    assert!((1_500_000..1_900_000).contains(&left), "{left}");
    let expires_ms: u64 = read.header("dynkv-expires-ms").parse().unwrap();
    batch(at, json!({"op": "put", "key": "copy", "value": "v", "expires_ms": expires_ms})).await;
    let copy = batch(at, json!({"op": "get", "key": "copy"})).await;
    assert_eq!(copy["siblings"][0]["expires_ms"], expires_ms, "{copy}");

    let properties = expect(at, 200, "PUT buckets/s", r#"{"ttl":"1ms","r":3}"#).await.json();
    assert_eq!(json!([properties["ttl_ms"], properties["r"]]), json!([1, 3]));
    expect(at, 200, "PUT buckets/s", &properties.to_string()).await;
    expect(at, 200, "PUT kv/s/kept?ttl=none", "v").await;
    expect(at, 200, "PUT kv/s/short", "v").await;
    let is_gone = async || (send(at, "GET kv/s/short", "").await.status == 404).then_some(());
    eventually("the value expires", is_gone).await;
    assert_eq!(expect(at, 200, "GET kv/s/kept", "").await.header("dynkv-ttl-ms"), "");
    let properties = expect(at, 200, "PUT buckets/s", r#"{"ttl_ms":null}"#).await.json();
    assert_eq!(properties.get("ttl_ms"), Some(&Value::Null));

    for wrong in ["?ttl=0", "?ttl=101y", "?ttl=1s&expires_ms=1", " dynkv-ttl-ms=5"] {
        expect(at, 400, &format!("PUT kv/b/k{wrong}"), "other").await;
    }
    expect(at, 400, "DELETE kv/b/k?ttl=1s", "").await;
    assert_eq!(expect(at, 200, "GET kv/b/k", "").await.text(), "v");
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn one_of_racing_writers_wins() {
    let (_cluster, gateways) = start().await;
    for key in ["kv/b/k", "kv/lww/k"] {
        let race = async |condition: String| {
            let line = format!("PUT {key}{condition}");
            let write = async |writer: usize| {
                send(gateways[writer % 2], &line, &writer.to_string()).await.status
            };
            let statuses = join_all((0..8).map(write)).await;
            (statuses, send(gateways[0], &format!("GET {key}"), "").await)
        };
        let mut condition = " if-none-match=*".to_owned();
        for round in 0..6 {
            let (statuses, read) = race(condition).await;
            let mut expected = [412; 8];
            expected[read.text().parse::<usize>().unwrap()] = 200;
            assert_eq!(statuses, expected, "{key}, round {round}");
            condition = match round % 2 {
                0 => format!(" if-match={}", read.header("etag")),
                _ => format!("?if_tag={}", read.header("dynkv-tag")),
            };
        }
        // This condition holds for every writer, also after a lost race.
        let statuses = race(" if-match=*".into()).await.0;
        assert_eq!(statuses, [200; 8], "{key}");
    }
}

#[tokio::test]
async fn repeated_condition_gets_its_first_result() {
    let (_cluster, [at, other]) = start().await;
    let mut ids = (1..).map(PutId);
    for (method, body) in [("PUT", "new"), ("DELETE", "")] {
        for by_tag in [false, true] {
            let id = ids.next().unwrap();
            let key = format!("kv/b/{id}?w=3");
            let old = expect(at, 200, &format!("PUT {key}"), "old").await;
            let line = match by_tag {
                true => format!("{method} {key}&if_tag={}", old.header("dynkv-tag")),
                false => format!("{method} {key} if-match={}", old.header("etag")),
            };
            let first = expect(at, 200, &format!("{line} dynkv-put-id={id}"), body).await;
            for is_replaced in [false, true] {
                if is_replaced {
                    expect(at, 200, &format!("PUT {key}"), "later").await;
                }
                let again = expect(other, 200, &format!("{line} idempotency-key={id}"), body).await;
                assert_eq!(again.json()["dot"], first.json()["dot"], "{line}");
            }
            let unseen = ids.next().unwrap();
            expect(other, 412, &format!("{line} idempotency-key={unseen}"), body).await;
            assert_eq!(expect(at, 200, &format!("GET kv/b/{id}"), "").await.text(), "later");
        }
    }
}

#[tokio::test]
async fn condition_replaces_no_unread_value() {
    let (_cluster, [at, _]) = start().await;
    assert_eq!(expect(at, 404, "GET kv/b/k", "").await.header("dynkv-tag"), ABSENT);
    let old = expect(at, 200, &format!("PUT kv/b/k?if_tag={ABSENT}"), "old").await;
    let stale = format!("dynkv-context={}", old.header("dynkv-context"));
    expect(at, 200, "PUT kv/b/k?w=3", "unread").await;
    // A condition is atomic only if its write replaces all values.
    let refused = expect(at, 412, &format!("PUT kv/b/k if-match=* {stale}"), "stale").await;
    assert!(refused.text().contains("Dynkv-Context lacks"), "{}", refused.text());
    expect(at, 412, &format!("DELETE kv/b/k if-match=* {stale}"), "").await;
    expect(at, 400, "PUT kv/b/k?blind if-match=*", "blind").await;
    expect(at, 412, "PUT kv/b/k?blind if-none-match=*", "blind").await;
    expect(at, 200, "PUT kv/b/new?blind if-none-match=*", "blind").await;
    expect(at, 200, &format!("PUT kv/b/k?w=3 {stale}"), "stale").await;
    expect(at, 200, "PUT kv/b/k?w=3&blind", "blind").await;
    expect(at, 200, &format!("DELETE kv/b/k?w=3 {stale}"), "").await;
    let read = expect(at, 300, "GET kv/b/k", "").await;
    assert_eq!(read.json()["siblings"].as_array().unwrap().len(), 3, "{}", read.text());
    assert_eq!(read.header("dynkv-concurrent-delete"), "true");
    assert_eq!(read.json()["concurrent_delete"], true);

    let delete = |tag: &Value| json!({"op": "delete", "bucket": "b", "key": "k", "if_tag": tag});
    let refused = batch(at, delete(&old.json()["tag"])).await;
    assert_eq!(
        json!([refused["error"]["status"], refused["error"]["outcome"]]),
        json!([412, "not_done"])
    );
    assert_eq!(batch(at, delete(&read.json()["tag"])).await["tag"], ABSENT);
    expect(at, 404, "GET kv/b/k", "").await;
}

#[tokio::test]
async fn concurrent_delete_changes_the_etag() {
    let (_cluster, [at, _]) = start().await;
    for (key, status) in [("kv/b/one", 200), ("kv/b/siblings", 300)] {
        let first = expect(at, 200, &format!("PUT {key}?w=3"), "first").await;
        let renewed = expect(at, 200, &format!("PUT {key}?w=3"), "renewed").await;
        assert_eq!(renewed.header("etag"), renewed.json()["dot"].to_string());
        if status == 300 {
            expect(at, 200, &format!("PUT {key}?w=3&blind"), "sibling").await;
        }
        let before = expect(at, status, &format!("GET {key}"), "").await;
        let before = before.header("etag");

        // A slow logout has read only the first value.
        let logout = format!("DELETE {key}?w=3 dynkv-context={}", first.header("dynkv-context"));
        let wait = format!("GET {key}?wait=50s if-none-match={before}");
        let (waited, _) = tokio::join!(expect(at, status, &wait, ""), expect(at, 200, &logout, ""));
        assert_eq!(waited.header("dynkv-concurrent-delete"), "true");
        let after = waited.header("etag");
        expect(at, status, &format!("GET {key} if-none-match={before}"), "").await;
        expect(at, 304, &format!("GET {key} if-none-match={after}"), "").await;
        for method in ["GET", "PUT", "DELETE"] {
            let refused = expect(at, 412, &format!("{method} {key} if-match={before}"), "").await;
            assert_eq!(refused.header("etag"), after);
        }
        let again = expect(at, 200, &format!("PUT {key}?w=3 if-match={after}"), "again").await;
        let read = expect(at, 200, &format!("GET {key}"), "").await;
        assert_eq!(read.header("etag"), again.header("etag"));
    }
}

#[tokio::test]
async fn if_match_passes_again_only_with_its_id() {
    let (_cluster, [at, _]) = start().await;
    let first = expect(at, 200, "PUT kv/b/k if-none-match=*", "v").await;
    let line = format!("PUT kv/b/k if-match={}", first.header("etag"));
    expect(at, 200, &format!("{line} dynkv-put-id={}", PutId(1)), "w").await;
    expect(at, 200, &format!("{line} idempotency-key={}", PutId(1)), "w").await;
    expect(at, 412, &line, "x").await;
}

#[tokio::test]
async fn bucket_accepts_the_properties_that_it_shows() {
    let (_cluster, [at, _]) = start().await;
    let properties = expect(at, 200, "GET buckets/b", "").await.text();
    expect(at, 200, "PUT buckets/b", &properties).await;
}

#[tokio::test]
async fn map_change_takes_effect_once() {
    let (_cluster, [at, other]) = start().await;
    let change = async |at, status, change: Value| {
        expect(at, status, "POST map/b/m?w=3", &change.to_string()).await.json()
    };
    let read = async || expect(at, 200, "GET map/b/m", "").await.json();
    assert_eq!(read().await["fields"], json!({}));
    change(at, 200, json!({"edits": [{"op": "insert", "field": "tea"}]})).await;
    let plain = expect(at, 300, "GET kv/b/m", "").await.json();
    assert!(plain["advice"].as_str().unwrap().contains("/v1/map/"), "{plain}");
    let before = read().await;
    assert_eq!(plain["fields"], before["fields"]);

    let edits = json!([
        {"op": "remove", "field": "tea"},
        {"op": "increment", "field": "milk", "amount": 2},
        {"op": "assign", "field": "logo", "value_base64": "/w=="},
    ]);
    change(at, 400, json!({"edits": edits, "id": before["next_id"]})).await;
    let once = json!({"edits": edits, "id": before["next_id"], "context": before["context"]});
    assert_eq!(change(at, 200, once.clone()).await["id"], before["next_id"]);
    change(at, 200, json!({"edits": [{"op": "assign", "field": "tea", "value": "3"}]})).await;
    change(other, 200, once).await;
    let expected = json!({
        "logo": {"value_base64": "/w==", "values_base64": ["/w=="], "quantity": null},
        "milk": {"value": null, "values": [], "quantity": 2},
        "tea": {"value": "3", "values": ["3"], "quantity": 3},
    });

    let late = "ffffffff-ffff-7fff-bfff-ffffffffffff";
    let increment = json!([{"op": "increment", "field": "milk", "amount": 1}]);
    assert_eq!(
        change(at, 409, json!({"edits": increment, "id": late})).await["code"],
        "change_time"
    );
    for wrong in [
        json!([]),
        json!([{"op": "clear", "field": "tea"}]),
        json!([{"op": "assign", "field": "tea"}]),
    ] {
        change(at, 400, json!({"edits": wrong})).await;
    }
    let body = json!({"edits": increment}).to_string();
    expect(at, 400, &format!("POST map/b/m idempotency-key={ABSENT}"), &body).await;
    expect(at, 400, "PUT kv/b/m", "v").await;
    assert_eq!(read().await["fields"], expected);
}

#[tokio::test]
async fn read_quorum_is_another_name_of_r() {
    let (_cluster, [at, _]) = start().await;
    for name in ["r", "read_quorum"] {
        assert_eq!(
            expect(at, 404, &format!("GET kv/b/k?{name}=3"), "").await.json()["replicas"],
            3
        );
        expect(at, 200, &format!("GET map/b/k?{name}=3"), "").await;
        expect(at, 400, &format!("GET map/b/k?{name}=9"), "").await;
    }
    expect(at, 400, "GET kv/b/k?r=1&read_quorum=1", "").await;
}

#[tokio::test]
async fn busy_map_has_small_headers() {
    let (_cluster, [at, _]) = start().await;
    for _ in 0..60 {
        let read = expect(at, 200, "GET map/b/m", "").await.json();
        let edits = json!([{"op": "assign", "field": "f", "value": "v"}]);
        let change = json!({"edits": edits, "id": read["next_id"], "context": read["context"]});
        expect(at, 200, "POST map/b/m", &change.to_string()).await;
    }
    for (line, status) in [("GET kv/b/m", 300), ("DELETE kv/b/m", 200), ("GET kv/b/m", 404)] {
        let answer = expect(at, status, line, "").await;
        assert!(answer.json()["context"].as_str().unwrap().len() > 1024, "{line}");
        assert!(answer.headers.iter().all(|(_, value)| value.len() < 100), "{answer:?}");
    }
}
