//! Changes of members, planned and conditional.

use dynkv_admin::problems::{self, Severity};
use dynkv_client::Client;
use dynkv_net::Role;
use dynkv_proto::{Digest, FailureCode, Feature};
use dynkv_ring::{Change, Member, Plan};
use dynkv_tests::{
    cluster::{Cluster, bucket_change, id},
    http::{request, start_gateway},
    wait::eventually,
};

use crate::support::{assert_refused, values};

fn place(node: &str, host: &str) -> Change {
    Change::Place { node: id(node), zone: String::new(), host: host.into() }
}

fn plan(client: &Client, changes: impl IntoIterator<Item = Change>) -> Plan {
    Plan::new(client.view().history(), changes).unwrap()
}

/// Waits until all nodes have the same history, with `changes` entries besides the founding, its
/// features and the nodes' disks. Returns its digest.
async fn agreed(cluster: &Cluster, changes: usize) -> Digest {
    let client = cluster.client(Role::Reader).await;
    eventually("all nodes have the same history", async || {
        let view = client.refresh().await.unwrap();
        for node in cluster.running() {
            if cluster.status(node.id()).await.view != view.digest() {
                return None;
            }
        }
        (view.history().len() == 1 + Feature::known().count() + cluster.running().count() + changes)
            .then(|| view.digest())
    })
    .await
}

/// A cluster whose history no longer changes by itself, because all nodes know each other's disks.
async fn started(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    agreed(&cluster, 0).await;
    cluster
}

#[tokio::test]
async fn plan_is_refused_after_another_change() {
    let cluster = started(3).await;
    let (one, other) = (cluster.client(Role::Admin).await, cluster.client(Role::Admin).await);
    let first = plan(&one, [place("n1", "rack-1"), place("n2", "rack-2")]);
    let second = plan(&other, [place("n3", "rack-3")]);

    let entries = one.apply(&first, Vec::new()).to(id("n1")).await.unwrap();
    assert!(entries[0] < entries[1] && entries.iter().all(|entry| entry.issuer() == id("n1")));
    let host =
        |client: &Client, node: &str| client.view().ring().member(&id(node)).unwrap().host.clone();
    assert_eq!((host(&one, "n1"), host(&one, "n2")), ("rack-1".into(), "rack-2".into()));

    // This node knows the first plan, so it refuses the second one.
    let error = assert_refused(
        other.apply(&second, Vec::new()).to(id("n1")).await,
        FailureCode::HistoryMoved,
    );
    assert!(error.to_string().contains("dyn cluster history"), "{error}");
    let digest = agreed(&cluster, 2).await;
    assert_eq!(digest, one.view().digest());
    // So does every other node that knows the first plan.
    assert_refused(other.apply(&second, Vec::new()).await, FailureCode::HistoryMoved);

    other.refresh().await.unwrap();
    let again = plan(&other, [place("n3", "rack-3")]);
    other.apply(&again, Vec::new()).await.unwrap();
    assert_eq!(host(&other, "n3"), "rack-3");
    assert_eq!(agreed(&cluster, 3).await, other.view().digest());
}

#[tokio::test]
async fn concurrent_changes_both_succeed() {
    let cluster = started(3).await;
    let (one, other) = (cluster.client(Role::Admin).await, cluster.client(Role::Admin).await);
    let (first, second) = (place("n1", "rack-1"), place("n2", "rack-2"));
    let (first, second) = tokio::join!(
        one.propose(first, Vec::new()).to(id("n1")),
        other.propose(second, Vec::new()).to(id("n2"))
    );
    let entries = [first.unwrap(), second.unwrap()];
    agreed(&cluster, 2).await;
    for client in [&one, &other] {
        let view = client.refresh().await.unwrap();
        assert!(entries.iter().all(|entry| view.history().contains(entry)));
        let hosts = ["n1", "n2"].map(|node| view.ring().member(&id(node)).unwrap().host.clone());
        assert_eq!(hosts, ["rack-1", "rack-2"]);
    }
}

