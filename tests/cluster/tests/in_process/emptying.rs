//! Emptying and dropping a bucket, with the interleavings that break simpler rules.

use dynkv_admin::empty::{Emptied, Emptying};
use dynkv_client::Client;
use dynkv_net::Role;
use dynkv_proto::{BucketProperties, BucketTtl, Conflict};
use dynkv_tests::{
    cluster::{Cluster, id},
    http::{request, start_gateway},
};

use crate::support::give_version;

async fn empty(client: &Client) -> Emptied {
    Emptying::new("b").run(client, |_| {}).await.unwrap()
}

async fn is_absent(client: &Client, bucket: &str, key: &'static str) -> bool {
    client.get(bucket, key).r(3).pr(3).await.unwrap().is_absent()
}

/// A quorum of the listing, or of a read, would miss some of these.
#[tokio::test]
async fn put_on_a_single_replica_is_deleted() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let keys = [("n1", ["a", "b", "c"]), ("n2", ["d", "e", "f"]), ("n3", ["g", "h", "i"])];
    for (node, [first, second, everywhere]) in keys {
        client.put("b", everywhere, "v").w(3).await.unwrap();
        for key in [first, second, everywhere] {
            give_version(&cluster, id(node), key, 1, "only here").await;
        }
    }
    let emptied = empty(&client).await;
    assert!(emptied.complete && emptied.progress.deleted == 9, "{emptied:?}");
    for key in keys.into_iter().flat_map(|(_, keys)| keys) {
        assert!(is_absent(&client, "b", key).await, "{key}");
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn silent_fallback_makes_a_run_incomplete() {
    let mut cluster = Cluster::start(5).await;
    let (homes, fallbacks) = cluster.homes("b", b"k");
    let client = cluster.client(Role::Writer).await;
    for &home in &homes {
        cluster.stop(home).await;
    }
    cluster.wait_until_missed().await;
    assert_eq!(client.put("b", "k", "v").dw(2).await.unwrap().homes, 0);
    for &fallback in &fallbacks {
        cluster.stop(fallback).await;
    }
    for &home in &homes {
        cluster.restart_in_place(home).await;
    }
    cluster.wait_until_ready().await;

    // All home replicas answer, and none has the key.
    let client = cluster.client(Role::Writer).await;
    let emptied = empty(&client).await;
    assert!(!emptied.complete && emptied.progress.deleted == 0, "{emptied:?}");
    assert!(emptied.reason.unwrap().contains(fallbacks[0].as_str()));

    for &fallback in &fallbacks {
        cluster.restart_in_place(fallback).await;
    }
    let client = cluster.client(Role::Writer).await;
    let complete = async || Some(empty(&client).await).filter(|emptied| emptied.complete);
    dynkv_tests::wait::eventually("a run is complete", complete).await;
    cluster.wait_until_drained().await;
    assert!(is_absent(&client, "b", "k").await);
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn drop_needs_an_admin_and_all_members() {
    let mut cluster = Cluster::start(3).await;
    cluster.set_bucket("b", "conflict=lww siblings_max=7").await;
    let admin = cluster.client(Role::Admin).await;
    admin.change("b", "map").increment("milk", 2).w(3).await.unwrap();
    let ttl = BucketTtl { bucket: "b".into(), ttl_ms: Some(3_600_000) };
    admin.propose(ttl.to_change(), vec![]).await.unwrap();
    let mut dropping = Emptying::new("b");
    dropping.drops = true;
    for (role, emptying) in [(Role::Reader, &Emptying::new("b")), (Role::Writer, &dropping)] {
        let error = emptying.run(&cluster.client(role).await, |_| {}).await.unwrap_err();
        assert!(error.to_string().contains("may not do this"), "{error}");
    }
    assert!(!is_absent(&admin, "b", "map").await);

    cluster.stop(id("n3")).await;
    cluster.wait_until_missed().await;
    let emptied = dropping.run(&admin, |_| {}).await.unwrap();
    assert_eq!((emptied.complete, emptied.dropped, emptied.progress.deleted), (false, false, 1));
    assert_eq!(admin.refresh().await.unwrap().buckets().get("b").siblings_max, 7);

    cluster.restart_in_place(id("n3")).await;
    cluster.wait_until_ready().await;
    let admin = cluster.client(Role::Admin).await;
    let emptied = dropping.run(&admin, |_| {}).await.unwrap();
    assert!(emptied.complete && emptied.dropped, "{emptied:?}");
    assert!(is_absent(&admin, "b", "map").await);
    let view = admin.view();
    let reset = BucketProperties { conflict: Conflict::Lww, ..BucketProperties::default() };
    assert_eq!((view.buckets().get("b"), view.buckets().ttl_ms("b")), (&reset, None));
    assert!(!view.buckets().is_set("b"));
}

#[tokio::test]
async fn gateway_empties_after_a_confirmation() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Admin).await;
    for (bucket, key) in [("b", "x1"), ("b", "x2"), ("b", "y"), ("bb", "x1")] {
        client.put(bucket, key, "v").await.unwrap();
    }
    let gateway = start_gateway(client.clone(), dynkv_http::Options::default()).await;
    let delete = async |query: &str| {
        request(gateway, "DELETE", &format!("/v1/buckets/b?{query}"), &[], "").await
    };
    let wrong = ["confirm=b&prefix=", "confirm=b&prefix=x&drop=true", "confirm=b&drop=maybe"];
    for query in ["prefix=x", "confirm=bb"].into_iter().chain(wrong) {
        assert_eq!(delete(query).await.status, 400, "{query}");
    }
    let in_body = request(gateway, "DELETE", "/v1/buckets/b?confirm=b", &[], "prefix=x").await;
    assert_eq!(in_body.status, 400);
    let last = delete("confirm=b&prefix=x").await.json_lines().pop().unwrap();
    assert!(last["complete"] == true && last["deleted"] == 2, "{last}");
    assert!(is_absent(&client, "b", "x1").await && !is_absent(&client, "b", "y").await);
    let last = delete("confirm=b&drop=true").await.json_lines().pop().unwrap();
    assert!(last["dropped"] == true && last["deleted"] == 1, "{last}");
    assert!(!is_absent(&client, "bb", "x1").await);
}
