//! Concurrent writers: siblings, contexts, deletes, and last-writer-wins.

use std::time::Duration;

use dynkv_client::Context;
use dynkv_net::Role;
use dynkv_proto::FailureCode;
use dynkv_sim::world::{World, simulate};
use dynkv_tests::{
    cluster::{Cluster, bucket_change},
    wait::WAIT_MAX,
};
use tokio::time::sleep;

use crate::support::{assert_refused, read, values};

#[tokio::test]
async fn put_with_a_context_replaces_siblings() {
    let cluster = Cluster::start(3).await;
    let (ada, bob) = (cluster.client(Role::Writer).await, cluster.client(Role::Writer).await);
    let (milk, eggs) = tokio::join!(ada.put("carts", "k", "milk"), bob.put("carts", "k", "eggs"));
    let (milk, eggs) = (milk.unwrap(), eggs.unwrap());
    assert_ne!(milk.dot, eggs.dot);

    let both = ada.get("carts", "k").await.unwrap();
    assert_eq!(values(&both), ["eggs", "milk"]);
    assert_eq!(both.value(), None);

    bob.put("carts", "k", "eggs and milk").context(&both.context).await.unwrap();
    assert_eq!(read(&ada, "carts", "k").await, ["eggs and milk"]);
}

#[tokio::test]
async fn two_interleaved_writers_leave_two_siblings() {
    let cluster = Cluster::start(3).await;
    let (ada, bob) = (cluster.client(Role::Writer).await, cluster.client(Role::Writer).await);
    let mut contexts: [Option<Context>; 2] = [None, None];
    for round in 0..20 {
        for (writer, client) in [&ada, &bob].into_iter().enumerate() {
            // Each client uses the context of its own last put, and never reads.
            let mut put = client.put("b", "k", format!("{writer}.{round}"));
            if let Some(context) = &contexts[writer] {
                put = put.context(context);
            }
            contexts[writer] = Some(put.await.unwrap().context);
        }
        let now = ada.get("b", "k").await.unwrap();
        assert_eq!(values(&now), [format!("0.{round}"), format!("1.{round}")]);
    }
}

#[tokio::test]
async fn context_of_a_put_covers_no_unread_siblings() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    client.put("b", "k", "unseen").await.unwrap();
    let mine = client.put("b", "k", "mine").await.unwrap();
    client.put("b", "k", "mine, too").context(&mine.context).await.unwrap();
    assert_eq!(read(&client, "b", "k").await, ["mine, too", "unseen"]);
}

#[tokio::test]
async fn deleted_key_can_be_put_again() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let first = client.put("b", "k", "one").await.unwrap();
    client.delete("b", "k").context(&first.context).await.unwrap();
    let absent = client.get("b", "k").await.unwrap();
    assert!(absent.is_absent());
    assert_eq!(absent.replicas, 2);
    client.put("b", "k", "two").context(&absent.context).await.unwrap();
    assert_eq!(read(&client, "b", "k").await, ["two"]);
    // The old context still covers the tombstone, but not the new value.
    client.put("b", "k", "three").context(&first.context).await.unwrap();
    assert_eq!(read(&client, "b", "k").await, ["three", "two"]);
}

#[tokio::test]
async fn tombstone_beside_a_value_is_hidden() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let first = client.put("b", "k", "one").await.unwrap();
    client.delete("b", "k").context(&first.context).await.unwrap();
    // This put is concurrent with the delete.
    client.put("b", "k", "two").context(&first.context).await.unwrap();
    let seen = client.get("b", "k").await.unwrap();
    assert_eq!(seen.value().map(|value| &value[..]), Some(&b"two"[..]));
    // The context also covers the tombstone.
    client.delete("b", "k").context(&seen.context).await.unwrap();
    assert!(client.get("b", "k").await.unwrap().is_absent());
}

#[tokio::test]
async fn context_of_an_absent_key_is_valid() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let absent = client.get("b", "never").await.unwrap();
    assert!(absent.is_absent() && !absent.context.as_bytes().is_empty());
    client.put("b", "never", "now").context(&absent.context).await.unwrap();
    assert_eq!(read(&client, "b", "never").await, ["now"]);
}

