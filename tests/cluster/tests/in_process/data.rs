//! Expiry, conditions and maps through the Rust client.

use std::time::Duration;

use bytes::Bytes;
use dynkv_client::{Client, Fetched, Next};
use dynkv_net::Role;
use dynkv_proto::{
    BucketOneLife, BucketTtl, ChangeId, ELEMENTS_MAX, FailureCode, Lifetime, Outcome, WarningKind,
};
use dynkv_tests::{
    cluster::{Cluster, id},
    peer,
    wait::{WAIT_MAX, eventually},
};
use futures_util::future::join_all;

use crate::support::{assert_refused, read};

const HOUR: Duration = Duration::from_secs(3600);

async fn quantities(client: &Client, key: &'static str) -> Vec<(String, i64)> {
    let map = client.get("carts", key).r(3).await.unwrap().map().unwrap();
    map.fields.into_iter().map(|(name, field)| (name, field.quantity().unwrap())).collect()
}

#[tokio::test]
async fn expired_value_is_absent_and_unlisted() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    client.put("b", "long", "v").ttl(HOUR).meta("a", "b").await.unwrap();
    let old = client.put("b", "short", "old").await.unwrap();
    let short = Duration::from_millis(300);
    client.put("b", "short", "new").context(&old.context).ttl(short).await.unwrap();
    eventually("the value expires", async || {
        let values = read(&client, "b", "short").await;
        assert!(values.is_empty() || values == ["new"], "{values:?}");
        values.is_empty().then_some(())
    })
    .await;
    eventually("the key is not listed", async || {
        let (mut list, mut keys) = (client.list("b"), Vec::new());
        while let Some(page) = list.next().await {
            keys.extend(page.unwrap().keys);
        }
        (keys == ["long"]).then_some(())
    })
    .await;
    let long = &client.get("b", "long").await.unwrap().siblings[0];
    assert!(long.ttl.unwrap().abs_diff(HOUR) < WAIT_MAX, "{long:?}");
    assert_eq!(long.meta.len(), 1);
    // The reply has no metadata that a client could not put back.
    let raw = cluster.connect(id("n1"), Role::Writer).await;
    let (reply, _) = raw.ask(&peer::get("b", "long"), Bytes::new()).await.unwrap();
    assert_eq!(reply.versions[0].meta, long.meta);

    for ttl in [Duration::ZERO, Duration::from_micros(5), 1_000_000 * HOUR, Duration::MAX] {
        assert_refused(client.put("b", "k", "v").ttl(ttl).await, FailureCode::Invalid);
    }
    assert_refused(client.put("b", "k", "v").meta("\0expires", "1").await, FailureCode::Invalid);
}

#[tokio::test]
async fn bucket_ttl_is_a_default_for_later_puts() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.client(Role::Admin).await;
    admin.put("s", "before", "v").await.unwrap();
    let ttl = |ms| BucketTtl { bucket: "s".into(), ttl_ms: Some(ms) }.to_change();
    assert_refused(admin.propose(ttl(0), vec![]).await, FailureCode::Invalid);
    admin.propose(ttl(3_600_000), vec![]).await.unwrap();
    cluster.wait_until_known(&admin).await;
    admin.put("s", "after", "v").await.unwrap();
    admin.put("s", "kept", "v").lifetime(Lifetime::Unlimited).await.unwrap();
    let expiry = async |key| admin.get("s", key).await.unwrap().siblings[0].expires_ms;
    let first = [expiry("before").await, expiry("after").await, expiry("kept").await];
    assert_eq!(first.map(|ms| ms.is_some()), [false, true, false]);
    for key in ["before", "after", "kept"] {
        admin.update("s", key, |_| "updated").await.unwrap();
    }
    assert_eq!([expiry("before").await, expiry("after").await, expiry("kept").await], first);
    admin.change("s", "cart").insert("milk").await.unwrap();
    assert!(expiry("cart").await.is_some());
}

