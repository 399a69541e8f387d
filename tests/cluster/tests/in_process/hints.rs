//! Hints: other nodes keep the writes that a home replica misses, and deliver them later.

use std::time::Duration;

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_net::{PeerName, Role};
use dynkv_proto::{
    DrainHints, Failure, FailureCode, Get, Outcome, Put, PutReply, ReplicaPut, Stamp, State,
};
use dynkv_ring::NodeId;
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, id},
    peer::{get, put},
    wait::eventually,
};

use crate::support::{assert_refused, read, sorted_values, values, wait_until_background_runs};

/// For requests that the client library would repeat until their timeout.
const SHORT: Duration = Duration::from_millis(500);

/// Keys with the same home replicas as `k`, in the same order.
fn neighbours(cluster: &Cluster, count: usize) -> Vec<String> {
    let homes = cluster.homes("b", b"k").0;
    let keys = (0..).map(|number| format!("k{number}"));
    keys.filter(|key| cluster.homes("b", key.as_bytes()).0 == homes).take(count).collect()
}

/// The values that one node holds of a key.
async fn held(cluster: &Cluster, node: NodeId, key: &str) -> Vec<String> {
    let peer = cluster.connect(node, Role::Reader).await;
    let request = Get { r: Some(1), ..get("b", key.to_owned()) };
    let (reply, body) =
        peer.ask(&request, Bytes::new()).await.unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!((reply.replicas, reply.homes), (1, 1));
    sorted_values(&reply, body)
}

async fn put_at(cluster: &Cluster, node: NodeId, request: &Put) -> PutReply {
    let peer = cluster.connect(node, Role::Writer).await;
    let answer = peer.ask(request, Bytes::from_static(b"v")).await;
    answer.unwrap_or_else(|failure| panic!("{node}: {failure}")).0
}

async fn get_at(
    cluster: &Cluster,
    node: NodeId,
    request: Get,
) -> Result<(u8, u8, Vec<String>), Failure> {
    let peer = cluster.connect(node, Role::Reader).await;
    let (reply, body) = peer.ask(&request, Bytes::new()).await?;
    Ok((reply.replicas, reply.homes, sorted_values(&reply, body)))
}

async fn stop_all(cluster: &mut Cluster, nodes: &[NodeId]) {
    for &node in nodes {
        cluster.stop(node).await;
    }
    cluster.wait_until_missed().await;
}

/// The value of a metric of one node.
fn metric(cluster: &Cluster, node: NodeId, name: &str) -> u64 {
    let text = cluster.node(node).metrics();
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("dynkv_{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).parse().expect("a number")
}

#[tokio::test]
async fn hints_are_delivered_at_a_new_address() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let down = id("n3");
    client.put("b", "k", "before").w(3).await.unwrap();
    cluster.stop(down).await;
    for key in ["k", "l", "m"] {
        let before = client.get("b", key).await.unwrap();
        let stored = client.put("b", key, "after").context(&before.context).await.unwrap();
        assert_eq!((stored.replicas, stored.homes), (2, 2), "{key}");
    }
    // Repeated writes to a key need only one hint.
    let again = client.get("b", "k").await.unwrap();
    client.put("b", "k", "again").context(&again.context).await.unwrap();
    eventually("what it misses is kept", async || {
        (cluster.hints_for(down).await >= 3).then_some(())
    })
    .await;
    for node in ["n1", "n2"].map(id) {
        for kept in cluster.hints(node).await.totals {
            assert_eq!(kept.target, down);
            assert!(kept.hints > 0 && kept.bytes > 0, "{kept:?}");
        }
    }
    let before = cluster.node(id("n1")).info().clone();

    cluster.restart(down).await;
    cluster.wait_until_drained().await;
    for (key, value) in [("k", "again"), ("l", "after"), ("m", "after")] {
        assert_eq!(held(&cluster, down, key).await, [value], "{key}");
    }
    assert_eq!(cluster.node(id("n1")).info(), &before);
    let delivered = |node| metric(&cluster, id(node), "hints_delivered_total");
    eventually("they are counted", async || (delivered("n1") + delivered("n2") >= 3).then_some(()))
        .await;
    // Reads may repair now, but find nothing to do.
    cluster.wait_until_ready().await;
    wait_until_background_runs(&cluster).await;
    client.refresh().await.unwrap();
    for key in ["k", "l", "m"] {
        client.get("b", key).r(3).await.unwrap();
    }
    for node in ["n1", "n2", "n3"].map(id) {
        assert_eq!(metric(&cluster, node, "read_repairs_total"), 0, "{node}");
    }
}

