//! Keys whose absence no running home replica can confirm.

use dynkv_net::Role;
use dynkv_tests::{
    cluster::{Cluster, id},
    http::start_gateway,
    wait::eventually,
};

use crate::gateway_data::expect;

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn logout_is_not_done_and_the_next_login_survives() {
    let mut cluster = Cluster::start(5).await;
    let at = start_gateway(cluster.client(Role::Admin).await, Default::default()).await;
    expect(at, 200, "PUT buckets/b", r#"{"delete_wins":true}"#).await;
    expect(at, 200, "PUT kv/b/k?w=3&pw=3", "first").await;
    expect(at, 200, "DELETE kv/b/k?w=3&pw=3", "").await;
    let touched = expect(at, 404, "POST touch/b/k?ttl=1h", "").await.json();
    assert!(touched["home_replicas"].as_u64() >= Some(2), "{touched}");
    cluster.wait_until_drained().await;
    let (homes, _) = cluster.homes("b", b"k");
    for home in &homes {
        cluster.stop(*home).await;
    }

    for (status, route) in [(404, "kv"), (200, "map")] {
        let request = format!("GET {route}/b/k?timeout=20s read-before=addition");
        assert_eq!(expect(at, status, &request, "").await.json()["home_replicas"], 0, "{route}");
    }
    expect(at, 503, "GET counter/b/k?timeout=1s read-before=addition", "").await;
    for (request, body) in [
        ("GET kv/b/k?", ""),
        ("GET map/b/k?", ""),
        ("DELETE kv/b/k?", ""),
        ("POST touch/b/k?ttl=1h&", ""),
        ("POST map/b/k?", r#"{"edits":[{"op":"remove","field":"milk"}]}"#),
        ("POST counter/b/k?", r#"{"reset":true}"#),
    ] {
        let refused = expect(at, 503, &format!("{request}timeout=2s"), body).await;
        assert_eq!(refused.json()["outcome"], "not_done", "{request}");
    }
    expect(at, 200, "PUT kv/b/k", "second").await;

    for home in homes {
        cluster.restart(home).await;
    }
    cluster.wait_until_drained().await;
    assert_eq!(expect(at, 200, "GET kv/b/k?r=3&pr=3&timeout=20s", "").await.text(), "second");
}

/// A put may have been only in the lost part of the journal of n1, and on n2.
#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn store_with_an_unreadable_journal_page_is_refilled() {
    let mut cluster = Cluster::start(3).await;
    let (client, [n1, n2, n3]) = (cluster.client(Role::Admin).await, ["n1", "n2", "n3"].map(id));
    client.put("b", "old", "v").w(3).await.unwrap();
    let tear = async |cluster: &mut Cluster, node| {
        std::fs::write(cluster.data_dir(node).join("store/0.torn-9.unreadable"), "").unwrap();
        cluster.restart_in_place(node).await;
    };
    cluster.stop(n2).await;
    cluster.stop(n1).await;
    tear(&mut cluster, n1).await;
    eventually("older keys are served", async || client.get("b", "old").await.ok()).await;
    assert!(client.get("b", "new").await.is_err());
    let problems = dynkv_admin::problems::report(&client).await.problems;
    let torn = problems.iter().find(|it| it.code == "torn_journal");
    assert!(torn.is_some_and(|it| it.text.contains("store/0.torn-9.")), "{problems:?}");

    // The same on all nodes needs no operator.
    cluster.stop(n3).await;
    for node in [n2, n3] {
        tear(&mut cluster, node).await;
    }
    let read =
        eventually("all are refilled", async || client.get("b", "new").r(3).pr(3).await.ok());
    assert!(read.await.is_absent());

    for node in [n1, n2, n3] {
        let files = std::fs::read_dir(cluster.data_dir(node).join("store")).unwrap().flatten();
        for file in files.filter(|it| it.file_name().to_string_lossy().starts_with("0.torn-9.")) {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    let problems = dynkv_admin::problems::report(&client).await.problems;
    assert!(problems.iter().all(|it| it.code != "torn_journal"), "{problems:?}");
}