#[tokio::test]
async fn expired_siblings_do_not_block_a_put() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("b", "siblings_max=2").await;
    let client = cluster.client(Role::Writer).await;
    client.put("b", "gone", "old").ttl(Duration::from_millis(1)).await.unwrap();
    for node in cluster.running() {
        let peer = cluster.connect(node.id(), Role::Writer).await;
        eventually("the value has expired", async || {
            let (reply, _) = peer.ask(&peer::get("b", "gone"), Bytes::new()).await.ok()?;
            reply.versions.is_empty().then_some(())
        })
        .await;
    }
    for _ in 0..10 {
        client.put("b", "gone", "old").lifetime(Lifetime::UntilMs(1 << 40)).await.unwrap();
    }
    client.put("b", "gone", "new").if_absent().await.unwrap();
    assert_eq!(read(&client, "b", "gone").await, ["new"]);
}

#[tokio::test]
async fn one_of_racing_writers_wins() {
    let cluster = Cluster::start(4).await;
    cluster.set_bucket("lww", "conflict=lww").await;
    let client = cluster.client(Role::Writer).await;
    let mut peers = Vec::new();
    for node in cluster.running() {
        peers.push(cluster.connect(node.id(), Role::Writer).await);
    }
    for (bucket, key) in ["b", "lww"].into_iter().flat_map(|b| (0..10_u128).map(move |k| (b, k))) {
        // Each writer asks another node, also one that is no replica.
        let writes = peers.iter().zip(1..).map(async |(peer, number)| {
            let id = 100 * key + number + if bucket == "b" { 0 } else { 50 };
            let put = peer::put(bucket, key.to_string(), id, b"v");
            let if_tag = Some(Default::default());
            let lifetime = Lifetime::OfBucket;
            let request =
                dynkv_proto::PutWith { lifetime, if_tag, ..dynkv_proto::PutWith::new(put) };
            peer.ask(&request, Bytes::from_static(b"v")).await
        });
        let refusals: Vec<_> = join_all(writes).await.into_iter().filter_map(Result::err).collect();
        let refusals: Vec<_> = refusals.iter().map(|no| (no.code, no.outcome)).collect();
        assert_eq!(refusals, [(FailureCode::Condition, Outcome::NotDone); 3]);
        assert_eq!(client.get(bucket, key.to_string()).await.unwrap().siblings.len(), 1);
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn eight_writers_with_50_increments_reach_400() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("lww", "conflict=lww").await;
    let count = |read: &Fetched| {
        let counts =
            read.siblings.iter().map(|it| str::from_utf8(&it.value).unwrap().parse().unwrap());
        counts.max().unwrap_or(0_usize)
    };
    for bucket in ["b", "lww"] {
        let client = cluster.client(Role::Writer).await;
        let writer = async |_| {
            for _ in 0..50 {
                let update = client.update(bucket, "count", move |it| (count(it) + 1).to_string());
                update.timeout(WAIT_MAX).await.unwrap();
            }
        };
        join_all((0..8).map(writer)).await;
        assert_eq!(count(&client.get(bucket, "count").await.unwrap()), 400);
    }
}

#[tokio::test]
async fn logout_wins_over_a_concurrent_edit() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("lww", "conflict=lww").await;
    let client = cluster.client(Role::Writer).await;
    for bucket in ["b", "lww"] {
        client.put(bucket, "s", "ada").if_absent().await.unwrap();
        let session = client.get(bucket, "s").await.unwrap();
        client.update(bucket, "s", |_| Next::Delete).await.unwrap();
        let edit = client.put(bucket, "s", "edited");
        assert_refused(edit.clone().if_unchanged(&session).await, FailureCode::Condition);
        assert_eq!(client.update(bucket, "s", |_| Next::Keep).await, Ok(None));

        edit.context(&session.context).await.unwrap();
        let both = client.get(bucket, "s").await.unwrap();
        assert_eq!(both.concurrent_delete, bucket == "b");
        client.delete(bucket, "s").if_unchanged(&both).await.unwrap();
        // The value stays beside a delete that has not seen it. A writer must see that delete.
        if bucket == "b" {
            let unseen = client.get(bucket, "t").await.unwrap();
            client.put(bucket, "t", "ada").w(3).await.unwrap();
            let before = client.get(bucket, "t").await.unwrap();
            client.delete(bucket, "t").context(&unseen.context).w(3).await.unwrap();
            let edit = client.put(bucket, "t", "edited").if_tag(before.tag());
            assert_refused(edit.await, FailureCode::Condition);
        }
        // A new login has seen that the key is absent, so the delete is not concurrent with it.
        client.put(bucket, "s", "bob").if_absent().await.unwrap();
        assert!(!client.get(bucket, "s").await.unwrap().concurrent_delete);
    }
}