#[tokio::test]
async fn hints_survive_a_restart_of_their_holder() {
    let mut cluster = Cluster::start(3).await;
    let (holder, down) = (id("n1"), id("n3"));
    stop_all(&mut cluster, &[down]).await;
    put_at(&cluster, holder, &put("b", "k", 1, b"v")).await;
    eventually("it is kept", async || (cluster.hints_for(down).await == 1).then_some(())).await;
    cluster.stop(holder).await;
    cluster.restart(holder).await;
    cluster.wait_until_ready().await;
    assert_eq!(cluster.hints_for(down).await, 1);

    let writer = cluster.client(Role::Writer).await;
    let error = assert_refused(writer.drain_hints(holder).await, FailureCode::Forbidden);
    assert!(error.to_string().contains("the role admin"), "{error}");
    let admin = cluster.client(Role::Admin).await;
    assert_eq!(admin.drain_hints(holder).target(id("n2")).await.unwrap().hints, 0);
    assert_eq!(admin.drain_hints(holder).target(down).await.unwrap().hints, 1);
    let reader = cluster.client(Role::Reader).await;
    let shown = reader.hints(holder).target(down).await.unwrap();
    assert_eq!((shown.hints.len(), shown.more), (1, false));
    assert_eq!((&shown.hints[0].bucket[..], &shown.hints[0].key[..]), ("b", &b"k"[..]));
    let next = reader.hints(holder).target(down).after(shown.hints[0].sequence).await.unwrap();
    assert!(next.hints.is_empty() && !next.more);

    cluster.restart(down).await;
    cluster.wait_until_drained().await;
    assert_eq!(held(&cluster, down, "k").await, ["v"]);
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn fallback_serves_while_two_homes_are_down() {
    let mut cluster = Cluster::start(5).await;
    let (homes, others) = cluster.homes("b", b"k");
    let client = cluster.client(Role::Writer).await;
    stop_all(&mut cluster, &homes[1..]).await;

    let stored = client.put("b", "k", "v").await.unwrap();
    // The home replica and both fallbacks store it at once, and the two fastest disks count. The
    // scenario `put_counts_the_first_two_syncs_while_two_homes_are_down` has both orders.
    assert!(matches!((stored.replicas, stored.homes), (2, 0 | 1)), "{stored:?}");
    let has_it = async || (held(&cluster, homes[0], "k").await == ["v"]).then_some(());
    eventually("the home replica has it", has_it).await;
    // Each of the two fallbacks keeps the hint for one home replica.
    for &home in &homes[1..] {
        eventually("it is kept", async || (cluster.hints_for(home).await == 1).then_some(())).await;
    }
    for &other in &others {
        assert_eq!(cluster.hints(other).await.totals.len(), 1, "{other}");
    }
    let fetched = client.get("b", "k").r(2).await.unwrap();
    assert_eq!((fetched.replicas, fetched.homes), (2, 1));
    assert_eq!(fetched.value().unwrap(), "v");
    for &other in &others {
        assert_eq!(
            get_at(&cluster, other, get("b", "k")).await.unwrap(),
            (2, 1, vec!["v".into()]),
            "{other}"
        );
    }

    let error =
        assert_refused(client.put("b", "k", "x").pw(2).timeout(SHORT).await, FailureCode::Quorum);
    assert!(error.to_string().contains("1 of the 2 home replicas"), "{error}");
    for (r, pr) in [(2, 2), (3, 2)] {
        let failure = get_at(&cluster, homes[0], Get { r: Some(r), pr: Some(pr), ..get("b", "k") })
            .await
            .unwrap_err();
        assert_eq!(
            (failure.code, failure.outcome),
            (FailureCode::Quorum, Outcome::NotDone),
            "{failure}"
        );
        assert!(failure.message.contains("1 of the 2 home replicas"), "{failure}");
    }
    assert_eq!(read(&client, "b", "k").await, ["v"]);

    for &home in &homes[1..] {
        cluster.restart(home).await;
    }
    cluster.wait_until_drained().await;
    for &home in &homes {
        assert_eq!(held(&cluster, home, "k").await, ["v"], "{home}");
    }
}

#[tokio::test]
async fn fallbacks_serve_while_all_homes_are_down() {
    let mut cluster = Cluster::start(5).await;
    let (homes, others) = cluster.homes("b", b"k");
    let keys = neighbours(&cluster, 6);
    let client = cluster.client(Role::Writer).await;
    for key in &keys[..3] {
        client.put("b", key.clone(), "before").w(3).await.unwrap();
    }
    // A fallback may have stood in for a slow home replica, and would keep that value in reach.
    cluster.wait_until_drained().await;
    stop_all(&mut cluster, &homes).await;

    for key in &keys {
        // The previous value is out of reach, so the new one becomes its sibling.
        let stored = client.put("b", key.clone(), "first").await.unwrap();
        assert_eq!((stored.replicas, stored.homes), (2, 0), "{key}");
        let second = client.put("b", key.clone(), "second").context(&stored.context).await.unwrap();
        let fetched = client.get("b", key.clone()).r(2).await.unwrap();
        assert_eq!((fetched.replicas, fetched.homes), (2, 0), "{key}");
        assert_eq!(values(&fetched), ["second"], "{key}: {stored:?} {second:?} {fetched:?}");
    }
    // Only two nodes are left.
    let short_put = || client.put("b", "k", "x").timeout(SHORT);
    assert_refused(short_put().w(3).await, FailureCode::Quorum);
    let error = assert_refused(short_put().pw(1).await, FailureCode::Quorum);
    assert!(error.to_string().contains("0 of the 1 home replicas"), "{error}");
    for &home in &homes {
        eventually("every home's are kept", async || {
            (cluster.hints_for(home).await >= keys.len() as u64).then_some(())
        })
        .await;
    }
    assert!(others.iter().any(|&other| metric(&cluster, other, "puts_fallback_total") > 0));

    for &home in &homes {
        cluster.restart(home).await;
    }
    cluster.wait_until_drained().await;
    for (number, key) in keys.iter().enumerate() {
        let expected: &[&str] = if number < 3 { &["before", "second"] } else { &["second"] };
        for &home in &homes {
            assert_eq!(held(&cluster, home, key).await, expected, "{key} at {home}");
        }
    }
    let client = cluster.client(Role::Writer).await;
    let both = client.get("b", keys[0].clone()).await.unwrap();
    client.delete("b", keys[0].clone()).context(&both.context).await.unwrap();
    assert!(client.get("b", keys[0].clone()).r(3).await.unwrap().is_absent());
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn retry_at_another_fallback_writes_once() {
    let mut cluster = Cluster::start(5).await;
    let (homes, others) = cluster.homes("b", b"k");
    stop_all(&mut cluster, &homes).await;
    let request = put("b", "k", 7, b"v");
    let first = put_at(&cluster, others[0], &request).await;
    assert_eq!((first.replicas, first.homes, first.possible_duplicate), (2, 0, false));

    let retry =
        |tried: &[NodeId]| Put { retry: true, tried: Some(tried.to_vec()), ..request.clone() };
    let second = put_at(&cluster, others[1], &retry(&others[..1])).await;
    assert_eq!((second.actor, second.counter), (first.actor, first.counter));
    // The home replicas are down, so they cannot tell whether they had another version of the put.
    assert!(second.possible_duplicate);

    for &home in &homes {
        eventually("it is kept", async || (cluster.hints_for(home).await >= 1).then_some(())).await;
    }
    for &home in &homes {
        cluster.restart(home).await;
    }
    cluster.wait_until_drained().await;
    cluster.wait_until_ready().await;
    for (home, tried) in homes.iter().zip([&homes[..], &others[..1], &[]]) {
        let again = put_at(&cluster, *home, &retry(tried)).await;
        assert_eq!((again.actor, again.counter), (first.actor, first.counter), "{home}");
        // These nodes are younger than the retry window, so they cannot exclude another version.
        assert!(again.possible_duplicate, "{home}");
    }
    let client = cluster.client(Role::Reader).await;
    assert_eq!(client.get("b", "k").r(3).await.unwrap().siblings.len(), 1);
}

#[tokio::test]
async fn full_hint_store_fails_no_put() {
    let mut cluster = Cluster::start(3).await;
    let down = id("n3");
    // Room for one or two hints.
    cluster.set_hint_bytes_max(200);
    for node in ["n1", "n2"].map(id) {
        cluster.stop(node).await;
        cluster.restart(node).await;
    }
    cluster.wait_until_ready().await;
    stop_all(&mut cluster, &[down]).await;
    let client = cluster.client(Role::Writer).await;
    let keys: Vec<String> = (0..12).map(|number| format!("k{number}")).collect();
    for key in &keys {
        let stored = client.put("b", key.clone(), "v").await.unwrap();
        assert_eq!((stored.replicas, stored.homes), (2, 2), "{key}");
    }
    eventually("some were refused", async || {
        let mut refused = 0;
        for node in ["n1", "n2"].map(id) {
            let kept = cluster.hints(node).await;
            let bytes: u64 = kept.totals.iter().map(|totals| totals.bytes).sum();
            assert!(bytes <= 200 && kept.limit_bytes == 200, "{kept:?}");
            // A further hint may have been refused since the reply.
            if kept.refused_full != metric(&cluster, node, "hints_refused_full_total") {
                return None;
            }
            refused += kept.refused_full;
        }
        let not_placed: u64 = ["n1", "n2"]
            .map(|node| metric(&cluster, id(node), "hints_not_placed_total"))
            .iter()
            .sum();
        (refused >= 6 && not_placed >= 6).then_some(())
    })
    .await;

    cluster.restart(down).await;
    cluster.wait_until_drained().await;
    cluster.wait_until_ready().await;
    // Writes without a hint are still on the other replicas, and reads repair them.
    let client: Client = cluster.client(Role::Writer).await;
    for key in &keys {
        assert_eq!(client.get("b", key.clone()).r(3).await.unwrap().value().unwrap(), "v", "{key}");
        eventually("reads repair it", async || {
            (held(&cluster, down, key).await == ["v"]).then_some(())
        })
        .await;
    }
    // After the delivery there is room again.
    stop_all(&mut cluster, &[down]).await;
    client.refresh().await.unwrap();
    client.put("b", "later", "v").await.unwrap();
    eventually("it is kept", async || (cluster.hints_for(down).await == 1).then_some(())).await;
}

#[tokio::test]
async fn full_fallback_is_skipped() {
    let mut cluster = Cluster::start(5).await;
    let (homes, others) = cluster.homes("b", b"k");
    // Only the first fallback is full.
    cluster.set_hint_bytes_max(1);
    cluster.stop(others[0]).await;
    cluster.restart(others[0]).await;
    cluster.wait_until_ready().await;
    stop_all(&mut cluster, &homes[1..2]).await;
    let reply = put_at(&cluster, homes[0], &Put { w: Some(3), ..put("b", "k", 1, b"v") }).await;
    assert_eq!((reply.replicas, reply.homes), (3, 2));
    eventually("the other keeps it", async || {
        let kept = cluster.hints(others[1]).await.totals;
        kept.first().filter(|kept| kept.target == homes[1] && kept.hints == 1).map(drop)
    })
    .await;
    assert_eq!(metric(&cluster, others[0], "hints_refused_full_total"), 1);
    assert_eq!(metric(&cluster, others[0], "hints"), 0);
}

#[tokio::test]
async fn client_may_not_store_hints() {
    let cluster = Cluster::start(3).await;
    let (node, target) = (id("n1"), id("n3"));
    let request = ReplicaPut {
        bucket: "b".into(),
        key: "k".into(),
        stamp: Stamp::default(),
        durable: true,
        hint_for: Some(target),
        is_unpromised: false,
        replaced: None,
    };
    let state = State::default().encode();
    for role in [Role::Reader, Role::Writer, Role::Admin] {
        let peer = cluster.connect(node, role).await;
        let failure = peer.ask(&request, state.clone()).await.unwrap_err();
        assert_eq!(
            (failure.code, failure.outcome),
            (FailureCode::Forbidden, Outcome::NotDone),
            "{failure}"
        );
        assert!(failure.message.contains("a node's certificate"), "{failure}");
        let drained = peer.ask(&DrainHints { target: None }, Bytes::new()).await;
        assert_eq!(drained.is_ok(), role == Role::Admin, "{role:?}: {drained:?}");
    }
    assert!(cluster.hints(node).await.totals.is_empty());
    // The same message is accepted from a node, and the hint reaches its target.
    let peer = cluster.connect_as(node, &PeerName::node(CLUSTER, id("n2")).unwrap()).await;
    peer.ask(&request, state).await.unwrap();
    cluster.wait_until_drained().await;
    let delivered = || metric(&cluster, node, "hints_delivered_total");
    eventually("it is counted", async || (delivered() == 1).then_some(())).await;
}