#[tokio::test]
async fn one_of_many_conditional_changes_succeeds() {
    let cluster = started(3).await;
    let admin = cluster.client(Role::Admin).await;
    let before = admin.view().digest();
    let mut proposed = tokio::task::JoinSet::new();
    for number in 0..8 {
        let change = bucket_change(&format!("b{number}"), "r=1").to_change();
        let change = admin.propose(change, Vec::new()).to(id("n2")).expect(before);
        proposed.spawn(async move { change.await });
    }
    let (done, refused): (Vec<_>, Vec<_>) =
        proposed.join_all().await.into_iter().partition(Result::is_ok);
    assert_eq!(done.len(), 1);
    for result in refused {
        assert_refused(result, FailureCode::HistoryMoved);
    }
    agreed(&cluster, 1).await;
    // Without a condition, all changes succeed.
    let mut proposed = tokio::task::JoinSet::new();
    for number in 0..8 {
        let change = bucket_change(&format!("c{number}"), "r=1").to_change();
        let change = admin.propose(change, Vec::new()).to(id("n2"));
        proposed.spawn(async move { change.await });
    }
    assert!(proposed.join_all().await.iter().all(Result::is_ok));
    agreed(&cluster, 9).await;
}

#[tokio::test]
async fn invalid_member_changes_are_refused() {
    let cluster = started(4).await;
    let admin = cluster.client(Role::Admin).await;
    let before = admin.view().digest();
    // The nodes refuse these changes, even if a client skips its own checks.
    for (change, expected) in [
        (Change::Leave(id("n9")), "there is no such member"),
        (Change::Join(Member::new(id("n1"))), "the node is a member already"),
        (Change::Left(id("n1")), "only the node itself can record this change"),
        (Change::Disk { node: id("n1"), disk: 7 }, "only the node itself can record this change"),
    ] {
        let error = assert_refused(admin.propose(change, Vec::new()).await, FailureCode::Invalid);
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(admin.refresh().await.unwrap().digest(), before);
}

#[tokio::test]
async fn plan_with_weights_and_places_is_applied() {
    let cluster = started(3).await;
    let admin = cluster.client(Role::Admin).await;
    for key in ["a", "b", "c"] {
        admin.put("b", key, "v").w(3).await.unwrap();
    }
    let order =
        plan(&admin, [Change::Weight { node: id("n1"), weight: 100 }, place("n2", "rack-2")]);
    assert!(order.keeps_placement() && order.moves().is_empty());
    admin.apply(&order, Vec::new()).await.unwrap();
    agreed(&cluster, 2).await;
    for key in ["a", "b", "c"] {
        assert_eq!(values(&admin.get("b", key).r(3).await.unwrap()), ["v"]);
    }
}

#[tokio::test]
async fn healthy_join_and_leave_are_no_problem() {
    let mut cluster = started(3).await;
    cluster.add("n4").await;
    let client = cluster.client(Role::Admin).await;
    for (change, members) in
        [(Change::Join(Member::new(id("n4"))), 4), (Change::Leave(id("n4")), 3)]
    {
        let address = cluster.node(id("n4")).info().clone();
        client.propose(change, vec![address]).await.unwrap();
        eventually("the move ends", async || {
            let report = problems::report(&client).await;
            let problems = report.problems;
            assert!(problems.iter().all(|it| it.severity == Severity::Advice), "{problems:?}");
            let is_done = client.view().membership().members().len() == members;
            (is_done && report.movement.is_none()).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn gateway_plans_for_hosts_on_request() {
    let cluster = started(3).await;
    let client = cluster.client(Role::Admin).await;
    client.apply(&plan(&client, [place("n1", "big"), place("n2", "big")]), vec![]).await.unwrap();
    agreed(&cluster, 2).await;
    let options = dynkv_http::Options { report: Some(dynkv_http::report), ..Default::default() };
    let at = start_gateway(cluster.client(Role::Admin).await, options).await;
    let ask = async |more: &str| {
        let body = format!(r#"{{"weight":["big=2"]{more}}}"#);
        request(at, "POST", "/v1/cluster/plan", &[], body).await
    };
    assert_eq!([ask("").await.status, ask(r#","only_nodes":0"#).await.status], [400; 2]);
    let planned = ask(r#","only_nodes":false"#).await.json();
    assert_eq!(planned["apply"]["weight"], serde_json::json!(["n1=2", "n2=2"]));
}
