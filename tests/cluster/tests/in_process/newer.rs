//! A node keeps what a newer version has written.

use std::ops::ControlFlow;

use bytes::Bytes;
use dynkv_net::Role;
use dynkv_node::storage::{FjallOptions, FjallStorage, Space, Storage, write_durably};
use dynkv_proto::Level;
use dynkv_ring::NodeId;
use dynkv_tests::{cluster::Cluster, wait::eventually};

use crate::support::counter;

/// Four nodes, of which the second one returned keeps a hint for the first. Both are stopped. In
/// that hint, `change` has changed the record.
async fn with_hint(change: fn(&mut [u8])) -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::start(4).await;
    let (homes, fallbacks) = cluster.homes("b", b"k");
    let (target, fallback) = (homes[2], fallbacks[0]);
    cluster.stop(target).await;
    cluster.wait_until_missed().await;
    cluster.client(Role::Writer).await.put("b", "k", "v").w(3).await.unwrap();
    cluster.stop(fallback).await;
    let store = cluster.data_dir(fallback).join("store");
    let storage = FjallStorage::open(&store, &FjallOptions::default()).unwrap();
    let mut writes = Vec::new();
    let mut visit = |key, hint: Bytes| {
        let mut hint = hint.to_vec();
        change(&mut hint[24..]);
        writes.push((Space::Hints, key, Some(hint.into())));
        ControlFlow::Continue(())
    };
    storage.scan(Space::Hints, b"h", &[], &mut visit).unwrap();
    assert_eq!(writes.len(), 1);
    write_durably(&storage, writes).await.unwrap();
    (cluster, target, fallback)
}

#[tokio::test]
async fn hint_of_a_later_format_is_kept() {
    let (mut cluster, target, fallback) = with_hint(|record| record.fill(2)).await;
    cluster.restart(target).await;
    cluster.restart(fallback).await;
    eventually("the hint is reported", async || {
        let totals = cluster.hints(fallback).await.totals;
        assert_eq!(totals.len(), 1, "the hint is gone");
        totals[0].last_error.contains("it has format 2, and dynkv").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn outdated_node_leaves_its_hints_alone() {
    let (mut cluster, target, fallback) = with_hint(|record| record.fill(0xee)).await;
    cluster.restart(target).await;
    cluster.set_level(Level(10));
    cluster.restart(fallback).await;
    eventually("a delivery is overdue", async || {
        let is_up = cluster.node(fallback).is_up(target);
        (is_up && cluster.status(fallback).await.uptime_ms > 3000).then_some(())
    })
    .await;
    assert_eq!(counter(&cluster, fallback, "hints_damaged"), 0);
    assert_eq!(cluster.status(fallback).await.hints, 1);
}
