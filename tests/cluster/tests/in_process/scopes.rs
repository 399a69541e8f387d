//! Named quorums, regions and changes of n, as clients and gateways see them.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_client::{Client, Quorum, Watch, WatchEvent};
use dynkv_net::Role;
use dynkv_proto::{FailureCode, ListBuckets, WatchStart, are_regions_ready};
use dynkv_ring::{Layout, Plan};
use dynkv_tests::{
    cluster::{Cluster, id},
    grpc::Http2,
    http::start_gateway,
    peer::{get, put},
    wait::{eventually, in_time},
};
use tokio::net::TcpStream;

use crate::gateway_data::expect;

/// The time limit of requests that cannot succeed.
const BRIEF: Duration = Duration::from_millis(300);

/// A cluster with a node for each of the `zones`, and its admin.
async fn start(zones: &[&str], replicas: u8) -> (Cluster, Client) {
    let mut cluster = Cluster::unfounded(zones.len()).await;
    cluster.set_partitions(16);
    let mut create = cluster.create_request();
    create.replicas = replicas;
    create.members.iter_mut().zip(zones).for_each(|(it, zone)| it.member.zone = (*zone).into());
    cluster.node(id("n1")).create_cluster(create).await.unwrap();
    cluster.wait_until_ready().await;
    let admin = cluster.client(Role::Admin).await;
    (cluster, admin)
}

async fn until_known(cluster: &Cluster, admin: &Client) {
    for node in cluster.running() {
        eventually("every node knows the history", async || {
            let digest = admin.refresh().await.ok()?.digest();
            (cluster.status(node.id()).await.view == digest).then_some(())
        })
        .await;
    }
}

async fn apply(cluster: &Cluster, admin: &Client, layout: Layout) {
    eventually("the plan is applied", async || {
        let view = admin.refresh().await.ok()?;
        let plan = Plan::new(view.history(), [layout.to_change().unwrap()]).unwrap();
        admin.apply(&plan, Vec::new()).await.ok()
    })
    .await;
    until_known(cluster, admin).await;
}

/// The keys that a watch delivers until it is synced.
async fn synced(watch: &mut Watch) -> BTreeSet<Bytes> {
    let mut keys = BTreeSet::new();
    loop {
        match in_time("the watch is synced", watch.next()).await.unwrap() {
            WatchEvent::Reset => keys.clear(),
            WatchEvent::Change { key, .. } => drop(keys.insert(key)),
            WatchEvent::Synced => return keys,
            _ => {}
        }
    }
}

async fn assert_stalls(watch: &mut Watch) {
    loop {
        match in_time("the watch stalls", watch.next()).await.unwrap() {
            WatchEvent::Stalled { .. } => return,
            event => assert!(!matches!(event, WatchEvent::Synced)),
        }
    }
}

/// The fields that all requests of `store.proto` with a quorum have.
#[derive(Clone, PartialEq, prost::Message)]
struct WithQuorum {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(string, tag = "20")]
    quorum: String,
}

