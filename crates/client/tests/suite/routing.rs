//! Tests of routing and retries.

use std::collections::BTreeSet;
use std::future::IntoFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dynkv_client::proto::{
    ChangeId, EditMap, Failure, FailureCode, Frame, GetReply, Outcome, PutId, PutReply, Unread,
    kinds,
};
use dynkv_client::ring::{Change, Layout, Member, NodeId};
use dynkv_client::{Client, Context, Error, Options};
use tokio::time::Instant;

use crate::support::*;

#[tokio::test(start_paused = true)]
async fn requests_go_to_home_replicas() {
    let cluster = FakeCluster::founded(5).await;
    let client = cluster.client().await;
    for n in 0..40 {
        let key = format!("key-{n}");
        cluster.with(|shared| shared.log.clear());
        client.get("b", key.clone()).await.unwrap();
        client.put("b", key.clone(), "v").await.unwrap();
        let asked: Vec<_> = cluster.with(|shared| shared.log.iter().map(|(id, _)| *id).collect());
        let homes = cluster.homes("b", key.as_bytes());
        assert_eq!(asked.len(), 2);
        assert!(
            asked.iter().all(|id| homes.contains(id)),
            "{key}: asked {asked:?}, homes are {homes:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn put_goes_to_the_fastest_replica_of_the_read() {
    let cluster = FakeCluster::founded(5).await;
    let client = cluster.client().await;
    for home in cluster.homes("b", b"k") {
        cluster.with(|shared| shared.log.clear());
        let context = Context::from_bytes(token("b", b"k", Some(home))).unwrap();
        client.put("b", "k", "v").context(&context).await.unwrap();
        client.delete("b", "k").context(&context).await.unwrap();
        assert_eq!(cluster.asked(kinds::PUT), [home, home]);
    }
    // The fastest replica is not preferred once it is no home replica any more.
    let homes = cluster.homes("b", b"k");
    let other = (1..=5).map(node).find(|id| !homes.contains(id)).unwrap();
    let context = Context::from_bytes(token("b", b"k", Some(other))).unwrap();
    cluster.with(|shared| shared.log.clear());
    client.put("b", "k", "v").context(&context).await.unwrap();
    assert!(homes.contains(&cluster.asked(kinds::PUT)[0]));
}

#[tokio::test(start_paused = true)]
async fn near_replica_is_asked_first_and_leads() {
    let cluster = FakeCluster::founded(3).await;
    let zone = |id: NodeId| Change::Place { node: id, zone: id.to_string(), host: String::new() };
    let nodes = [1, 2, 3].map(node);
    let regions = Layout::Regions(nodes.map(|id| (id.to_string(), id.to_string())).into());
    let changes = nodes.map(zone).into_iter();
    for (time, change) in (2..).zip(changes.chain(regions.to_change())) {
        cluster.with(|shared| add(&mut shared.history, time, change));
    }
    for near in nodes {
        cluster.script(near, move |frame| {
            let refusal = Frame::new(&Failure::not_done(FailureCode::Invalid, "no"), Bytes::new());
            (frame.kind == kinds::SCOPED).then_some(Reaction::Answer(refusal))
        });
    }
    for near in nodes {
        let client = cluster.client().await.beside(near);
        // Connects. A fake node has no status.
        client.status(near).await.unwrap_err();
        cluster.with(|shared| shared.log.clear());
        client.get("b", "k").await.unwrap_err();
        client.put("b", "k", "v").if_tag(dynkv_client::proto::Digest(1)).await.unwrap_err();
        client.count("b", "k", 1).await.unwrap_err();
        client.list("b").ordered().next().await.unwrap().unwrap_err();
        assert_eq!(cluster.asked(kinds::SCOPED), [near; 4]);
    }
}

/// Makes `id` answer reads and puts as if it had forwarded them to `coordinator`.
fn forward(cluster: &FakeCluster, id: NodeId, coordinator: NodeId) {
    let view = cluster.with(|shared| shared.digest());
    cluster.script(id, move |frame| match frame.kind {
        kinds::GET => {
            let reply: GetReply = found(&frame.message().unwrap(), view, &[]).message().unwrap();
            let reply = GetReply { coordinator: Some(coordinator), ..reply };
            Some(Reaction::Answer(Frame::new(&reply, Bytes::new())))
        }
        kinds::PUT => {
            let reply: PutReply = stored(&frame.message().unwrap(), view).message().unwrap();
            let reply = PutReply { coordinator: Some(coordinator), ..reply };
            Some(Reaction::Answer(Frame::new(&reply, Bytes::new())))
        }
        _ => None,
    });
}

#[tokio::test(start_paused = true)]
async fn coordinator_is_asked_instead_of_forwarding_homes() {
    let mut cluster = FakeCluster::founded(5).await;
    let client = cluster.client().await;
    let homes = cluster.homes("b", b"k");
    let coordinator = (1..=5).map(node).find(|id| !homes.contains(id)).unwrap();
    homes.iter().for_each(|&home| forward(&cluster, home, coordinator));
    for _ in 0..5 {
        client.put("b", "k", "v").await.unwrap();
        client.get("b", "k").await.unwrap();
    }
    let asked = [cluster.asked(kinds::PUT), cluster.asked(kinds::GET)].concat();
    for home in &homes {
        assert!(
            asked.iter().filter(|id| *id == home).count() <= 1,
            "{home} was asked again: {asked:?}"
        );
    }
    assert!(asked.contains(&coordinator), "{asked:?}");
    // A forwarding home is not preferred, even if the context names it as the fastest replica.
    cluster.with(|shared| shared.log.clear());
    let context = Context::from_bytes(token("b", b"k", Some(homes[0]))).unwrap();
    client.put("b", "k", "v").context(&context).await.unwrap();
    assert_eq!(cluster.asked(kinds::PUT), [coordinator]);

    // When the coordinator is down, the homes are asked again.
    cluster.stop(coordinator).await;
    cluster.with(|shared| shared.log.clear());
    client.get("b", "k").await.unwrap();
    assert!(cluster.asked(kinds::GET).iter().all(|id| homes.contains(id)));
}

/// Makes the nodes react to the first `times` puts with `reaction`.
fn fail_puts(cluster: &FakeCluster, times: usize, reaction: fn() -> Reaction) {
    let left = Arc::new(AtomicUsize::new(times));
    for &id in cluster.endpoints.keys() {
        let left = left.clone();
        cluster.script(id, move |frame| {
            let fails = frame.kind == kinds::PUT
                && left
                    .try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1))
                    .is_ok();
            fails.then(reaction)
        });
    }
}

