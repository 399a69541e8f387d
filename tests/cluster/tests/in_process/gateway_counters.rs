//! Touches, lifetimes of maps, changes without an id, and counters over HTTP.

use std::net::SocketAddr;

use dynkv_tests::{cluster::id, wait::eventually};
use serde_json::{Value, json};

use crate::gateway_data::{batch, expect, send, start};

const HOUR_MS: u64 = 3_600_000;

/// The `ttl_ms` of an answer, rounded to hours.
fn hours(answer: &Value) -> Option<u64> {
    answer["ttl_ms"].as_u64().map(|ms| (ms + HOUR_MS / 2) / HOUR_MS)
}

async fn get(at: SocketAddr, target: &str) -> Value {
    expect(at, 200, &format!("GET {target}"), "").await.json()
}

async fn post(at: SocketAddr, status: u16, target: &str, body: Value) -> Value {
    expect(at, status, &format!("POST {target}"), &body.to_string()).await.json()
}

fn increment(mut members: Value) -> Value {
    members["edits"] = json!([{"op": "increment", "field": "n", "amount": 1}]);
    members
}

#[tokio::test]
async fn touch_prolongs_and_keeps_the_etag() {
    let (_cluster, [at, _]) = start().await;
    let put = expect(at, 200, "PUT kv/b/k?ttl=1h", "v").await;
    let touch = async |target| expect(at, 200, &format!("POST touch/{target}"), "").await.json();
    assert_eq!(hours(&touch("b/k?ttl=2h&w=3").await), Some(2));
    assert_eq!(hours(&touch("b/k?ttl=1s").await), Some(2));

    let known = format!("GET kv/b/k?touch=3h if-none-match={}", put.header("etag"));
    let same = expect(at, 304, &known, "").await;
    assert!(same.header("dynkv-ttl-ms").parse::<u64>().unwrap() > 5 * HOUR_MS / 2);
    let read = expect(at, 200, "GET kv/b/k?touch=4h", "").await;
    assert_eq!((read.text(), read.header("cache-control")), ("v".into(), "no-store"));
    assert_eq!(read.header("etag"), format!("{}", put.json()["dot"]));
    let line = batch(at, json!({"op": "get", "bucket": "b", "key": "k", "touch": "5h"})).await;
    assert_eq!(hours(&line["siblings"][0]), Some(5));

    for (status, line, body) in [
        (400, "POST touch/b/k", ""),
        (400, "POST touch/b/k?ttl=none", ""),
        (400, "POST touch/b/k?ttl=9h if-match=*", ""),
        (413, "POST touch/b/k?ttl=9h", "ttl=1h"),
        (400, "GET kv/b/k?touch=0", ""),
        (400, "GET kv/b/k?touch=9h if-match=*", ""),
        (400, "GET kv/b/k?touch=9h&wait=1s if-none-match=*", ""),
    ] {
        expect(at, status, line, body).await;
    }
    assert_eq!(hours(&touch("b/k?ttl=1s").await), Some(5));
    expect(at, 200, "PUT buckets/b", r#"{"ttl":"6h"}"#).await;
    expect(at, 200, "GET kv/b/k?touch=bucket", "").await;
    assert_eq!(hours(&touch("b/k?ttl=1s").await), Some(6));

    expect(at, 200, "PUT kv/b/endless?ttl=none", "v").await;
    assert_eq!(touch("b/endless").await.get("ttl_ms"), Some(&Value::Null));
    expect(at, 200, "DELETE kv/b/k", "").await;
    expect(at, 404, "POST touch/b/k", "").await;
}

#[tokio::test]
async fn maps_slide_or_keep_their_window() {
    let (_cluster, [at, _]) = start().await;
    for (member, later) in [("ttl", 2), ("window", 1)] {
        let map = format!("map/b/{member}");
        for (count, time) in [(1, "1h"), (2, "2h")] {
            let answer = post(at, 200, &map, increment(json!({member: time}))).await;
            assert_eq!(answer["quantities"], json!({"n": count}));
        }
        assert_eq!(hours(&get(at, &map).await), Some(later));
        assert_eq!(hours(&get(at, &format!("{map}?touch=3h")).await), Some(3));
        let plain = expect(at, 300, &format!("GET kv/b/{member}"), "").await;
        assert_eq!(hours(&plain.json()), Some(3));
    }
    for wrong in [json!({"ttl": 1, "window": 1}), json!({"window": "bucket"}), json!({"ttl": 0})] {
        post(at, 400, "map/b/short", increment(wrong)).await;
    }
    assert_eq!(get(at, "map/b/short").await.get("ttl_ms"), Some(&Value::Null));
    post(at, 200, "map/b/short", increment(json!({"ttl": "1ms"}))).await;
    let is_gone = async || (get(at, "map/b/short").await["fields"] == json!({})).then_some(());
    eventually("the map expires", is_gone).await;
}

#[tokio::test]
async fn busy_map_refuses_only_an_offered_id() {
    let (_cluster, [at, _]) = start().await;
    let (map, mut count) = ("map/b/m?w=3", 0);
    let id = loop {
        let id = get(at, "map/b/m").await["next_id"].clone();
        let offer = increment(json!({"id": id, "unless_busy": true})).to_string();
        let answer = send(at, &format!("POST {map}"), &offer).await;
        if answer.status != 200 {
            let problem = answer.json();
            let seen = json!([answer.status, problem["code"], problem["outcome"]]);
            assert_eq!(seen, json!([409, "map_busy", "not_done"]));
            break id;
        }
        count += 1;
        assert!(count < 500, "the map does not get busy");
    };
    for wrong in [json!({"unless_busy": true}), json!({"id": id, "without_id": true})] {
        post(at, 400, map, increment(wrong)).await;
    }
    for members in [json!({"without_id": true}), json!({}), json!({"id": id})] {
        count += 1;
        assert_eq!(post(at, 200, map, increment(members)).await["quantities"]["n"], count);
    }
    let repeated = post(at, 200, map, increment(json!({"id": id}))).await;
    assert_eq!(repeated["quantities"]["n"], count);
}

/// The retry of a change that may have been applied must keep its id.
#[tokio::test]
async fn large_changes_leave_room_for_a_retry() {
    let (_cluster, [at, _]) = start().await;
    let edits = vec![json!({"op": "increment", "field": "n", "amount": 1}); 250];
    let offers = [(true, 200), (true, 200), (true, 409), (false, 200)];
    for (unless_busy, status) in offers {
        let id = get(at, "map/b/m").await["next_id"].clone();
        let change = json!({"id": id, "unless_busy": unless_busy, "edits": edits});
        let answer = post(at, status, "map/b/m?w=3", change).await;
        assert_eq!(answer["code"] == "map_busy", status == 409, "{answer}");
    }
}

#[tokio::test]
async fn unknown_addition_is_not_to_be_repeated() {
    let (mut cluster, [at, _]) = start().await;
    post(at, 200, "counter/b/c?w=3", json!({"add": 1})).await;
    // The coordinator writes, and then waits in vain for the third node.
    cluster.crash(id("n3"));
    let answer = send(at, "POST counter/b/c?w=3&timeout=2s", r#"{"add":1}"#).await;
    let problem = answer.json();
    let advice = problem["advice"].as_str().unwrap();
    // The coordinator may have noticed the failure before it wrote.
    let is_unknown = problem["outcome"] == "unknown";
    assert_eq!(advice.contains("could count twice"), is_unknown, "{problem}");
    assert_eq!(problem["id"] == "none", is_unknown, "{problem}");
    assert!(!problem.to_string().contains("it again"), "{problem}");
    post(at, 400, "map/b/c", increment(json!({"id": "none"}))).await;
}

#[tokio::test]
async fn counter_adds_resets_and_is_deleted() {
    let (_cluster, [at, other]) = start().await;
    let counter = "counter/b/c";
    assert_eq!(get(at, counter).await["value"], 0);
    assert_eq!(post(at, 200, counter, json!({"add": 5, "window": "1h"})).await["value"], 5);
    assert_eq!(post(other, 200, counter, json!({"add": -7})).await["value"], -2);
    let read = get(at, counter).await;
    assert_eq!((&read["value"], hours(&read)), (&json!(-2), Some(1)));
    assert_eq!(post(at, 409, counter, json!({"add": i64::MIN})).await["code"], "overflow");
    for wrong in [json!({}), json!({"add": 0.5}), json!({"add": 1, "id": "x"})] {
        post(at, 400, counter, wrong).await;
    }
    post(at, 200, counter, json!({"add": 3})).await;
    post(at, 200, counter, json!({"reset": true, "context": read["context"]})).await;
    assert_eq!(get(at, counter).await["value"], 3);
    assert_eq!(post(at, 200, counter, json!({"reset": true, "add": 9})).await["value"], 9);
    expect(at, 200, "DELETE kv/b/c", "").await;
    assert_eq!(post(at, 200, counter, json!({"add": 1})).await["value"], 1);
    expect(at, 200, "PUT kv/b/text", "v").await;
    expect(at, 400, "GET counter/b/text", "").await;
}

#[tokio::test]
async fn trimmed_tally_has_another_etag() {
    let (_cluster, [at, _]) = start().await;
    let read = async || expect(at, 300, "GET kv/b/c?r=3", "").await;
    post(at, 200, "counter/b/c?w=3", json!({"add": 2})).await;
    let first = read().await;
    post(at, 200, "counter/b/c?w=3", json!({"add": 3})).await;
    let before = read().await;
    let delete = format!("DELETE kv/b/c?w=3 dynkv-context={}", first.header("dynkv-context"));
    expect(at, 200, &delete, "").await;
    let after = read().await;
    assert_eq!(after.json()["fields"]["value"]["quantity"], 3);
    // The suffix for a concurrent delete must not be the only difference.
    assert_ne!(after.header("etag").replace("-deleted", ""), before.header("etag"));
}

#[tokio::test]
async fn sliding_session_cannot_undo_a_logout() {
    let (_cluster, [at, _]) = start().await;
    let properties = r#"{"delete_wins":true,"ttl":"30m","r":3,"w":3}"#;
    expect(at, 200, "PUT buckets/logins", properties).await;
    for (header, source) in [("dynkv-context", "dynkv-context"), ("if-match", "etag")] {
        let key = format!("kv/logins/{header}");
        let slide = async || {
            let read = expect(at, 200, &format!("GET {key}"), "").await;
            format!("PUT {key} {header}={}", read.header(source))
        };
        expect(at, 200, &format!("PUT {key} if-none-match=*"), "ann").await;
        expect(at, 200, &slide().await, "ann").await;
        let late = slide().await;
        expect(at, 200, &format!("DELETE {key}"), "").await;
        expect(at, if header == "if-match" { 412 } else { 200 }, &late, "ann").await;
        expect(at, 404, &format!("GET {key}?touch=30m"), "").await;
    }
}