#[tokio::test]
async fn concurrent_changes_of_a_cart_merge() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let cart = || client.change("carts", "k");
    let writer = async |writer| {
        for item in 0..10 {
            let name = format!("{writer}.{item}");
            cart().assign(&name, "1").increment("total", 1).await.unwrap();
            if item > 0 {
                cart().remove(name).await.unwrap();
            }
        }
    };
    join_all((0..3).map(writer)).await;
    let expected = [("0.0", 1), ("1.0", 1), ("2.0", 1), ("total", 30)];
    assert_eq!(quantities(&client, "k").await, expected.map(|(name, n)| (name.into(), n)));

    let seen = client.get("carts", "k").await.unwrap().map().unwrap().context;
    let (add, id) = cart().increment("total", 5).prepare().await.unwrap();
    add.clone().await.unwrap();
    cart().clear().context(&seen.to_string().parse().unwrap()).await.unwrap();
    add.clone().retry_of(id).await.unwrap();
    assert_eq!(quantities(&client, "k").await, [("total".into(), 5)]);
    cart().remove("total").await.unwrap();
    add.retry_of(id).await.unwrap();
    assert_eq!(quantities(&client, "k").await, []);
}

#[tokio::test]
async fn bad_changes_are_refused_and_full_maps_shrink() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let cart = || client.change("carts", "k").w(3);
    let fill = (0..ELEMENTS_MAX).fold(cart(), |cart, item| cart.insert(item.to_string()));
    fill.await.unwrap();
    assert_refused(cart().insert("more").await, FailureCode::MapFull);
    cart().insert("7").await.unwrap();
    cart().remove("8").insert("more").await.unwrap();
    assert_refused(cart().insert("").await, FailureCode::Invalid);
    let full = client.get("carts", "k").await.unwrap();
    let restore = cart().insert("7").restore(&full.context, Vec::new()).expect_tag(full.tag());
    assert!(assert_refused(restore.await, FailureCode::Invalid).to_string().contains("a tag"));
    assert_refused(cart().insert("x".repeat(257)).await, FailureCode::Invalid);
    assert_refused(cart().assign("7", vec![0; 2 << 20]).await, FailureCode::MapFull);
    let future = ChangeId::new(u64::MAX, 0);
    assert_refused(cart().remove("7").id(future).await, FailureCode::ChangeTime);
    // The first attempt may have been carried out.
    let retry = cart().remove("7").retry_of(future).await.unwrap_err();
    assert_eq!((retry.code(), retry.outcome()), (Some(FailureCode::Context), Outcome::Unknown));
    assert_refused(client.put("carts", "k", "value").await, FailureCode::Invalid);

    let read = client.get("carts", "k").await.unwrap();
    let map = read.map().unwrap();
    assert_eq!(map.fields.len(), ELEMENTS_MAX);
    let admin = cluster.client(Role::Admin).await;
    for node in cluster.running() {
        let warnings = admin.health(node.id()).await.unwrap().warnings;
        assert!(warnings.iter().all(|it| it.kind != WarningKind::Siblings), "{warnings:?}");
    }
    let other = client.change("carts", "other").clear().context(&map.context);
    assert_refused(other.await, FailureCode::Context);
    let deleted = client.delete("carts", "k").context(&read.context).w(3).await.unwrap();
    client.put("carts", "k", "value").context(&deleted.context).w(3).await.unwrap();
    assert_refused(cart().increment("milk", 1).await, FailureCode::Invalid);
}