/// The puts in the order in which they were sent: a letter for each node, `!` for a retry.
fn trace(cluster: &FakeCluster) -> String {
    let mut seen: Vec<NodeId> = Vec::new();
    let mut words = Vec::new();
    for (id, put) in cluster.puts() {
        let at = seen.iter().position(|&other| other == id).unwrap_or_else(|| {
            seen.push(id);
            seen.len() - 1
        });
        words.push(format!(
            "{}{}",
            ['a', 'b', 'c', 'd', 'e'][at],
            if put.retry { "!" } else { "" }
        ));
    }
    words.join(" ")
}

#[tokio::test(start_paused = true)]
async fn puts_are_retried_only_where_safe() {
    use FailureCode::*;
    type Case = (&'static str, usize, fn() -> Reaction, &'static str, Result<(), Outcome>);
    let cases: [Case; 12] = [
        ("no failure", 0, || Reaction::Silence, "a", Ok(())),
        ("overloaded", 1, || Reaction::Answer(no(Overloaded)), "a b", Ok(())),
        ("storage", 2, || Reaction::Answer(no(Storage)), "a b c", Ok(())),
        ("no quorum, certainly", 1, || Reaction::Answer(no(Quorum)), "a b", Ok(())),
        ("no quorum, perhaps", 1, || Reaction::Answer(perhaps(Quorum)), "a a!", Ok(())),
        ("no quorum, perhaps, twice", 2, || Reaction::Answer(perhaps(Quorum)), "a a! b!", Ok(())),
        ("silence", 1, || Reaction::Silence, "a b!", Ok(())),
        ("silence twice", 2, || Reaction::Silence, "a b! c!", Ok(())),
        ("the node dies", 1, || Reaction::Die, "a b!", Ok(())),
        ("too large", 9, || Reaction::Answer(no(TooLarge)), "a", Err(Outcome::NotDone)),
        ("a bad context", 9, || Reaction::Answer(no(Context)), "a", Err(Outcome::NotDone)),
        ("perhaps invalid", 9, || Reaction::Answer(perhaps(Invalid)), "a", Err(Outcome::Unknown)),
    ];
    for (name, times, reaction, expected, result) in cases {
        let cluster = FakeCluster::founded(4).await;
        let client = cluster.client().await;
        fail_puts(&cluster, times, reaction);
        let put = client.put("b", "k", "v").timeout(Duration::from_secs(2)).await;
        assert_eq!(trace(&cluster), expected, "{name}");
        assert_eq!(put.as_ref().map(|_| ()).map_err(Error::outcome), result, "{name}");
        let ids: BTreeSet<PutId> = cluster.puts().iter().map(|(_, put)| put.put_id).collect();
        assert_eq!(ids.len(), 1, "{name}: one put, one id");
        match put {
            Ok(stored) => assert!(ids.contains(&stored.put_id)),
            Err(Error::Unknown { put_id, .. }) => assert!(ids.contains(&put_id.unwrap())),
            Err(_) => {}
        }
    }
}