#[tokio::test]
async fn quorum_reaches_every_part_of_a_request() {
    let (mut cluster, admin) = start(&["a", "b", "c", "d"], 4).await;
    // The gateway starts before its node has a region.
    let beside = admin.beside(id("n3"));
    let at = start_gateway(beside, Default::default()).await;
    let zones = [("a", "eu"), ("b", "eu"), ("c", "us"), ("d", "us")];
    let regions = Layout::Regions(zones.map(|(zone, region)| (zone.into(), region.into())).into());
    apply(&cluster, &admin, regions).await;
    eventually("the regions are ready", async || {
        are_regions_ready(admin.refresh().await.ok()?.membership()).then_some(())
    })
    .await;
    let set = expect(at, 200, "PUT buckets/all", r#"{"quorum":"majority"}"#).await;
    assert_eq!(set.json()["quorum"], "majority");
    expect(at, 200, "PUT buckets/near", r#"{"quorum":"local"}"#).await;
    expect(at, 200, "PUT buckets/far", r#"{"quorum":"remote"}"#).await;
    until_known(&cluster, &admin).await;
    admin.in_region("eu").unwrap().put("far", "k", "v").await.unwrap();
    let unplaced = admin.with_quorum(Quorum::Local).get("all", "k").await.unwrap_err();
    assert!(unplaced.to_string().contains("needs the client's region"), "{unplaced}");
    let us = Client::connect(&cluster.file(Role::Writer).in_region("us").unwrap()).await.unwrap();

    // From here on, only requests with `local` can succeed.
    cluster.stop(id("n1")).await;
    cluster.stop(id("n2")).await;
    us.put("near", "k", "v").await.unwrap();
    us.get("all", "k").timeout(BRIEF).await.unwrap_err();
    us.in_region("eu").unwrap().get("near", "k").timeout(BRIEF).await.unwrap_err();
    us.with_quorum(Quorum::Remote).put("near", "r", "v").timeout(BRIEF).await.unwrap_err();
    assert_stalls(&mut us.watch("near")).await;
    let mut far = us.watch("far");
    assert_eq!(synced(&mut far).await, ["k".into()].into());
    us.with_quorum(Quorum::Local).put("far", "later", "v").await.unwrap();
    loop {
        match in_time("the change arrives", far.next()).await.unwrap() {
            WatchEvent::Change { key, .. } if key == "later" => break,
            event => assert!(!matches!(event, WatchEvent::Stalled { .. }), "{event:?}"),
        }
    }
    drop(far);
    let local = us.with_quorum(Quorum::Local);
    drop(us);
    local.count("all", "c", 5).await.unwrap();
    local.reset_count("all", "c").await.unwrap();

    for (request, body) in [
        ("PUT kv/all/k", "v"),
        ("GET kv/all/k", ""),
        ("POST counter/all/c", r#"{"reset":true,"add":2}"#),
        ("GET counter/all/c", ""),
        ("GET map/all/c", ""),
        ("DELETE kv/all/k", ""),
    ] {
        expect(at, 200, &format!("{request}?quorum=local"), body).await;
        expect(at, 400, &format!("{request}?quorum=most"), body).await;
    }
    expect(at, 200, "POST touch/all/c?ttl=1h&quorum=local", "").await;
    let listed = expect(at, 200, "GET kv/all?quorum=local", "").await.json_lines();
    assert_eq!(listed.last().unwrap()["complete"], true);
    let line = r#"{"op":"put","bucket":"all","key":"b","value":"v","quorum":"local"}"#;
    assert_eq!(expect(at, 200, "POST batch", line).await.json().get("error"), None);

    let mut grpc = Http2::new(TcpStream::connect(at).await.unwrap(), "localhost").await.unwrap();
    for method in ["Put", "Get", "List", "Delete"] {
        for (quorum, status) in [("local", "0"), ("most", "3")] {
            let request =
                WithQuorum { bucket: "all".into(), key: "g".into(), quorum: quorum.into() };
            let answer = grpc.call::<()>(&format!("/dynkv.v1.Store/{method}"), &[], &request).await;
            assert_eq!(answer.text("grpc-status"), status, "{method} {quorum}");
        }
    }
}

#[tokio::test]
async fn region_of_a_client_needs_no_regions() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await.in_region("eu").unwrap();
    client.with_quorum(Quorum::None).put("b", "k", "v").await.unwrap();
    client.in_region("e u").unwrap_err();
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn partitions_count_with_their_former_n() {
    let (mut cluster, admin) = start(&[""; 5], 5).await;
    admin.put("b", "k", "v").await.unwrap();
    // Without a majority, each partition keeps its five replicas.
    let stopped = ["n3", "n4", "n5"].map(id);
    for node in stopped {
        cluster.stop(node).await;
    }
    apply(&cluster, &admin, Layout::Replicas(2)).await;
    assert!(admin.is_n_changing().await);
    admin.get("b", "k").all_but(3).await.unwrap();
    admin.get("b", "k").all_but(2).timeout(BRIEF).await.unwrap_err();
    // It lists nothing, so only its count of replicas can stall it.
    let mut idle = admin.watch("b").skip_existing();
    synced(&mut idle).await;
    assert_stalls(&mut idle).await;
    let mut watch = admin.watch("b");
    assert_stalls(&mut watch).await;

    for node in stopped {
        cluster.restart(node).await;
    }
    eventually("n has fallen", async || (!admin.is_n_changing().await).then_some(())).await;
    assert_eq!(synced(&mut watch).await, ["k".into()].into());
    assert_eq!(admin.get("b", "k").all_but(0).await.unwrap().siblings.len(), 1);
}

#[tokio::test]
async fn only_replica_is_missed_until_n_has_risen() {
    let (mut cluster, admin) = start(&[""; 3], 1).await;
    cluster.stop(id("n3")).await;
    apply(&cluster, &admin, Layout::Replicas(3)).await;
    assert!(!admin.list_buckets().timeout(BRIEF).await.unwrap().complete);
    cluster.restart(id("n3")).await;
    eventually("n has risen", async || (!admin.is_n_changing().await).then_some(())).await;
    // Until then, n3 may still count with n = 1.
    eventually("n3 is removable", async || {
        admin.removal_obstacles(&[id("n3")], BRIEF).await.is_empty().then_some(())
    })
    .await;
    cluster.stop(id("n3")).await;
    eventually("two nodes suffice", async || {
        admin.list_buckets().await.unwrap().complete.then_some(())
    })
    .await;
}

#[tokio::test]
async fn client_with_the_old_n_refreshes_or_is_refused() {
    let (cluster, admin) = start(&[""; 3], 2).await;
    admin.put("b", "k", "v").await.unwrap();
    let options =
        dynkv_client::Options { refresh_interval: Duration::from_secs(3600), ..Default::default() };
    let behind = Client::with_options(&cluster.file(Role::Reader), options).await.unwrap();
    apply(&cluster, &admin, Layout::Replicas(3)).await;
    assert!(!behind.view().has_n_changed());
    assert_eq!(synced(&mut behind.watch("b")).await, ["k".into()].into());

    let old = cluster.connect(id("n1"), Role::Admin).await;
    for refused in [
        old.ask(&WatchStart { bucket: "b".into() }, Bytes::new()).await.unwrap_err(),
        old.ask(&ListBuckets { after: None }, Bytes::new()).await.unwrap_err(),
    ] {
        assert_eq!(refused.code, FailureCode::Forbidden);
        assert!(refused.message.contains("must refresh its view"), "{refused}");
    }
    eventually("a put works", async || old.ask(&put("b", "o", 1, b""), Bytes::new()).await.ok())
        .await;
    eventually("a get works", async || old.ask(&get("b", "o"), Bytes::new()).await.ok()).await;
}
