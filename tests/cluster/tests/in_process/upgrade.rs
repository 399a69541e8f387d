//! Nodes of two releases in one cluster. A node without any optional features stands for the old
//! release.

use bytes::Bytes;
use dynkv_net::{PeerName, Role};
use dynkv_node::{JoinError, NotServing};
use dynkv_proto::{Digest, FailureCode, Feature, FeatureChange, FeatureSet, ReconfigReady, View};
use dynkv_ring::{Change, Member, NodeId};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, id},
    peer::get,
    wait::{eventually, in_time},
};

use crate::support::{assert_refused, read};

fn old() -> FeatureSet {
    FeatureSet::default()
}

fn join(node: &str) -> Change {
    Change::Join(Member::new(id(node)))
}

/// Restarts a node with these features.
async fn restart(cluster: &mut Cluster, node: NodeId, features: FeatureSet) {
    cluster.stop(node).await;
    cluster.set_features(features);
    cluster.restart(node).await;
}

/// Enables the moving feature at `node`, once it knows the features of all members.
async fn enabled(cluster: &Cluster, node: NodeId) {
    let admin = cluster.client(Role::Admin).await;
    eventually("the feature is switched on", async || {
        admin.enable(Feature::Moving).to(node).await.ok()
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn features_wait_for_the_upgrade_of_all_nodes() {
    let mut cluster = Cluster::unfounded_with(3, old()).await;
    cluster.create_cluster().await;
    let admin = cluster.client(Role::Admin).await;
    assert_eq!(admin.view().features().iter().count(), 0);
    admin.put("b", "k", "v").w(3).await.unwrap();

    // An old node does not know the message.
    let name = PeerName::node(CLUSTER, id("n9")).unwrap();
    let ask = ReconfigReady { partitions: vec![0] };
    let peer = cluster.connect_as(id("n1"), &name).await;
    let failure = peer.ask(&ask, Bytes::new()).await.unwrap_err();
    assert_eq!(failure.code, FailureCode::UnknownKind, "{failure}");

    // Two nodes are upgraded, and one of them is downgraded in between.
    for (node, features) in [
        ("n1", FeatureSet::known()),
        ("n2", FeatureSet::known()),
        ("n1", old()),
        ("n1", FeatureSet::known()),
    ] {
        restart(&mut cluster, id(node), features).await;
        cluster.wait_until_ready().await;
        let client = cluster.client(Role::Reader).await;
        assert_eq!(read(&client, "b", "k").await, ["v"]);
    }
    // A new node refuses until the feature is enabled.
    let peer = cluster.connect_as(id("n1"), &name).await;
    let failure = peer.ask(&ask, Bytes::new()).await.unwrap_err();
    assert_eq!(failure.code, FailureCode::Stale, "{failure}");

    let admin = cluster.client(Role::Admin).await;
    let error =
        assert_refused(admin.enable(Feature::Moving).to(id("n2")).await, FailureCode::Invalid);
    assert!(
        error.to_string().contains("n3 (dynkv ") && !error.to_string().contains("n1 ("),
        "{error}"
    );
    // An old node must refuse, too.
    let error =
        assert_refused(admin.enable(Feature::Moving).to(id("n3")).await, FailureCode::Invalid);
    assert!(error.to_string().contains("n3 (dynkv "), "{error}");

    // No node can join or leave yet, but changes that move no data are allowed.
    cluster.add("n4").await;
    let error = assert_refused(admin.propose(join("n4"), Vec::new()).await, FailureCode::Invalid);
    assert!(error.to_string().contains("`dyn cluster enable moving`"), "{error}");
    // With three nodes and three replicas, weights move no data.
    admin.propose(Change::Weight { node: id("n1"), weight: 100 }, Vec::new()).await.unwrap();
    let newcomer = cluster.node(id("n4"));
    let refused = in_time("it is refused", newcomer.join(Member::new(id("n4")))).await;
    let Err(JoinError::Refused { reason, .. }) = &refused else { panic!("{refused:?}") };
    assert!(reason.contains("dyn cluster enable moving"), "{reason}");

    restart(&mut cluster, id("n3"), FeatureSet::known()).await;
    in_time("it serves", cluster.node(id("n3")).serving()).await.unwrap();
    enabled(&cluster, id("n1")).await;
    let admin = cluster.client(Role::Admin).await;
    let again = assert_refused(admin.enable(Feature::Moving).await, FailureCode::Invalid);
    assert!(again.to_string().contains("already"), "{again}");
    let newcomer = cluster.node(id("n4"));
    assert_eq!(in_time("it joins", newcomer.join(Member::new(id("n4")))).await, Ok(true));
    cluster.wait_until_ready().await;
    eventually("every partition is where it should be", async || {
        cluster.running().all(|node| node.misplaced().is_none()).then_some(())
    })
    .await;
    assert_eq!(read(&admin, "b", "k").await, ["v"]);
}

#[tokio::test]
async fn node_without_an_enabled_feature_only_gossips() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.client(Role::Admin).await;
    admin.put("b", "k", "v").w(3).await.unwrap();
    let late = id("n3");
    restart(&mut cluster, late, old()).await;
    let reason = cluster.node(late).not_serving().expect("its disk tells it");
    assert!(
        matches!(&reason, NotServing::Feature { features, .. } if features.starts_with("moving"))
    );
    assert_eq!(in_time("it says so", cluster.node(late).serving()).await, Err(reason.clone()));
    let status = cluster.status(late).await;
    assert!(!status.serving && status.features == old(), "{status:?}");
    let peer = cluster.connect(late, Role::Reader).await;
    let failure = peer.ask(&get("b", "k"), Bytes::new()).await.unwrap_err();
    assert_eq!((failure.code, failure.message), (FailureCode::NotServing, reason.to_string()));

    // It still gossips: it learns changes and addresses, and the others learn its features.
    let before = cluster.client(Role::Reader).await.view().digest();
    cluster.client(Role::Admin).await.propose(join("n8"), Vec::new()).await.unwrap();
    eventually("it has heard of the change", async || {
        let status = cluster.status(late).await;
        (status.view != before && status.peers.iter().all(|peer| !peer.address.is_empty()))
            .then_some(())
    })
    .await;
    eventually("the others know what it lacks", async || {
        let status = cluster.status(id("n1")).await;
        status.peers.iter().find(|peer| peer.id == late && peer.features == Some(old())).map(drop)
    })
    .await;

    restart(&mut cluster, late, FeatureSet::known()).await;
    in_time("it serves", cluster.node(late).serving()).await.unwrap();
    let peer = cluster.connect(late, Role::Reader).await;
    eventually("it reads", async || peer.ask(&get("b", "k"), Bytes::new()).await.ok()).await;
}

#[tokio::test]
async fn new_node_without_an_enabled_feature_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.client(Role::Admin).await;
    cluster.set_features(old());
    cluster.add("n4").await;
    let refused =
        in_time("it finds out by itself", cluster.node(id("n4")).join(Member::new(id("n4")))).await;
    assert!(
        matches!(&refused, Err(JoinError::NotServing(NotServing::Feature { .. }))),
        "{refused:?}"
    );
    let member = cluster.connect(id("n1"), Role::Reader).await;
    eventually("a member has heard of it", async || {
        let (view, _) = member.ask(&View { view: Digest::default() }, Bytes::new()).await.unwrap();
        view.nodes.iter().any(|info| info.id == id("n4")).then_some(())
    })
    .await;
    let error = assert_refused(
        admin.propose(join("n4"), Vec::new()).to(id("n1")).await,
        FailureCode::Invalid,
    );
    assert!(
        error.to_string().contains("n4 (dynkv ") && error.to_string().contains("moving"),
        "{error}"
    );
}

#[tokio::test]
async fn feature_needs_news_of_every_member() {
    let mut cluster = Cluster::unfounded_with(3, old()).await;
    cluster.create_cluster().await;
    for node in ["n1", "n2", "n3"] {
        restart(&mut cluster, id(node), FeatureSet::known()).await;
        cluster.wait_until_ready().await;
    }
    // n1 has just restarted, so it knows nothing of the nodes that are down.
    cluster.crash(id("n3"));
    cluster.crash(id("n2"));
    restart(&mut cluster, id("n1"), FeatureSet::known()).await;
    let admin = cluster.client(Role::Admin).await;
    let error = assert_refused(admin.enable(Feature::Moving).await, FailureCode::Invalid);
    for absent in ["n2 has sent nothing", "n3 has sent nothing"] {
        assert!(error.to_string().contains(absent), "{error}");
    }
    cluster.restart(id("n3")).await;
    eventually("n3 was heard of", async || {
        let error =
            assert_refused(admin.enable(Feature::Moving).await, FailureCode::Invalid).to_string();
        (!error.contains("n3") && error.contains("n2 has sent nothing")).then_some(())
    })
    .await;
    // n2 is down again, but n1 knows its features now.
    cluster.restart(id("n2")).await;
    cluster.wait_until_ready().await;
    cluster.crash(id("n2"));
    enabled(&cluster, id("n1")).await;
}

#[tokio::test]
async fn founding_enables_the_known_features() {
    let cluster = Cluster::unfounded(1).await;
    let admin = cluster.client(Role::Admin).await;
    let later = FeatureChange { number: 900, name: "flying".into(), since: "9.0.0".into() };
    let error =
        assert_refused(admin.propose(later.to_change(), Vec::new()).await, FailureCode::NotServing);
    assert!(error.to_string().contains("dyn cluster create"), "{error}");
    cluster.create_cluster().await;
    let error =
        assert_refused(admin.propose(later.to_change(), Vec::new()).await, FailureCode::Invalid);
    assert!(error.to_string().contains("does not know the feature flying"), "{error}");
    admin.refresh().await.unwrap();
    assert_eq!(
        admin.view().features().iter().map(|on| on.number).collect::<Vec<_>>(),
        Feature::known().map(Feature::number).collect::<Vec<_>>()
    );
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn lost_disk_waits_for_the_moving_feature() {
    let mut cluster = Cluster::unfounded_with(3, old()).await;
    cluster.create_cluster().await;
    cluster.client(Role::Admin).await.put("b", "k", "v").w(3).await.unwrap();
    cluster.set_features(FeatureSet::known());
    let lost = id("n3");
    for node in ["n1", "n2"] {
        cluster.stop(id(node)).await;
        cluster.restart(id(node)).await;
        cluster.wait_until_ready().await;
    }
    cluster.stop(lost).await;
    std::fs::remove_dir_all(cluster.data_dir(lost)).unwrap();
    cluster.restart(lost).await;
    in_time("it serves", cluster.node(lost).serving()).await.unwrap();
    let admin = cluster.client(Role::Admin).await;
    eventually("it says what it waits for", async || {
        let told = admin.transfers(lost).await.ok()?;
        told.transfers
            .iter()
            .any(|transfer| transfer.reason.contains("`dyn cluster enable moving`"))
            .then_some(())
    })
    .await;
    enabled(&cluster, id("n1")).await;
    eventually("it is a member of every partition", async || {
        cluster.running().all(|node| node.misplaced().is_none()).then_some(())
    })
    .await;
    let client = cluster.client(Role::Reader).await;
    assert_eq!(read(&client, "b", "k").await, ["v"]);
}
