//! The gateway while all home replicas of a key are down.

use dynkv_net::Role;
use dynkv_tests::{cluster::Cluster, http::start_gateway};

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

    for (status, route) in [(404, "kv"), (200, "map"), (200, "counter")] {
        let read = expect(at, status, &format!("GET {route}/b/k?timeout=20s"), "").await;
        assert_eq!(read.json()["home_replicas"], 0, "{route}");
    }
    for (request, body) in [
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
