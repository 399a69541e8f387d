//! Writes through the gateway replace only what their sender has read or asked to replace.

use std::net::SocketAddr;

use dynkv_client::Client;
use dynkv_http::{
    Options,
    grpc::generated::{DeleteRequest, PutRequest, WriteReply},
};
use dynkv_net::Role;
use dynkv_proto::PutId;
use dynkv_tests::{
    cluster::Cluster,
    grpc::Http2,
    http::{HttpAnswer, request, start_gateway},
    wait::eventually,
};
use serde_json::json;
use tokio::net::TcpStream;

struct Store {
    _cluster: Cluster,
    client: Client,
    at: SocketAddr,
}

impl Store {
    async fn start() -> Store {
        let cluster = Cluster::start(3).await;
        let client = cluster.client(Role::Admin).await;
        let at = start_gateway(client.clone(), Options::default()).await;
        Store { _cluster: cluster, client, at }
    }

    async fn send(
        &self,
        method: &str,
        key: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpAnswer {
        request(self.at, method, &format!("/v1/kv/b/{key}"), headers, body).await
    }

    /// Returns the context of the answer.
    async fn put(&self, key: &str, headers: &[(&str, &str)], value: &str) -> String {
        let answer = self.send("PUT", key, headers, value).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.json()["context"].as_str().unwrap().into()
    }

    async fn grpc(&self) -> Http2 {
        Http2::new(TcpStream::connect(self.at).await.unwrap(), &self.at.to_string()).await.unwrap()
    }

    async fn values(&self, key: &str) -> Vec<bytes::Bytes> {
        let read = self.client.get("b", key.to_owned()).await.unwrap();
        let mut values: Vec<_> = read.siblings.into_iter().map(|sibling| sibling.value).collect();
        values.sort();
        values
    }

    /// Repeats the write `id` in one of several ways. Returns the context of the answer.
    async fn repeat(&self, way: &str, key: &str, id: &str) -> String {
        let repeated = ("idempotency-key", id);
        let answer = match way {
            "http" => self.send("PUT", key, &[repeated], "A").await,
            "delete" => self.send("DELETE", key, &[repeated], "").await,
            "resent" => self.send("PUT", key, &[("dynkv-put-id", id)], "A").await,
            "batch" => {
                let line = json!({"op": "put", "bucket": "b", "key": key, "value": "A", "idempotency_key": id});
                request(self.at, "POST", "/v1/batch", &[], line.to_string()).await
            }
            // A repetition that fails hands out the context of its read for the next one.
            "after-failure" => {
                let read = self.send("HEAD", key, &[], "").await;
                let context = ("dynkv-context", read.header("dynkv-context"));
                return self.put(key, &[repeated, context], "A").await;
            }
            _ => {
                let (bucket, key, value) = ("b".into(), key.to_owned().into(), "A".into());
                let put =
                    PutRequest { bucket, key, value, retry_of: id.into(), ..Default::default() };
                let mut grpc = self.grpc().await;
                let mut reply = grpc.call::<WriteReply>("/dynkv.v1.Store/Put", &[], &put).await;
                return reply.messages.remove(0).context;
            }
        };
        assert_eq!(answer.json()["replaced"], 0, "{key}: {}", answer.text());
        answer.json()["context"].as_str().unwrap().into()
    }
}

#[tokio::test]
async fn repetition_covers_no_unread_write() {
    let store = Store::start().await;
    let mut ids = (1..).map(|number| PutId(number).to_string());
    for way in ["grpc", "http", "delete", "resent", "batch", "after-failure"] {
        for blind in [false, true] {
            let (key, id) = (format!("{way}-{blind}"), ids.next().unwrap());
            let everywhere = format!("{key}?w=3");
            store.put(&everywhere, &[], "old").await;
            let (method, body) = if way == "delete" { ("DELETE", "") } else { ("PUT", "A") };
            let first = store.send(method, &everywhere, &[("dynkv-put-id", &id)], body).await;
            assert_eq!(first.json()["replaced"], 1);
            store.put(&format!("{everywhere}&blind={blind}"), &[], "B").await;
            let context = store.repeat(way, &key, &id).await;
            store.put(&key, &[("dynkv-context", &context)], "A2").await;
            assert_eq!(store.values(&key).await, ["A2", "B"], "{key}");
        }
    }
}

#[tokio::test]
async fn id_stands_for_one_value() {
    let store = Store::start().await;
    let id = PutId(1).to_string();
    store.put("k", &[], "old").await;
    // Many clients send this header with the first attempt, too.
    store.put("k?w=3", &[("idempotency-key", &id)], "").await;
    for header in ["idempotency-key", "dynkv-put-id"] {
        for (method, body) in [("PUT", "other"), ("DELETE", "")] {
            let refused = store.send(method, "k", &[(header, &id)], body).await;
            assert_eq!(refused.status, 400, "{}", refused.text());
            if header == "idempotency-key" {
                assert_eq!(refused.json()["idempotency_key"], id.as_str());
            }
            assert!(refused.text().contains("its own id"), "{}", refused.text());
        }
    }
    assert_eq!(store.values("k").await, [""]);
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn context_does_not_grow_with_writes() {
    let store = Store::start().await;
    let first = store.put("k", &[], "first").await;
    store.put("k", &[("dynkv-context", &first)], "unread").await;
    let mut contexts = [first.clone(), first];
    for number in 0..200 {
        let context = &mut contexts[number % 2];
        *context = store.put("k?dw=0", &[("dynkv-context", context)], &number.to_string()).await;
        assert!(context.len() < 800, "{} bytes after write {number}", context.len());
    }
    assert_eq!(store.values("k").await, ["198", "199", "unread"]);
}

#[tokio::test]
async fn no_header_of_a_write_is_ignored() {
    let store = Store::start().await;
    let context = store.put("k", &[("content-encoding", "identity")], "whole").await;
    let line = r#"{"op":"put","bucket":"b","key":"k","value":"XX"}"#;
    for (header, status) in [
        (("content-encoding", "gzip"), 415),
        (("content-range", "bytes 2-3/10"), 400),
        (("dynkv-contxt", &context), 400),
    ] {
        assert_eq!(store.send("PUT", "k", &[header], "XX").await.status, status, "{header:?}");
        assert_eq!(store.send("DELETE", "k", &[header], "").await.status, status, "{header:?}");
        assert_eq!(request(store.at, "POST", "/v1/batch", &[header], line).await.status, status);
    }
    for header in [("if-none-match", "*"), ("dynkv-context", &context)] {
        assert_eq!(request(store.at, "POST", "/v1/batch", &[header], line).await.status, 400);
    }
    assert_eq!(store.values("k").await, ["whole"]);
}

#[tokio::test]
async fn conditions_and_caching_follow_rfc_9110() {
    let store = Store::start().await;
    assert_eq!(store.send("GET", "k", &[], "").await.header("cache-control"), "no-cache");
    let stored = store.send("PUT", "k", &[], "v").await;
    let (current, other) = (stored.header("etag"), "\"other\"");
    let weak = format!("W/{current}");
    for (method, one_of, none_of, status) in [
        ("GET", current, other, 200),
        ("GET", current, weak.as_str(), 304),
        ("GET", other, current, 412),
        ("PUT", weak.as_str(), other, 412),
        ("PUT", current, current, 412),
        ("PUT", current, other, 200),
    ] {
        let headers = [("if-match", one_of), ("if-none-match", none_of)];
        let answer = store.send(method, "k", &headers, "").await;
        let seen = (answer.status, answer.header("cache-control"));
        assert_eq!(seen, (status, "no-cache"), "{method} {headers:?}");
    }
}

#[tokio::test]
async fn refusal_names_a_weak_etag() {
    let store = Store::start().await;
    let stored = store.send("PUT", "k", &[], "v").await;
    let weak = format!("W/{}", stored.header("etag"));
    for method in ["GET", "PUT", "DELETE"] {
        for (etag, is_weak) in [(weak.as_str(), true), ("\"other\"", false)] {
            let answer = store.send(method, "k", &[("if-match", etag)], "").await;
            let problem = answer.json().to_string();
            assert_eq!(answer.status, 412, "{problem}");
            assert_eq!(problem.contains("weak ETag"), is_weak, "{problem}");
            assert_eq!(problem.contains("if_tag"), is_weak, "{problem}");
        }
    }
}

#[tokio::test]
async fn grpc_delete_says_that_a_key_is_absent() {
    let store = Store::start().await;
    let delete = DeleteRequest { key: "k".into(), ..Default::default() };
    let answer =
        store.grpc().await.call::<WriteReply>("/dynkv.v1.Store/Delete", &[], &delete).await;
    assert_eq!((answer.code, answer.text("dynkv-code")), (5, "absent"));
}

#[tokio::test]
async fn write_after_its_deadline_changes_nothing() {
    let store = Store::start().await;
    store.put("k?w=3", &[], "later").await;
    let time_ms: u64 = eventually("the time of the cluster", || async {
        let answer = request(store.at, "GET", "/livez", &[], "").await;
        answer.header("dynkv-time").parse().ok()
    })
    .await;
    let [passed, far] = [time_ms - 1000, time_ms + 600_000].map(|ms| ms.to_string());
    let late = [("attempt-deadline", &passed[..])];
    for (method, path, body) in [
        ("PUT", "/v1/kv/b/k", "first"),
        ("DELETE", "/v1/kv/b/k", ""),
        ("POST", "/v1/counter/b/c", r#"{"reset":true}"#),
        ("DELETE", "/v1/buckets/b?confirm=b", ""),
        ("POST", "/v1/touch/b/k?ttl=30d", ""),
        ("GET", "/v1/kv/b/k?touch=30d", ""),
        ("GET", "/v1/map/b/c?touch=30d", ""),
        ("GET", "/v1/counter/b/c?touch=30d", ""),
    ] {
        let answer = request(store.at, method, path, &late, body).await;
        let refusal = (answer.status, &answer.json()["code"], &answer.json()["outcome"]);
        assert_eq!(refusal, (503, &json!("late"), &json!("not_done")), "{path}");
    }
    for op in [r#""delete""#, r#""get","touch":"30d""#] {
        let line = format!(r#"{{"op":{op},"bucket":"b","key":"k"}}"#);
        let answer = request(store.at, "POST", "/v1/batch", &late, &line).await;
        assert_eq!(answer.json()["error"]["code"], "late", "{op}");
    }
    let repeated = [late[0], ("idempotency-key", &"1".repeat(32))];
    assert_eq!(store.send("PUT", "k", &repeated, "first").await.json()["outcome"], "unknown");
    assert_eq!(store.send("GET", "k", &late, "").await.status, 200);
    let delete = DeleteRequest { bucket: "b".into(), key: "k".into(), ..Default::default() };
    let mut grpc = store.grpc().await;
    let refused = grpc.call::<WriteReply>("/dynkv.v1.Store/Delete", &late, &delete).await;
    assert_eq!(refused.text("dynkv-code"), "late");
    // A touch names its bucket and its key in the same fields.
    let refused = grpc.call::<WriteReply>("/dynkv.v1.Store/Touch", &late, &delete).await;
    assert_eq!(refused.text("dynkv-code"), "late");
    assert!(refused.text("dynkv-time").parse::<u64>().is_ok());
    // An emptying has its confirmation in the field of the key.
    let empty = DeleteRequest { key: "b".into(), ..delete };
    let refused = grpc.call::<WriteReply>("/dynkv.v1.Store/EmptyBucket", &late, &empty).await;
    assert_eq!(refused.text("dynkv-code"), "late");
    for wrong in ["5s", "5000", "1798348720", "1798348720000000"] {
        assert_eq!(store.send("PUT", "k", &[("attempt-deadline", wrong)], "x").await.status, 400);
    }
    assert_eq!(store.values("k").await, ["later"]);

    store.put("k", &[("attempt-deadline", &far), ("repeat-after", &far)], "in time").await;
    assert_eq!(store.values("k").await, ["in time"]);
}
