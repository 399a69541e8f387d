//! Nodes of two releases in one cluster. A node that announces another level stands for another
//! release.

use bytes::Bytes;
use dynkv_net::{PeerName, Role};
use dynkv_node::{JoinError, NotServing};
use dynkv_proto::{
    Actor, Conflict, Digest, FailureCode, Feature, Level, PromisedPut, PutId, ReplicaPut, Stamp,
    State, Version, View,
};
use dynkv_ring::{Change, Member, NodeId};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, id},
    peer::get,
    wait::{eventually, in_time},
};

use crate::support::{assert_refused, read};

/// The level of a release that lacks the latest feature.
const EARLIER: Level = Level(Level::LATEST.0 - 1);

/// The level of the next release.
const NEXT: Level = Level(Level::LATEST.0 + 1);

fn next_feature() -> Feature {
    Feature { number: NEXT.0, name: "flying".into(), since: "9.0.0".into() }
}

fn latest_name() -> String {
    Feature::known().last().unwrap().name
}

fn join(node: &str) -> Change {
    Change::Join(Member::new(id(node)))
}

async fn restart(cluster: &mut Cluster, node: NodeId, level: Level) {
    cluster.stop(node).await;
    cluster.set_level(level);
    cluster.restart(node).await;
}

/// Enables the next feature at `node`, once it knows the levels of all members.
async fn enabled(cluster: &Cluster, node: NodeId) {
    let admin = cluster.client(Role::Admin).await;
    eventually("the feature is switched on", async || {
        admin.enable(&next_feature()).to(node).await.ok()
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn feature_waits_for_the_upgrade_of_all_nodes() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(Role::Admin).await.put("b", "k", "v").w(3).await.unwrap();

    // Two nodes are upgraded, and one of them is downgraded in between.
    for (node, level) in [("n1", NEXT), ("n2", NEXT), ("n1", Level::LATEST), ("n1", NEXT)] {
        restart(&mut cluster, id(node), level).await;
        cluster.wait_until_ready().await;
        let client = cluster.client(Role::Reader).await;
        assert_eq!(read(&client, "b", "k").await, ["v"]);
    }
    let admin = cluster.client(Role::Admin).await;
    let feature = next_feature();
    let error = assert_refused(admin.enable(&feature).to(id("n2")).await, FailureCode::Invalid);
    assert!(
        error.to_string().contains("n3 (dynkv ") && !error.to_string().contains("n1 ("),
        "{error}"
    );
    // An old node must refuse, too.
    let error = assert_refused(admin.enable(&feature).to(id("n3")).await, FailureCode::Invalid);
    assert!(error.to_string().contains("n3 (dynkv "), "{error}");

    restart(&mut cluster, id("n3"), NEXT).await;
    in_time("it serves", cluster.node(id("n3")).serving()).await.unwrap();
    enabled(&cluster, id("n1")).await;
    let admin = cluster.client(Role::Admin).await;
    let again = assert_refused(admin.enable(&feature).to(id("n1")).await, FailureCode::Invalid);
    assert!(again.to_string().contains("already"), "{again}");
    assert_eq!(read(&admin, "b", "k").await, ["v"]);
}

#[tokio::test]
async fn node_without_an_enabled_feature_only_gossips() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.client(Role::Admin).await;
    admin.put("b", "k", "v").w(3).await.unwrap();
    let late = id("n3");
    restart(&mut cluster, late, EARLIER).await;
    let reason = cluster.node(late).not_serving().expect("its disk tells it");
    assert!(
        matches!(&reason, NotServing::Feature { features, .. } if features.starts_with(&latest_name()))
    );
    assert_eq!(in_time("it says so", cluster.node(late).serving()).await, Err(reason.clone()));
    let status = cluster.status(late).await;
    assert!(!status.serving && status.level == EARLIER, "{status:?}");
    let peer = cluster.connect(late, Role::Reader).await;
    let failure = peer.ask(&get("b", "k"), Bytes::new()).await.unwrap_err();
    assert_eq!((failure.code, failure.message), (FailureCode::NotServing, reason.to_string()));

    // It still gossips: it learns changes and addresses, and the others learn its level.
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
        status.peers.iter().find(|peer| peer.id == late && peer.level == Some(EARLIER)).map(drop)
    })
    .await;

    restart(&mut cluster, late, Level::LATEST).await;
    in_time("it serves", cluster.node(late).serving()).await.unwrap();
    let peer = cluster.connect(late, Role::Reader).await;
    eventually("it reads", async || peer.ask(&get("b", "k"), Bytes::new()).await.ok()).await;
}

#[tokio::test]
async fn new_node_without_an_enabled_feature_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.client(Role::Admin).await;
    cluster.set_level(EARLIER);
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
        error.to_string().contains("n4 (dynkv ") && error.to_string().contains(&latest_name()),
        "{error}"
    );
}

#[tokio::test]
async fn feature_needs_news_of_every_member() {
    let mut cluster = Cluster::start(3).await;
    for node in ["n1", "n2", "n3"] {
        restart(&mut cluster, id(node), NEXT).await;
        cluster.wait_until_ready().await;
    }
    // n1 has just restarted, so it knows nothing of the nodes that are down.
    cluster.crash(id("n3"));
    cluster.crash(id("n2"));
    restart(&mut cluster, id("n1"), NEXT).await;
    let admin = cluster.client(Role::Admin).await;
    let error = assert_refused(admin.enable(&next_feature()).await, FailureCode::Invalid);
    for absent in ["n2 has sent nothing", "n3 has sent nothing"] {
        assert!(error.to_string().contains(absent), "{error}");
    }
    cluster.restart(id("n3")).await;
    eventually("n3 was heard of", async || {
        let error =
            assert_refused(admin.enable(&next_feature()).await, FailureCode::Invalid).to_string();
        (!error.contains("n3") && error.contains("n2 has sent nothing")).then_some(())
    })
    .await;
    // n2 is down again, but n1 knows its level now.
    cluster.restart(id("n2")).await;
    cluster.wait_until_ready().await;
    cluster.crash(id("n2"));
    enabled(&cluster, id("n1")).await;
}

#[tokio::test]
async fn founding_enables_the_known_features() {
    let cluster = Cluster::unfounded(1).await;
    let admin = cluster.client(Role::Admin).await;
    let later = Feature { number: 900, name: "flying".into(), since: "9.0.0".into() };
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
        Level::LATEST.numbers().collect::<Vec<_>>()
    );
}

/// A node of the last release sends this while its own history lacks `resilience`.
#[tokio::test]
async fn conditional_write_without_promises_is_not_acknowledged() {
    let cluster = Cluster::start(3).await;
    let peer = cluster.connect_as(id("n1"), &PeerName::node(CLUSTER, id("n2")).unwrap()).await;
    let mut state = State::default();
    let version = Version::new(PutId(1), "v");
    state.put(Actor(1, 0), &Default::default(), version, Conflict::Siblings).unwrap();
    for is_unpromised in [false, true] {
        let request = ReplicaPut {
            bucket: "b".into(),
            key: "k".into(),
            stamp: Stamp::default(),
            durable: true,
            hint_for: None,
            is_unpromised,
            replaced: None,
        };
        let (reply, _) = peer.ask(&request, state.encode()).await.unwrap();
        assert_eq!(reply.stamp.0 == PromisedPut::OVERTAKEN, is_unpromised);
    }
}