#[tokio::test]
async fn lww_bucket_keeps_the_latest_write() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("sessions", "conflict=lww").await;
    let (ada, bob) = (cluster.client(Role::Writer).await, cluster.client(Role::Writer).await);
    // With w = 3 every coordinator knows the time that the next put must exceed.
    let first = ada.put("sessions", "k", "first").w(3).await.unwrap();
    bob.put("sessions", "k", "second").w(3).await.unwrap();
    assert_eq!(read(&ada, "sessions", "k").await, ["second"]);
    // The context does not cover the second put, but the third has a later time.
    ada.put("sessions", "k", "third").context(&first.context).await.unwrap();
    assert_eq!(read(&bob, "sessions", "k").await, ["third"]);
}

#[tokio::test]
async fn lww_bucket_compares_tombstones_by_time() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("sessions", "conflict=lww").await;
    let client = cluster.client(Role::Writer).await;
    let unseen = client.get("sessions", "k").await.unwrap();
    client.put("sessions", "k", "first").w(3).await.unwrap();
    // It has not seen the value, but has a later time.
    client.delete("sessions", "k").context(&unseen.context).w(3).await.unwrap();
    assert!(client.get("sessions", "k").await.unwrap().is_absent());
    client.put("sessions", "k", "second").await.unwrap();
    assert_eq!(read(&client, "sessions", "k").await, ["second"]);
}

#[tokio::test]
async fn put_beyond_the_sibling_limit_is_refused() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("b", "siblings_max=3").await;
    let client = cluster.client(Role::Writer).await;
    // Any replica may coordinate the next put, and judges the limit by its own copy.
    for value in ["one", "two", "three"] {
        client.put("b", "k", value).w(3).await.unwrap();
    }
    let error = assert_refused(client.put("b", "k", "four").await, FailureCode::SiblingLimit);
    assert!(error.to_string().contains("get it, merge them, and put"), "{error}");
    let all = client.get("b", "k").await.unwrap();
    assert_eq!(values(&all), ["one", "three", "two"]);
    client.put("b", "k", "merged").context(&all.context).await.unwrap();
    assert_eq!(read(&client, "b", "k").await, ["merged"]);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn siblings_beyond_the_message_size_are_refused() {
    // A real node that is starved takes so long for these megabytes that it counts as silent.
    simulate(async {
        let mut world = World::new(1, 3);
        world.network.keep_order();
        world.create_cluster(16, 3, 0).await;
        let client = world.client(WAIT_MAX).await;
        let limits = bucket_change("b", "value_bytes_max=8000000 siblings_max=1000");
        client.propose(limits.to_change(), Vec::new()).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        let put = |bytes| client.put("b", "k", vec![0; bytes]);
        for bytes in [6_000_000, 6_000_001] {
            put(bytes).w(3).await.unwrap();
        }
        let error = assert_refused(put(6_000_002).await, FailureCode::SiblingLimit);
        assert!(error.to_string().contains("get it, merge them, and put"), "{error}");
        let both = client.get("b", "k").await.unwrap();
        assert_eq!(both.siblings.len(), 2);
        put(8_000_000).context(&both.context).await.unwrap();
    });
}

#[tokio::test]
async fn conflict_policy_of_a_bucket_is_fixed() {
    let cluster = Cluster::start(3).await;
    cluster.set_bucket("b", "conflict=siblings").await;
    let admin = cluster.client(Role::Admin).await;
    let change = bucket_change("b", "conflict=lww").to_change();
    let error = assert_refused(admin.propose(change, Vec::new()).await, FailureCode::Invalid);
    assert!(error.to_string().contains("keeps conflict = siblings"), "{error}");
    // Other properties can still be changed.
    cluster.set_bucket("b", "conflict=siblings r=1").await;
    assert_eq!(admin.refresh().await.unwrap().buckets().get("b").r, 1);
}