/// Otherwise two collectors would take the same count in a failover.
#[tokio::test(start_paused = true)]
async fn repetition_is_refused_like_its_first_attempt_but_replaces_nothing_unread() {
    for (first, repeated) in [(Unread::Refuse, Unread::Refuse), (Unread::Replace, Unread::Keep)] {
        let cluster = FakeCluster::founded(3).await;
        let leader = cluster.homes("b", b"k")[0];
        cluster.script(leader, |frame| (frame.kind == kinds::EDIT_MAP).then_some(Reaction::Die));
        let client = cluster.client().await;
        let change = client.change("b", "k").assign("f", "1").id(ChangeId::new(1, 1)).in_order();
        change.on_unread(first, Instant::now()).timeout(Duration::from_secs(1)).await.unwrap_err();
        let sent = cluster.requests(kinds::EDIT_MAP);
        let unread = |at: usize| sent[at].1.message::<EditMap>().unwrap().unread;
        assert_eq!([unread(0), unread(1)], [Some(first), Some(repeated)]);
    }
}

#[tokio::test(start_paused = true)]
async fn put_ids_are_unique_unless_given() {
    let cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    let first = client.put("b", "k", "v").await.unwrap();
    let second = client.put("b", "k", "v").await.unwrap();
    assert_ne!(first.put_id, second.put_id);
    client.put("b", "k", "v").put_id(PutId(5)).await.unwrap();
    client.put("b", "k", "v").retry_of(PutId(5)).await.unwrap();
    let given: Vec<_> =
        cluster.puts()[2..].iter().map(|(_, put)| (put.put_id, put.retry)).collect();
    assert_eq!(given, [(PutId(5), false), (PutId(5), true)]);

    // The outcome stays unknown although the retry is refused.
    fail_puts(&cluster, 9, || Reaction::Answer(no(FailureCode::TooLarge)));
    let error = client.put("b", "k", "v").retry_of(PutId(5)).await.unwrap_err();
    assert!(matches!(
        error,
        Error::Unknown { put_id: Some(PutId(5)), code: Some(FailureCode::TooLarge), .. }
    ));
}

#[tokio::test(start_paused = true)]
async fn deadline_is_kept_and_sent_to_nodes() {
    let cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    for n in 1..=3 {
        cluster.script(node(n), |frame| (frame.kind != kinds::VIEW).then_some(Reaction::Silence));
    }
    let started = Instant::now();
    let timeout = Duration::from_millis(400);
    let error = client.put("b", "k", "v").timeout(timeout).await.unwrap_err();
    let took = started.elapsed();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    assert!(took >= timeout / 2 && took < 5 * timeout, "{took:?}");
    let puts = cluster.puts();
    assert!(
        puts.iter().map(|(id, _)| id).collect::<BTreeSet<_>>().len() > 1,
        "one node had all the time"
    );
    assert!(puts.iter().all(|(_, put)| (1..=200).contains(&put.timeout_ms)), "{puts:?}");

    let error = client.get("b", "k").timeout(timeout).await.unwrap_err();
    assert_eq!(
        (error.outcome(), error.code()),
        (Outcome::NotDone, Some(FailureCode::Timeout)),
        "{error}"
    );
    assert!(started.elapsed() < 10 * timeout);

    let error = client.get("b", "k").timeout(Duration::ZERO).await.unwrap_err();
    assert_eq!(error.code(), Some(FailureCode::Timeout));
}

#[tokio::test(start_paused = true)]
async fn reads_avoid_a_failing_node() {
    let cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    // Enough reads to measure all nodes, so that the fastest one is known.
    for _ in 0..50 {
        client.get("b", "k").await.unwrap();
    }
    let first = *cluster.asked(kinds::GET).last().unwrap();
    cluster.with(|shared| shared.log.clear());
    cluster.script(first, |frame| {
        (frame.kind == kinds::GET).then(|| Reaction::Answer(perhaps(FailureCode::Storage)))
    });
    for _ in 0..20 {
        client.get("b", "k").await.unwrap();
    }
    let asked = cluster.asked(kinds::GET);
    let bad = asked.iter().filter(|&&id| id == first).count();
    assert!(bad <= 2, "the failing node was asked {bad} times");
}