#[tokio::test]
async fn plain_delete_removes_all_that_the_key_has() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    for value in ["one", "another"] {
        client.put("b", "siblings", value).await.unwrap();
    }
    assert_eq!(read(&client, "b", "siblings").await.len(), 2);
    client.count("b", "counter", 3).await.unwrap();
    for key in ["siblings", "counter", "absent"] {
        client.delete("b", key).await.unwrap();
        assert!(client.get("b", key).await.unwrap().is_absent(), "{key}");
    }
}

#[tokio::test]
async fn update_keeps_the_metadata_and_life_of_all_siblings() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    for (key, first) in [("expiring", Lifetime::ForMs(7_200_000)), ("lasting", Lifetime::Unlimited)]
    {
        client.put("b", key, "old").lifetime(first).meta("a", "1").meta("b", "1").await.unwrap();
        let longest = client.get("b", key).r(3).await.unwrap().siblings[0].expires_ms;
        client.put("b", key, "new").ttl(HOUR).meta("b", "2").await.unwrap();
        client.update("b", key, |_| "merged").await.unwrap();
        let [merged] = &client.get("b", key).await.unwrap().siblings[..] else { panic!("{key}") };
        assert_eq!(merged.expires_ms, longest);
        assert_eq!([&merged.meta["a"], &merged.meta["b"]], ["1", "2"]);
    }
}

#[tokio::test]
async fn change_tells_the_expiry_that_holds() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Admin).await;
    client.propose(BucketOneLife::new("one", true).to_change(), vec![]).await.unwrap();
    cluster.wait_until_known(&client).await;
    for bucket in ["b", "one"] {
        assert_eq!(client.count(bucket, "k", 1).await.unwrap().expires_ms, None);
        let long = client.count(bucket, "k", 1).ttl(24 * HOUR).await.unwrap().expires_ms.unwrap();
        let told = client.count(bucket, "k", 1).ttl(HOUR).await.unwrap().expires_ms;
        assert_eq!(told == Some(long), bucket == "b");
        assert_eq!(client.get(bucket, "k").await.unwrap().siblings[0].expires_ms, told);
        let lasting = client.count(bucket, "k", 1).lifetime(Lifetime::Unlimited).await.unwrap();
        assert_eq!(lasting.expires_ms, None);
    }
}

#[tokio::test]
async fn edit_keeps_a_touch_that_came_after_its_read() {
    let cluster = Cluster::start(3).await;
    let (client, hour) = (cluster.client(Role::Writer).await, Duration::from_secs(3600));
    for (key, is_conditional) in [("with a tag", true), ("with a context", false)] {
        client.put("b", key, "v").ttl(hour).await.unwrap();
        let read = client.get("b", key).await.unwrap();
        let touched = client.touch("b", key, 2 * hour).await.unwrap().siblings[0].expires_ms;
        let kept = Lifetime::KeptMs(read.siblings[0].expires_ms.unwrap());
        let edit = client.put("b", key, "w").context(&read.context).lifetime(kept);
        if is_conditional { edit.if_unchanged(&read) } else { edit }.await.unwrap();
        assert_eq!(client.get("b", key).await.unwrap().siblings[0].expires_ms, touched);
    }
}

#[tokio::test]
async fn window_ends_older_counts_and_a_reset_ends_the_window() {
    let cluster = Cluster::start(3).await;
    let (client, hour) = (cluster.client(Role::Writer).await, Duration::from_secs(3600));
    let ttls = async || {
        let read = client.get("b", "k").await.unwrap();
        read.siblings.iter().map(|it| it.ttl.map(|ttl| ttl > hour * 2)).collect::<Vec<_>>()
    };
    client.count("b", "k", 150).await.unwrap();
    assert_eq!(client.count("b", "k", 1).window(3 * hour).await.unwrap().count(), Some(151));
    assert!(ttls().await.iter().all(|is_long| *is_long == Some(true)));
    client.reset_count("b", "k").await.unwrap();
    assert_eq!(ttls().await, []);
    assert_eq!(client.count("b", "k", 1).window(hour).await.unwrap().count(), Some(1));
    assert_eq!(ttls().await, [Some(false)]);
}
