//! The sizes and quotas of buckets, through the report and the gateway.

use dynkv_admin::usage::{self, Accuracy};
use dynkv_client::Client;
use dynkv_http::{
    Options,
    grpc::generated::{PutRequest, WriteReply},
};
use dynkv_net::Role;
use dynkv_proto::{BucketSizes, Failure, FailureCode, Frame};
use dynkv_tests::{
    cluster::{Cluster, client_name, id},
    grpc::Http2,
    http::{request, start_gateway},
    wait::eventually,
};
use tokio::net::TcpStream;

async fn wait_for_size(client: &Client, keys: u64, bytes: u64) {
    eventually("the report has each key once", async || {
        let size = usage::report(client, &[]).await.unwrap().of("b")?;
        ((size.keys, size.bytes, size.accuracy) == (keys, bytes, Accuracy::Exact)).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn report_takes_each_partition_from_one_replica() {
    let mut cluster = Cluster::start(5).await;
    let client = cluster.client(Role::Writer).await;
    for key in 10..50 {
        let bytes = if key == 10 { 100_000 } else { 8 };
        client.put("b", key.to_string(), vec![7; bytes]).w(3).await.unwrap();
    }
    wait_for_size(&client, 40, 100_392).await;
    for node in ["n1", "n2"] {
        cluster.crash(id(node));
    }
    wait_for_size(&client, 40, 100_392).await;
    for node in ["n3", "n4"] {
        cluster.crash(id(node));
    }
    let partial = usage::report(&client, &[]).await.unwrap();
    assert_eq!(partial.of("b").unwrap().accuracy, Accuracy::AtLeast);
    assert!(partial.why_partial().unwrap().contains("n1, n2, n3, n4 did not answer"));
}

#[tokio::test]
async fn caller_of_one_bucket_learns_no_other() {
    let cluster = Cluster::start(1).await;
    let name = client_name(Role::Reader).limited_to(["b"]).unwrap();
    let peer = cluster.connect_as(id("n1"), &name).await;
    for buckets in [vec![], vec!["b".into(), "other".into()]] {
        let asked = BucketSizes::new([0].into_iter().collect(), buckets);
        let answer = peer.call(Frame::new(&asked, Default::default())).await;
        assert_eq!(answer.message::<Failure>().unwrap().code, FailureCode::Forbidden);
    }
}

#[tokio::test]
async fn gateway_refuses_writes_beyond_the_quota() {
    let cluster = Cluster::start(3).await;
    let at = start_gateway(cluster.client(Role::Admin).await, Options::default()).await;
    let set = request(at, "PUT", "/v1/buckets/b", &[], r#"{"quota":"1KiB"}"#).await;
    assert_eq!(set.json()["quota_bytes"], 1024, "{}", set.text());

    let refused = request(at, "PUT", "/v1/kv/b/k", &[], "v".repeat(2000)).await;
    let problem = refused.json();
    assert_eq!(refused.status, 409, "{problem}");
    assert!(problem["code"] == "quota" && problem["outcome"] == "not_done", "{problem}");
    assert!(refused.text().contains("would add 2001 bytes"), "{problem}");

    let stream = TcpStream::connect(at).await.unwrap();
    let mut grpc = Http2::new(stream, &at.to_string()).await.unwrap();
    let (bucket, key, value) = ("b".into(), "k".into(), vec![7; 2000].into());
    let put = PutRequest { bucket, key, value, ..Default::default() };
    let refused = grpc.call::<WriteReply>("/dynkv.v1.Store/Put", &[], &put).await;
    assert_eq!((refused.code, refused.text("dynkv-outcome")), (9, "not_done"), "{refused:?}");

    assert_eq!(request(at, "PUT", "/v1/kv/b/k", &[], "small").await.status, 200);
    eventually("the list has the size", async || {
        let list = request(at, "GET", "/v1/buckets?bucket=b", &[], "").await.json();
        (list["buckets"][0]["bytes"] == 6 && list["why_partial"].is_null()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn returned_replica_gives_no_stale_exact_size() {
    let mut cluster = Cluster::start(4).await;
    let client = cluster.client(Role::Writer).await;
    cluster.stop(id("n1")).await;
    cluster.wait_until_missed().await;
    // The only fallback of these keys is n4, so it keeps all hints.
    let keys = (1000..).map(|key: u32| key.to_string());
    for key in keys.filter(|key| !cluster.homes("b", key.as_bytes()).0.contains(&id("n4"))).take(20)
    {
        client.put("b", key, "v").w(3).await.unwrap();
    }
    cluster.crash(id("n4"));
    cluster.restart_in_place(id("n1")).await;
    eventually("all running nodes report", async || {
        let usage = usage::report(&client, &[]).await.unwrap();
        (usage.unanswered == [id("n4")]).then(|| assert_eq!(usage.of("b").unwrap().keys, 20))
    })
    .await;
}