#[tokio::test(start_paused = true)]
async fn other_nodes_are_asked_when_all_homes_are_down() {
    let mut cluster = FakeCluster::founded(5).await;
    let client = cluster.client().await;
    let homes = cluster.homes("b", b"k");
    for &home in &homes {
        cluster.stop(home).await;
    }
    within(
        Duration::from_secs(10),
        client.get("b", "k").timeout(Duration::from_secs(8)).into_future(),
    )
    .await
    .unwrap();
    assert!(!homes.contains(cluster.asked(kinds::GET).last().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn former_home_leads_to_the_new_one() {
    let mut cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    client.get("b", "k").await.unwrap();
    // Three new nodes replace the old ones. The client does not know it yet.
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        cluster.start(node(new));
        let change = Change::Replace { old: node(old), new: Member::new(node(new)) };
        cluster.with(|shared| add(&mut shared.history, new as u64, change));
        cluster.script(node(old), |frame| {
            (frame.kind == kinds::GET).then(|| Reaction::Answer(no(FailureCode::NotHome)))
        });
    }
    cluster.with(|shared| shared.log.clear());
    client.get("b", "k").await.unwrap();
    let asked = cluster.asked(kinds::GET);
    assert_eq!(asked.len(), 2, "{asked:?}");
    assert!(cluster.homes("b", b"k").contains(&asked[1]));
    assert_eq!(client.view().digest(), cluster.with(|shared| shared.digest()));
}

#[tokio::test(start_paused = true)]
async fn requests_share_connections() {
    let cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    let mut gets = tokio::task::JoinSet::new();
    for n in 0..100 {
        gets.spawn(client.get("b", format!("key-{n}")).into_future());
    }
    while let Some(got) = gets.join_next().await {
        got.unwrap().unwrap();
    }
    // The client may briefly have had two connections to a seed, because it tries all seeds at
    // once.
    until(|| cluster.endpoints.values().all(|endpoint| endpoint.open_connections() <= 1)).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_node_is_found_after_refresh() {
    let mut cluster = FakeCluster::founded(1).await;
    // A seed that stays up, so that the view can be refreshed. It is not a member.
    cluster.start(node(2));
    let client = cluster.client().await;
    client.get("b", "k").await.unwrap();
    cluster.stop(node(1)).await;
    cluster.start(node(1));
    client.refresh().await.unwrap();
    client.get("b", "k").await.unwrap();
    assert_eq!(cluster.asked(kinds::GET), [node(1), node(1)]);
}

#[tokio::test(start_paused = true)]
async fn moved_node_is_found_without_explicit_refresh() {
    let mut cluster = FakeCluster::founded(3).await;
    let options = Options { refresh_interval: Duration::from_secs(3600), ..options() };
    let client = Client::with_options(&cluster.file(), options).await.unwrap();
    // Wait until the client is connected to all home replicas.
    let connected =
        |cluster: &FakeCluster| cluster.endpoints.values().all(|node| node.open_connections() > 0);
    client.get("b", "k").await.unwrap();
    until(|| connected(&cluster)).await;
    cluster.stop(node(2)).await;
    cluster.start(node(2));
    // The other two nodes answer all reads. The lost connection alone causes a refresh.
    let moved = cluster.with(|shared| shared.nodes[&node(2)].address.clone());
    let found = async {
        while client.view().node(&node(2)).is_none_or(|info| info.address != moved)
            || !connected(&cluster)
        {
            client.get("b", "k").await.unwrap();
        }
    };
    within(Duration::from_secs(20), found).await;
}

#[tokio::test(start_paused = true)]
async fn lost_node_causes_few_refreshes() {
    let mut cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    client.get("b", "k").await.unwrap();
    let (before, started) = (cluster.with(|shared| shared.views), Instant::now());
    cluster.stop(node(2)).await;
    for _ in 0..500 {
        client.get("b", "k").await.unwrap();
    }
    let asked = cluster.with(|shared| shared.views) - before;
    assert!(
        asked <= 1 + started.elapsed().as_secs() as usize,
        "{asked} refreshes for one lost node"
    );
}

#[tokio::test(start_paused = true)]
async fn request_works_in_another_runtime() {
    let cluster = FakeCluster::founded(3).await;
    let client = cluster.client().await;
    let (done, finished) = tokio::sync::oneshot::channel();
    let thread = std::thread::spawn({
        let client = client.clone();
        move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let _ = done.send(runtime.block_on(client.get("b", "k").into_future()));
        }
    });
    within(Duration::from_secs(10), finished).await.unwrap().unwrap();
    thread.join().unwrap();
    // The connections belong to the client's own runtime, so they outlive the other one.
    client.get("b", "k").await.unwrap();
    assert!(cluster.endpoints.values().all(|endpoint| endpoint.open_connections() >= 1));
}
